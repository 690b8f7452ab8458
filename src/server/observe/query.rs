//! Asks a server that discovery has found what it knows about a cluster. It may have no agent yet.

use crate::settings::Config;
use convene_consul::rpc::{Connection, LogEnd, connect};
use convene_consul::survivors::Membership;
use convene_consul::{Error, RaftServer};
use std::collections::BTreeSet;
use std::fmt;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

/// How long to wait for convene's greeting after a connection is established.
const GREETED: Duration = Duration::from_millis(300);
/// What convene sends on the server port while it prepares a server's start. Consul itself never
/// sends anything first there.
pub const GREETING: &str = "convene prepares\n";
/// The greeting of a server without data. A third line may have the server's node name.
pub const EMPTY_GREETING: &str = "convene prepares\nwithout data\n";
/// The most bytes of a greeting that are read.
const MAX_GREETING: u64 = 1024;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    InCluster(View),
    /// The server runs, but never was part of a cluster.
    Uninitialized,
    /// convene prepares the server, which has no data.
    Empty,
    /// convene prepares the server, which has data.
    Starting,
    /// The server does not run. The text says how convene knows.
    NotRunning(String),
    /// The server may be part of a cluster, but gave no answer. The text says why.
    Unknown(String),
    /// The server belongs to another cluster. The text says how convene knows.
    Foreign(String),
}

/// A cluster as one of its servers sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct View {
    pub leader: Option<SocketAddr>,
    pub raft_peers: BTreeSet<SocketAddr>,
    /// The same with their votes, node IDs and names. `None` if convene has no right to read them,
    /// or if the server has not heard another one since its start.
    pub servers: Option<Vec<RaftServer>>,
    /// Where the server's log ends.
    pub log_end: Option<LogEnd>,
}

impl View {
    /// The Raft peers that vote, or all of them if that is unknown.
    pub fn possible_voters(&self) -> BTreeSet<SocketAddr> {
        let Some(servers) = &self.servers else {
            return self.raft_peers.clone();
        };
        let voters = servers.iter().filter(|server| server.voter);
        voters.filter_map(RaftServer::socket).collect()
    }

    /// The Raft peers with their node IDs and names. Empty if these are unknown.
    pub fn servers(&self) -> &[RaftServer] {
        self.servers.as_deref().unwrap_or_default()
    }

    /// What shows to which cluster the server belongs.
    pub fn membership(&self) -> Membership<'_> {
        Membership {
            cluster_id: None,
            node_ids: self.servers().iter().map(|server| &*server.id).collect(),
        }
    }
}

/// Returns a server's status, and the node name that an empty server gives in its greeting.
pub async fn ask(config: &Config, ip: IpAddr, serf_port: u16) -> (Status, Option<String>) {
    let address = SocketAddr::new(ip, config.server_port);
    let status = match answer(config, address).await {
        Ok(status) => status,
        Err(Error::Refused { .. }) => {
            Status::NotRunning("does not listen on the server port".to_owned())
        }
        // This server's own certificates cannot be used.
        Err(error @ (Error::Tls { .. } | Error::File { .. })) => {
            Status::Unknown(format!("was not asked: {error}"))
        }
        Err(error) => return without_answer(config, address, serf_port, &error).await,
    };
    (status, None)
}

async fn answer(config: &Config, address: SocketAddr) -> Result<Status, Error> {
    let mut server = Connection::connect(&config.agent_client, address).await?;
    let raft_peers: BTreeSet<SocketAddr> = server.raft_peers().await?.into_iter().collect();
    if raft_peers.is_empty() {
        return Ok(Status::Uninitialized);
    }
    let leader = server.leader().await?;
    // A file that convene cannot read may set this server's datacenter.
    let knows_datacenter =
        !config.lacks_agents_files() || config.agent.text("datacenter").is_some();
    if knows_datacenter
        && let Ok(Some(theirs)) = server.datacenter().await
        && theirs != config.agent_client.datacenter()
    {
        return Ok(Status::Foreign(format!(
            "is in datacenter {theirs}, not {}",
            config.agent_client.datacenter()
        )));
    }
    let stats = server.stats().await.unwrap_or_default();
    let mut servers = match leader {
        None if stats.has_had_no_contact() => None,
        _ => server.raft_configuration().await.ok(),
    };
    // Only an empty server without a leader needs names that are certain.
    if let (None, Some(servers)) = (leader, &mut servers) {
        name_by_catalog(&mut server, servers).await;
    }
    Ok(Status::InCluster(View {
        leader,
        raft_peers,
        servers,
        log_end: stats.log_end(),
    }))
}

/// Consul names a Raft peer by its address, which may be another server's by now. The catalog has
/// the names by node ID.
async fn name_by_catalog(connection: &mut Connection, servers: &mut [RaftServer]) {
    let mut names = connection.server_names().await.unwrap_or_default();
    for server in servers {
        if let Some(name) = names.remove(&server.id) {
            server.node = name;
        }
    }
}

/// Returns the status of a server that gave no answer. If Serf's port accepts connections and the
/// server port does not, the address belongs to a Service without the server port. Do not wait for
/// such a Service: the servers behind it also have addresses of their own. Even if convene does not
/// find those, Consul asks the servers before it bootstraps.
async fn without_answer(
    config: &Config,
    server: SocketAddr,
    serf_port: u16,
    error: &Error,
) -> (Status, Option<String>) {
    let serf = SocketAddr::new(server.ip(), serf_port);
    let (greeted, serf) = tokio::join!(greeting(server), connect(serf));
    let Ok(text) = greeted else {
        let status = match serf {
            Ok(_) => Status::NotRunning("is a Service without the server port".to_owned()),
            Err(ErrorKind::ConnectionRefused) => {
                Status::NotRunning("does not listen on Serf's port".to_owned())
            }
            Err(_) => Status::Unknown(format!("does not answer: {error}")),
        };
        return (status, None);
    };
    if let Some(answer) = text.as_deref().and_then(read_greeting) {
        return answer;
    }
    let why = match text.as_deref() {
        _ if config.lacks_agents_files() => format!(
            "runs, but does not answer: {error}. If the servers use TLS, mount the agent's \
             configuration and certificates into convene's container too"
        ),
        // A service mesh's sidecar accepts connections even if no server is listening. A server
        // that starts or stops closes a connection only once.
        Some("") if greeting(server).await == Ok(Some(String::new())) => format!(
            "accepts connections, but closes them at once. Consul does that beyond \
             rpc_max_conns_per_client, and so does a service mesh. \
             Exclude the ports {} and {serf_port} from a mesh. In Istio, use the annotations \
             traffic.sidecar.istio.io/excludeInboundPorts and excludeOutboundPorts",
            server.port(),
        ),
        _ => format!("runs, but does not answer: {error}"),
    };
    (Status::Unknown(why), None)
}

/// Returns `None` if the text is no greeting of convene.
fn read_greeting(text: &str) -> Option<(Status, Option<String>)> {
    match text.strip_prefix(EMPTY_GREETING) {
        Some(name) => Some((Status::Empty, name.strip_suffix('\n').map(str::to_owned))),
        None => (text == GREETING).then_some((Status::Starting, None)),
    }
}

/// Connects to a server port, and reads what it sends before it closes the connection. `None` if it
/// keeps the connection open, as Consul does.
pub async fn greeting(server: SocketAddr) -> Result<Option<String>, ErrorKind> {
    let (mut stream, mut text) = (connect(server).await?.take(MAX_GREETING), Vec::new());
    let has_closed = timeout(GREETED, stream.read_to_end(&mut text))
        .await
        .is_ok();
    Ok(has_closed.then(|| String::from_utf8_lossy(&text).into_owned()))
}

impl Status {
    pub fn name(&self) -> &'static str {
        match self {
            Self::InCluster(_) => "InCluster",
            Self::Uninitialized => "Uninitialized",
            Self::Empty | Self::Starting | Self::NotRunning(_) => "NotRunning",
            Self::Unknown(_) => "Unknown",
            Self::Foreign(_) => "Foreign",
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InCluster(View {
                leader, raft_peers, ..
            }) => {
                let leader = leader.map_or("without a leader".to_owned(), |leader| {
                    format!("with leader {leader}")
                });
                write!(
                    f,
                    "is in a cluster of {} servers {leader}",
                    raft_peers.len()
                )
            }
            Self::Uninitialized => f.write_str("runs, but was never part of a cluster"),
            Self::Empty => f.write_str("is being prepared, and has no data"),
            Self::Starting => f.write_str("is being prepared"),
            Self::NotRunning(reason) | Self::Unknown(reason) | Self::Foreign(reason) => {
                f.write_str(reason)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_greeting_tells_whether_there_is_data_and_perhaps_a_name() {
        let empty = |name| Some((Status::Empty, name));
        for (text, expected) in [
            ("convene prepares\n", Some((Status::Starting, None))),
            ("convene prepares\nwithout data\n", empty(None)),
            ("convene prepares\nwithout data\na-1\n", empty(Some("a-1"))),
            // The rest of the name may be missing.
            ("convene prepares\nwithout data\na-1", empty(None)),
            ("convene prepares\nwithout", None),
            ("", None),
        ] {
            let found = read_greeting(text);
            let expected = expected.map(|(status, name)| (status, name.map(str::to_owned)));
            assert_eq!(found, expected, "{text:?}");
        }
    }
}
