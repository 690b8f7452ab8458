//! Queries any server on its RPC port (`ports.server`, 8300 by default), which this crate also
//! calls the *server port*. These RPCs need no ACL token unless noted otherwise.

use convene_consul::rpc::{Connection, connect, connect_with_timeout};
use convene_consul::{AgentClient, DataIndexes, Error, RaftServer};
use convene_rules::monitor::state::ReadResponse;
use convene_rules::view::{ServerAddrs, ServerStatus};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The default timeout for a server's first response.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The connect timeout on the critical path of a startup or shutdown.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(250);

/// Whether the kernel at this address responds to a TCP connect, which it does however busy the
/// agent is. A refusal is a response too. `None` if the attempt failed locally, for example for
/// lack of file descriptors.
pub async fn is_host_reachable(server: SocketAddr, limit: Duration) -> Option<bool> {
    let Ok(connect_result) = timeout(limit, TcpStream::connect(server)).await else {
        return Some(false);
    };
    match connect_result.map_err(|error| error.kind()) {
        Ok(_) | Err(ErrorKind::ConnectionRefused) => Some(true),
        Err(ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable) => Some(false),
        Err(_) => None,
    }
}

/// Whether anything listens at this address, which may be that of a Service.
pub async fn accepts(server: SocketAddr) -> bool {
    connect_with_timeout(server, CONNECT_TIMEOUT).await.is_ok()
}

pub async fn any_accepts(servers: &ServerAddrs) -> bool {
    join_all(servers.iter().copied().map(accepts))
        .await
        .contains(&true)
}

/// Queries a server's leader, Raft peers and log position. Fails if the server is unreachable,
/// or if its first response takes longer than `limit`.
pub async fn query_status(
    agent: &AgentClient,
    server: SocketAddr,
    limit: Duration,
) -> Result<ServerStatus, Error> {
    let (mut connection, leader) = timeout(limit, connect_and_query_leader(agent, server))
        .await
        .map_err(|_| Error::Timeout {
            url: server.to_string(),
            waited: limit,
        })??;
    let stats = connection.stats().await.unwrap_or_default();
    Ok(ServerStatus {
        leader,
        last_log: stats.last_log_position(),
        has_fresh_contact: stats.has_fresh_contact(),
        peers: connection
            .raft_peers()
            .await
            .ok()
            .map(ServerAddrs::from_iter),
    })
}

/// Queries all `servers` concurrently, and omits those that do not respond.
pub async fn query_statuses(
    agent: &AgentClient,
    servers: &ServerAddrs,
    limit: Duration,
) -> BTreeMap<SocketAddr, ServerStatus> {
    let requests = servers
        .iter()
        .map(|server| query_status(agent, *server, limit));
    servers
        .iter()
        .zip(join_all(requests).await)
        .filter_map(|(server, status)| Some((*server, status.ok()?)))
        .collect()
}

/// Connects to a server and queries its leader. Also returns the connection, for further requests.
async fn connect_and_query_leader(
    agent: &AgentClient,
    server: SocketAddr,
) -> Result<(Connection, Option<SocketAddr>), Error> {
    let mut connection = Connection::connect(agent, server).await?;
    let leader = connection.leader().await?;
    Ok((connection, leader))
}

/// Whether an agent is running behind this server port. If the port accepts connections, a timeout
/// or a TLS error also counts as a running agent.
pub async fn is_agent_running(agent: &AgentClient, server: SocketAddr) -> bool {
    connect(server).await.is_ok()
        && match connect_and_query_leader(agent, server).await {
            Ok(_) | Err(Error::Timeout { .. }) => true,
            Err(error) => error.is_tls_failure(),
        }
}

/// Whether a consistent read on the leader times out, which means that its Raft loop is blocked.
/// Comparing logs cannot detect this, because the leader's log stalls along with the others.
pub async fn is_blocked(agent: &AgentClient, leader: SocketAddr) -> bool {
    let read = async {
        Connection::connect(agent, leader)
            .await?
            .read_consistently()
            .await
    };
    matches!(read.await, Err(Error::Timeout { .. }))
}

/// Whether a server accepts a read, or its request limit refuses it. `None` if it does not respond.
pub async fn test_read(agent: &AgentClient, server: SocketAddr) -> Option<ReadResponse> {
    let mut connection = Connection::connect(agent, server).await.ok()?;
    match connection.datacenter().await {
        Err(error) if error.is_over_request_limit() => Some(ReadResponse::Refused),
        // Consul applies the limit before it runs a method, so any other error is past it.
        Ok(_) | Err(Error::Rpc { .. }) => Some(ReadResponse::Accepted),
        Err(_) => None,
    }
}

/// The server's last log index.
pub async fn last_index(agent: &AgentClient, server: SocketAddr) -> Option<u64> {
    let stats = Connection::connect(agent, server).await.ok()?.stats().await;
    stats.ok()?.last_log_position().map(|(_, index)| index)
}

/// Returns the latest indexes in a server's state store, which show how far it has applied its log.
pub async fn data_indexes(agent: &AgentClient, server: SocketAddr) -> Option<DataIndexes> {
    let request = async {
        Connection::connect(agent, server)
            .await?
            .data_indexes()
            .await
    };
    timeout(RESPONSE_TIMEOUT, request).await.ok()?.ok()
}

/// Returns the leader's Raft configuration, or `None` while the leader still lists the node `name`
/// as alive. With ACLs, this needs `operator:read`.
pub async fn raft_peers_unless_alive(
    agent: &AgentClient,
    leader: SocketAddr,
    name: &str,
) -> Result<Option<Vec<RaftServer>>, Error> {
    let mut connection = Connection::connect(agent, leader).await?;
    if connection.is_alive(name).await? {
        return Ok(None);
    }
    connection.raft_configuration().await.map(Some)
}

/// Removes the Raft peer with this node ID. Any server forwards the request to the leader. With
/// ACLs, this needs `operator:write`.
pub async fn remove_peer(agent: &AgentClient, server: SocketAddr, id: &str) -> Result<(), Error> {
    Connection::connect(agent, server)
        .await?
        .remove_raft_peer(id)
        .await
}
