//! Queries a discovered server for its cluster membership. If its agent has not started yet,
//! convene responds in the agent's place with a [greeting](GREETING).

use crate::lifecycle::context::{Context, DisklessContext};
use crate::settings::Config;
use convene_consul::rpc::{Connection, connect};
use convene_consul::{Error, RaftServer};
use convene_rules::discovery::{PeerStatus, PeerView};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

/// How long to wait for the greeting once a connection is established.
const GREETING_TIMEOUT: Duration = Duration::from_millis(300);
/// The line that convene sends on the server RPC port before the agent starts. It is unambiguous,
/// because Consul never sends first on that port. The text means "convene has not started the agent
/// yet", and must not change, because other versions of convene parse it.
pub const GREETING: &str = "convene prepares\n";
/// The greeting of a server without data. An optional third line contains its node name.
pub const EMPTY_GREETING: &str = "convene prepares\nwithout data\n";
const MAX_GREETING_BYTES: u64 = 1024;

/// Returns a server's status and, for an empty server, the node name from its greeting.
pub async fn query_peer(
    context: &DisklessContext,
    ip: IpAddr,
    serf_port: u16,
) -> (PeerStatus, Option<String>) {
    let config = &context.config;
    let address = SocketAddr::new(ip, config.server_port());
    let status = match query_agent(context, address).await {
        Ok(status) => status,
        Err(Error::Refused { .. }) => {
            PeerStatus::NotRunning("is not listening on the server port".to_owned())
        }
        Err(error) if error.is_tls_failure() => PeerStatus::TlsFailed(error.to_string()),
        Err(error) => return diagnose_failure(config, address, serf_port, &error).await,
    };
    (status, None)
}

async fn query_agent(context: &DisklessContext, address: SocketAddr) -> Result<PeerStatus, Error> {
    let Context { config, consul, .. } = context;
    let mut connection = Connection::connect(consul, address).await?;
    let raft_peers: BTreeSet<SocketAddr> = connection.raft_peers().await?.into_iter().collect();
    if raft_peers.is_empty() {
        return Ok(PeerStatus::Uninitialized);
    }
    let leader = connection.leader().await?;
    // The local datacenter may be set in a config file that convene cannot read, or there may be no
    // local agent at all. In these cases, skip the comparison.
    let knows_datacenter =
        !config.has_unread_files() || config.agent().text("datacenter").is_some();
    let mut refuses_reads = false;
    if knows_datacenter {
        match connection.datacenter().await {
            Ok(Some(peer_datacenter)) if peer_datacenter != consul.datacenter() => {
                return Ok(PeerStatus::Foreign(format!(
                    "is in datacenter {peer_datacenter}, not {}",
                    consul.datacenter()
                )));
            }
            Ok(_) => {}
            // A server that refuses a read also closes the connection. If it does not accept a new
            // one, the responses so far still show that it is in a cluster.
            Err(error) => {
                refuses_reads = error.is_over_request_limit();
                connection = Connection::connect(consul, address)
                    .await
                    .unwrap_or(connection)
            }
        }
    }
    if refuses_reads && is_in_other_datacenter(&mut connection, &raft_peers).await {
        let evidence = format!("is not in datacenter {}", consul.datacenter());
        return Ok(PeerStatus::Foreign(evidence));
    }
    let stats = connection.stats().await.unwrap_or_default();
    let (mut servers, mut is_token_unknown) = (None, false);
    if leader.is_some() || !stats.has_had_no_contact() {
        match connection.raft_configuration().await {
            Ok(configuration) => servers = Some(configuration),
            Err(error) => is_token_unknown = connection.has_token() && error.is_unknown_token(),
        }
    }
    // A server without data relies on the peers' names only while there is no leader, so correct
    // the names only in that case.
    if let (None, Some(servers)) = (leader, &mut servers) {
        let result = correct_names_from_catalog(&mut connection, servers).await;
        if result.is_err_and(|error| refuses_reads || error.is_over_request_limit()) {
            servers.iter_mut().for_each(RaftServer::forget_name);
        }
    }
    Ok(PeerStatus::InCluster(PeerView {
        leader,
        raft_peers,
        servers,
        is_token_unknown,
        last_log: stats.last_log_position(),
    }))
}

/// Compares the datacenters without a read. `raft_peers` are those of the queried server.
async fn is_in_other_datacenter(
    connection: &mut Connection,
    raft_peers: &BTreeSet<SocketAddr>,
) -> bool {
    match connection.raft_peers_of_local_datacenter().await {
        Ok(peers) => !peers.iter().any(|peer| raft_peers.contains(peer)),
        Err(error) => error.is_unknown_datacenter(),
    }
}

/// Corrects the peers' names from the catalog, which is keyed by node ID. Consul looks a Raft
/// peer's name up by its address, which may belong to another server by now.
async fn correct_names_from_catalog(
    connection: &mut Connection,
    servers: &mut [RaftServer],
) -> Result<(), Error> {
    let mut names = connection.server_names().await?;
    for server in servers {
        if let Some(name) = names.remove(&server.id) {
            server.node = name;
        }
    }
    Ok(())
}

/// Determines the status of a server whose RPC failed.
///
/// If the Serf port accepts connections but the server port does not, the address belongs to a
/// Service that lacks the server port. Such an address counts as not running, so that the startup
/// does not wait for it. This cannot bootstrap a second cluster: convene normally discovers the
/// servers behind the Service at their own addresses, and otherwise Consul queries them for an
/// existing cluster before it bootstraps.
async fn diagnose_failure(
    config: &Config,
    server: SocketAddr,
    serf_port: u16,
    error: &Error,
) -> (PeerStatus, Option<String>) {
    let serf_address = SocketAddr::new(server.ip(), serf_port);
    let (greeting_result, serf_result) = tokio::join!(greeting(server), connect(serf_address));
    let Ok(text) = greeting_result else {
        let status = match serf_result {
            Ok(_) => PeerStatus::NotRunning("is a Service without the server port".to_owned()),
            Err(ErrorKind::ConnectionRefused) => {
                PeerStatus::NotRunning("is not listening on the Serf port".to_owned())
            }
            Err(_) => PeerStatus::Unknown(format!("does not respond: {error}")),
        };
        return (status, None);
    };
    if let Some(parsed) = text.as_deref().and_then(parse_greeting) {
        return parsed;
    }
    if let Error::Greeting { .. } = error {
        return (PeerStatus::MissedGreeting, None);
    }
    let why = match text.as_deref() {
        _ if config.lacks_agent_files() => format!(
            "is running, but does not respond: {error}. If the servers use TLS, mount the agent's \
             config and certificates into convene's container too"
        ),
        // A service mesh sidecar accepts and closes connections even if no server is listening.
        // A starting or stopping server may also close one connection, so require two in a row.
        Some("") if greeting(server).await == Ok(Some(String::new())) => format!(
            "accepts connections, but closes them immediately. Either rpc_max_conns_per_client is \
             exceeded, or a service mesh intercepts them. \
             Exclude the ports {} and {serf_port} from the mesh. In Istio, use the annotations \
             traffic.sidecar.istio.io/excludeInboundPorts and excludeOutboundPorts",
            server.port(),
        ),
        _ => format!("is running, but does not respond: {error}"),
    };
    (PeerStatus::Stalled(why), None)
}

/// Returns `None` if `text` is not a greeting.
fn parse_greeting(text: &str) -> Option<(PeerStatus, Option<String>)> {
    match text.strip_prefix(EMPTY_GREETING) {
        Some(name) => Some((
            PeerStatus::Empty,
            name.strip_suffix('\n').map(str::to_owned),
        )),
        None => (text == GREETING).then_some((PeerStatus::Starting, None)),
    }
}

/// Connects to a server port and returns whatever it sends before closing the connection. `None` if
/// it keeps the connection open, as Consul does.
pub async fn greeting(server: SocketAddr) -> Result<Option<String>, ErrorKind> {
    let (mut stream, mut text) = (connect(server).await?.take(MAX_GREETING_BYTES), Vec::new());
    let has_closed = timeout(GREETING_TIMEOUT, stream.read_to_end(&mut text))
        .await
        .is_ok();
    Ok(has_closed.then(|| String::from_utf8_lossy(&text).into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greeting_reports_data_and_an_optional_node_name() {
        let empty = |name| Some((PeerStatus::Empty, name));
        for (text, expected) in [
            ("convene prepares\n", Some((PeerStatus::Starting, None))),
            ("convene prepares\nwithout data\n", empty(None)),
            ("convene prepares\nwithout data\na-1\n", empty(Some("a-1"))),
            // Without its newline, the name may be truncated.
            ("convene prepares\nwithout data\na-1", empty(None)),
            ("convene prepares\nwithout", None),
            ("", None),
        ] {
            let actual = parse_greeting(text);
            let expected = expected.map(|(status, name)| (status, name.map(str::to_owned)));
            assert_eq!(actual, expected, "{text:?}");
        }
    }
}
