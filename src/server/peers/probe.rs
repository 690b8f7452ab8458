//! Asks one server what it knows about a cluster.

use crate::settings::Config;
use convene_consul::rpc::{Connection, connect};
use convene_consul::{Error, RaftServer};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long to wait for convene's greeting after a connection is established.
const GREETED: Duration = Duration::from_millis(300);
/// What convene sends on the server port while it prepares a server's start. Consul itself never
/// sends anything first there.
pub const GREETING: &str = "convene prepares\n";
/// The greeting of a server without data.
pub const EMPTY_GREETING: &str = "convene prepares\nwithout data\n";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    InCluster(View),
    /// The server runs, but never was part of a cluster.
    Uninitialized,
    /// convene prepares the server, which has no data.
    Empty,
    /// The server does not run. The text says how convene knows.
    NotRunning(String),
    /// The server may be part of a cluster, but gave no answer. The text says why.
    Unknown(String),
    /// The server belongs to another datacenter. The text says to which.
    Foreign(String),
}

/// A cluster as one of its servers sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct View {
    pub leader: Option<SocketAddr>,
    pub raft_peers: BTreeSet<SocketAddr>,
    /// Those of them that vote. `None` if convene has no right to read this.
    pub voters: Option<BTreeSet<SocketAddr>>,
    /// The servers' node IDs, by their names. Empty if convene has no right to read them.
    pub node_ids: BTreeMap<String, String>,
}

pub(super) async fn ask(config: &Config, ip: IpAddr, serf_port: u16) -> Status {
    let address = SocketAddr::new(ip, config.server_port);
    match answer(config, address).await {
        Ok(status) => status,
        Err(Error::Refused { .. }) => {
            Status::NotRunning("does not listen on the server port".to_owned())
        }
        // This server's own certificates cannot be used.
        Err(error @ (Error::Tls { .. } | Error::File { .. })) => {
            Status::Unknown(format!("was not asked: {error}"))
        }
        Err(error) => without_answer(config, address, serf_port, &error).await,
    }
}

async fn answer(config: &Config, address: SocketAddr) -> Result<Status, Error> {
    let mut server = Connection::connect(&config.access, address).await?;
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
        && theirs != config.access.datacenter()
    {
        return Ok(Status::Foreign(format!(
            "is in datacenter {theirs}, not {}",
            config.access.datacenter()
        )));
    }
    let configuration = server.raft_configuration().await.ok();
    let voters = configuration.as_ref().map(|servers| {
        let voters = servers.iter().filter(|server| server.voter);
        voters.filter_map(RaftServer::socket).collect()
    });
    let node_ids = configuration.into_iter().flatten();
    let node_ids = node_ids.map(|server| (server.node, server.id));
    Ok(Status::InCluster(View {
        leader,
        raft_peers,
        voters,
        node_ids: node_ids.collect(),
    }))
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
) -> Status {
    let serf = SocketAddr::new(server.ip(), serf_port);
    let stream = match tokio::join!(connect(server), connect(serf)) {
        (Ok(stream), _) => stream,
        (Err(_), Err(ErrorKind::ConnectionRefused)) => {
            return Status::NotRunning("does not listen on Serf's port".to_owned());
        }
        (Err(_), Ok(_)) => {
            return Status::NotRunning("is a Service without the server port".to_owned());
        }
        (Err(_), _) => return Status::Unknown(format!("does not answer: {error}")),
    };
    match timeout(GREETED, greeting(stream)).await.as_deref() {
        Ok(EMPTY_GREETING) => Status::Empty,
        Ok(GREETING) => Status::NotRunning("is being prepared".to_owned()),
        _ if config.lacks_agents_files() => Status::Unknown(format!(
            "runs, but does not answer: {error}. If the servers use TLS, mount the agent's \
             configuration and certificates into convene's container too"
        )),
        // A service mesh's sidecar accepts connections even if no server is listening.
        Ok("") => Status::Unknown(format!(
            "accepts connections, but closes them at once: a service mesh intercepts them. \
             Exclude the ports {} and {serf_port} from the mesh. In Istio, use the annotations \
             traffic.sidecar.istio.io/excludeInboundPorts and excludeOutboundPorts",
            server.port(),
        )),
        _ => Status::Unknown(format!("runs, but does not answer: {error}")),
    }
}

/// Reads what a server sends before it closes the connection.
pub async fn greeting(stream: TcpStream) -> String {
    let mut text = Vec::new();
    let _ = stream
        .take(EMPTY_GREETING.len() as u64)
        .read_to_end(&mut text)
        .await;
    String::from_utf8_lossy(&text).into_owned()
}

impl Status {
    pub fn name(&self) -> &'static str {
        match self {
            Self::InCluster(_) => "InCluster",
            Self::Uninitialized => "Uninitialized",
            Self::Empty | Self::NotRunning(_) => "NotRunning",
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
            Self::NotRunning(reason) | Self::Unknown(reason) | Self::Foreign(reason) => {
                f.write_str(reason)
            }
        }
    }
}
