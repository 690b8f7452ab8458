//! Calls at the server port of any server. The questions need no token.

use crate::server::view::{Report, Servers};
use convene_consul::rpc::{Connection, DataEnd, connect, connect_within};
use convene_consul::{AgentClient, Error, RaftServer};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long a server usually has for its first answer.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a connection may take if a start or a stop waits for it.
const QUICK_CONNECT: Duration = Duration::from_millis(250);

/// Whether a kernel answers at this address, which it does under any load. A refusal is an answer
/// too. `None` if convene could not try, for example without a free descriptor.
pub async fn node_lives(server: SocketAddr, limit: Duration) -> Option<bool> {
    let Ok(connected) = timeout(limit, TcpStream::connect(server)).await else {
        return Some(false);
    };
    match connected.map_err(|error| error.kind()) {
        Ok(_) | Err(ErrorKind::ConnectionRefused) => Some(true),
        Err(ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable) => Some(false),
        Err(_) => None,
    }
}

/// Whether anything listens at this address, or behind this Service.
pub async fn accepts(server: SocketAddr) -> bool {
    connect_within(server, QUICK_CONNECT).await.is_ok()
}

pub async fn any_accepts(servers: &Servers) -> bool {
    join_all(servers.iter().copied().map(accepts))
        .await
        .contains(&true)
}

/// Returns `None` if the server cannot be asked, or does not begin to answer within `limit`.
pub async fn report(agent: &AgentClient, server: SocketAddr, limit: Duration) -> Option<Report> {
    let (mut server, leader) = timeout(limit, leader(agent, server)).await.ok()?.ok()?;
    let stats = server.stats().await.unwrap_or_default();
    Some(Report {
        leader,
        log_end: stats.log_end(),
        has_fresh_contact: stats.has_fresh_contact(),
        peers: server.raft_peers().await.ok().map(Servers::from_iter),
    })
}

/// Returns the reports of the servers that answer.
pub async fn reports(
    agent: &AgentClient,
    servers: &Servers,
    limit: Duration,
) -> BTreeMap<SocketAddr, Report> {
    let asked = servers.iter().map(|server| report(agent, *server, limit));
    servers
        .iter()
        .zip(join_all(asked).await)
        .filter_map(|(server, report)| Some((*server, report?)))
        .collect()
}

async fn leader(
    agent: &AgentClient,
    server: SocketAddr,
) -> Result<(Connection, Option<SocketAddr>), Error> {
    let mut server = Connection::connect(agent, server).await?;
    let leader = server.leader().await?;
    Ok((server, leader))
}

/// Whether an agent runs at this server port. It may be slow, or convene may lack its certificate.
pub async fn runs(agent: &AgentClient, server: SocketAddr) -> bool {
    connect(server).await.is_ok()
        && match leader(agent, server).await {
            Ok(_) | Err(Error::Timeout { .. } | Error::File { .. } | Error::Tls { .. }) => true,
            Err(error) => error.is_about_certificate(),
        }
}

/// Whether a leader's Raft stands still. Its log does not show that, since it stands still too.
pub async fn is_blocked(agent: &AgentClient, leader: SocketAddr) -> bool {
    let read = async {
        Connection::connect(agent, leader)
            .await?
            .read_consistently()
            .await
    };
    matches!(read.await, Err(Error::Timeout { .. }))
}

/// The index of the last entry in a server's log.
pub async fn last_index(agent: &AgentClient, server: SocketAddr) -> Option<u64> {
    let stats = Connection::connect(agent, server).await.ok()?.stats().await;
    stats.ok()?.log_end().map(|(_, index)| index)
}

/// How far a server has applied its log.
pub async fn data_end(agent: &AgentClient, server: SocketAddr) -> Option<DataEnd> {
    let asked = async { Connection::connect(agent, server).await?.data_end().await };
    timeout(ANSWER_TIMEOUT, asked).await.ok()?.ok()
}

/// Returns a leader's Raft peers. `None` as long as it lists the node `name` as alive.
pub async fn peers_after_end_of(
    agent: &AgentClient,
    leader: SocketAddr,
    name: &str,
) -> Result<Option<Vec<RaftServer>>, Error> {
    let mut leader = Connection::connect(agent, leader).await?;
    if leader.is_alive(name).await? {
        return Ok(None);
    }
    leader.raft_configuration().await.map(Some)
}

/// Removes the Raft peer with this node ID. Every server passes that on to the leader.
pub async fn remove_peer(agent: &AgentClient, server: SocketAddr, id: &str) -> Result<(), Error> {
    Connection::connect(agent, server)
        .await?
        .remove_raft_peer(id)
        .await
}
