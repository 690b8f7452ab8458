//! A client for Consul's internal RPC protocol on the server RPC port. Raft uses the same port, so
//! servers can always reach each other there, whereas the HTTP API may not be exposed to peers.
//!
//! The first byte of a connection selects the protocol. A request is two MessagePack values, a
//! header and the arguments, and a response is a header and the result (Consul 1.22.6). Most
//! methods require no token.

pub use crate::tls::{diagnose_certificate, is_certificate_untrusted};

use crate::credentials::certificates::{CertificateCache, Certificates};
use crate::credentials::{Secret, Tls, load_token};
use crate::responses::{Leader, Peers, RaftConfiguration};
use crate::tls::{PeerVerifier, client_config, tls_config, tls_error};
use crate::{AgentClient, CaRoots, DataIndexes, Error, RaftServer, RaftStats};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_util::io::InspectReader;

/// The protocol byte that selects RPC.
const PROTOCOL_RPC: u8 = 0;
/// The protocol byte that upgrades the connection to TLS.
const PROTOCOL_TLS: u8 = 3;
/// The timeout for one connection attempt. If a packet is lost, retrying on a new socket is faster
/// than waiting for the retransmission.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(700);
/// The timeout for a TLS handshake or a response. Servers handle these requests from memory.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The response timeout through a tunnel, which may have to spawn `kubectl` first.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(8);
const MAX_RESPONSE_SIZE: usize = 1 << 20;
/// How convene's greeting begins. Neither an RPC response nor a TLS record begins with a letter.
const GREETING_PREFIX: &[u8] = b"convene";

/// A name that exists neither as a KV key nor as a node. Querying it returns the index of the last
/// change to any KV entry or health check.
const NONEXISTENT_NAME: &str = "convene/nothing";

static CERTIFICATES: CertificateCache = CertificateCache::new(None);

trait RpcStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> RpcStream for S {}

/// An RPC connection to a Consul server.
pub struct Connection {
    address: SocketAddr,
    datacenter: String,
    stream: Box<dyn RpcStream>,
    /// Received bytes that have not been decoded yet.
    buffer: Vec<u8>,
    /// The ACL token. `None` unless the peer's certificate proves that it is a Consul server.
    token: Option<Secret>,
    seq: u64,
    timeout: Duration,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct RequestHeader<'a> {
    service_method: &'a str,
    seq: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ResponseHeader {
    error: String,
}

/// The union of the arguments of all methods. Each method ignores the fields it does not use.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Arguments {
    datacenter: String,
    allow_stale: bool,
    require_consistent: bool,
    token: String,
    #[serde(rename = "ID")]
    id: String,
    node: String,
    key: String,
    service_name: String,
}

/// The metadata common to all query responses.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct QueryMeta {
    index: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HealthChecks {
    /// `None` if there are no checks, because Go encodes an empty slice as nil.
    health_checks: Option<Vec<HealthCheck>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HealthCheck {
    #[serde(rename = "CheckID")]
    id: String,
    status: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceNodes {
    /// `None` if there are none.
    service_nodes: Option<Vec<ServiceNode>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceNode {
    #[serde(rename = "ID")]
    id: String,
    node: String,
}

/// Opens a TCP connection, retrying once on timeout. Returns [`ErrorKind::TimedOut`] if both
/// attempts time out.
pub async fn connect(address: SocketAddr) -> Result<TcpStream, ErrorKind> {
    connect_with_timeout(address, CONNECT_TIMEOUT).await
}

/// Like [`connect`], with `limit` as the timeout for each attempt.
pub async fn connect_with_timeout(
    address: SocketAddr,
    limit: Duration,
) -> Result<TcpStream, ErrorKind> {
    for _ in 0..2 {
        match timeout(limit, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => return Err(error.kind()),
            Err(_) => {}
        }
    }
    Err(ErrorKind::TimedOut)
}

impl Connection {
    /// Connects to the server RPC port at `address`, using TLS if the local agent does.
    pub async fn connect(agent: &AgentClient, address: SocketAddr) -> Result<Self, Error> {
        let mut connection = match &agent.rpc_tls {
            Some(tls) => {
                let open = |certificates| Self::open_with_tls(agent, address, tls, certificates);
                let result = CERTIFICATES.call(tls, Certificates::read(tls), open).await;
                // If a TLS file is unreadable, no connection was attempted. Attempt one now,
                // because a connection error takes precedence over the file error.
                if let Err(Error::File { .. }) = result {
                    Self::open(address, RESPONSE_TIMEOUT).await?;
                }
                result?
            }
            None => {
                let mut connection = Self::open(address, RESPONSE_TIMEOUT).await?;
                connection.write(&[PROTOCOL_RPC]).await?;
                connection
            }
        };
        connection.datacenter = agent.datacenter().to_owned();
        Ok(connection)
    }

    async fn open_with_tls(
        agent: &AgentClient,
        address: SocketAddr,
        tls: &Tls,
        certificates: Certificates,
    ) -> Result<Self, Error> {
        let mut connection = Self::open(address, RESPONSE_TIMEOUT)
            .await?
            .start_tls(tls_config(tls, &certificates)?, &agent.rpc_server_name)
            .await?;
        connection.write(&[PROTOCOL_RPC]).await?;
        // In TLS 1.3, a rejected client certificate only surfaces on the first read. If there is a
        // different cached certificate to fall back to, send a request now, so that a rejection
        // triggers the fallback.
        if CERTIFICATES.fallback(Some(&certificates)).is_some() {
            connection.leader().await?;
        }
        if !tls.unverified
            && let Some(token) = &agent.token
        {
            // Most methods require no token, so an unreadable token file is not fatal.
            connection.token = load_token(token).ok().flatten();
        }
        Ok(connection)
    }

    /// Connects to a local port that is forwarded to a server's RPC port. Uses TLS if `identity`, a
    /// PEM client certificate and key, is given. No token is sent, so any server certificate is
    /// accepted, even an expired one.
    pub async fn through_tunnel(
        address: SocketAddr,
        identity: Option<&Secret>,
    ) -> Result<Self, Error> {
        let mut connection = Self::open(address, TUNNEL_TIMEOUT).await?;
        if let Some(identity) = identity {
            let config = client_config(PeerVerifier::Disabled, Some(identity.0.as_bytes()))?;
            connection = connection.start_tls(config, "consul").await?;
        }
        connection.write(&[PROTOCOL_RPC]).await?;
        Ok(connection)
    }

    async fn open(address: SocketAddr, timeout: Duration) -> Result<Self, Error> {
        let url = address.to_string();
        let stream = connect(address).await.map_err(|kind| match kind {
            ErrorKind::ConnectionRefused => Error::Refused { url },
            ErrorKind::TimedOut => Error::Timeout {
                url,
                waited: CONNECT_TIMEOUT * 2,
            },
            kind => Error::Unreachable {
                url,
                reason: kind.to_string(),
            },
        })?;
        Ok(Self {
            address,
            datacenter: String::new(),
            stream: Box::new(stream),
            buffer: Vec::new(),
            token: None,
            seq: 0,
            timeout,
        })
    }

    async fn start_tls(mut self, config: ClientConfig, name: &str) -> Result<Self, Error> {
        self.write(&[PROTOCOL_TLS]).await?;
        let url = self.address.to_string();
        let name = ServerName::try_from(name.to_owned()).map_err(tls_error)?;
        // rustls reports the same error for the greeting as for any other program without TLS.
        let is_greeting = Arc::new(OnceLock::new());
        let stream = InspectReader::new(self.stream, {
            let is_greeting = is_greeting.clone();
            move |bytes| _ = is_greeting.get_or_init(|| bytes.starts_with(GREETING_PREFIX))
        });
        let handshake = TlsConnector::from(Arc::new(config)).connect(name, stream);
        let Ok(stream) = timeout(self.timeout, handshake).await else {
            let waited = self.timeout;
            return Err(Error::Timeout { url, waited });
        };
        if is_greeting.get() == Some(&true) {
            return Err(Error::Greeting { url });
        }
        self.stream = Box::new(stream.map_err(|error| io_error(url, &error))?);
        Ok(self)
    }

    /// Whether requests carry an ACL token, which takes verified TLS.
    pub fn has_token(&self) -> bool {
        self.token.is_some()
    }

    /// Returns the leader's address, or `None` if the server reports no leader.
    pub async fn leader(&mut self) -> Result<Option<SocketAddr>, Error> {
        let Leader(leader) = self.call("Status.Leader", &Arguments::default()).await?;
        Ok(leader)
    }

    /// Returns the server's Raft peers, like [`super::AgentClient::raft_peers`].
    pub async fn raft_peers(&mut self) -> Result<Vec<SocketAddr>, Error> {
        let peers: Option<Peers> = self.call("Status.Peers", &Arguments::default()).await?;
        Ok(peers.map_or_default(|Peers(peers)| peers))
    }

    /// Returns the Raft peers of the local agent's datacenter, to which a server of another one
    /// forwards the request. Unlike [`Self::datacenter`], this is exempt from `request_limits`.
    pub async fn raft_peers_of_local_datacenter(&mut self) -> Result<Vec<SocketAddr>, Error> {
        let arguments = Arguments {
            datacenter: self.datacenter.clone(),
            ..Arguments::default()
        };
        let peers: Option<Peers> = self.call("Status.Peers", &arguments).await?;
        Ok(peers.map_or_default(|Peers(peers)| peers))
    }

    pub async fn stats(&mut self) -> Result<RaftStats, Error> {
        self.call("Status.RaftStats", &Arguments::default()).await
    }

    /// Performs a consistent read, which goes through the leader's main Raft loop just as a write
    /// does. Requires no token.
    pub async fn read_consistently(&mut self) -> Result<(), Error> {
        let arguments = Arguments {
            require_consistent: true,
            node: NONEXISTENT_NAME.to_owned(),
            ..self.base_arguments()
        };
        self.call::<QueryMeta>("Health.NodeChecks", &arguments)
            .await
            .map(drop)
    }

    /// Returns the latest indexes in the server's local state store. Requires no token unless
    /// `enable_key_list_policy` is set.
    pub async fn data_indexes(&mut self) -> Result<DataIndexes, Error> {
        let arguments = Arguments {
            allow_stale: true,
            node: NONEXISTENT_NAME.to_owned(),
            key: NONEXISTENT_NAME.to_owned(),
            ..self.base_arguments()
        };
        let keys: QueryMeta = self.call("KVS.List", &arguments).await?;
        let checks: QueryMeta = self.call("Health.NodeChecks", &arguments).await?;
        Ok([keys.index, checks.index])
    }

    /// Returns the server's datacenter. Consul sorts datacenters by distance, so the server's own
    /// comes first. This counts as a read for `request_limits`, and a refusal closes the
    /// connection.
    pub async fn datacenter(&mut self) -> Result<Option<String>, Error> {
        let datacenters: Vec<String> = self
            .call("Catalog.ListDatacenters", &Arguments::default())
            .await?;
        Ok(datacenters.into_iter().next())
    }

    /// Returns the cluster ID. Fails if Connect is disabled, and may time out if the server has had
    /// no leader since it started. Discard the connection after an error.
    pub async fn cluster_id(&mut self) -> Result<String, Error> {
        let arguments = Arguments {
            datacenter: self.datacenter.clone(),
            allow_stale: true,
            ..Arguments::default()
        };
        let roots: CaRoots = self.call("ConnectCA.Roots", &arguments).await?;
        Ok(roots.cluster_id())
    }

    /// Returns the server's local copy of the Raft configuration. Requires `operator:read`.
    pub async fn raft_configuration(&mut self) -> Result<Vec<RaftServer>, Error> {
        let arguments = Arguments {
            allow_stale: true,
            ..self.base_arguments()
        };
        Ok(self
            .call::<RaftConfiguration>("Operator.RaftGetConfiguration", &arguments)
            .await?
            .servers)
    }

    /// Returns the server names by node ID, from the server's local copy of the catalog. Empty if
    /// the token lacks `node:read` or `service:read`.
    pub async fn server_names(&mut self) -> Result<BTreeMap<String, String>, Error> {
        let arguments = Arguments {
            allow_stale: true,
            service_name: "consul".to_owned(),
            ..self.base_arguments()
        };
        let response: ServiceNodes = self.call("Catalog.ServiceNodes", &arguments).await?;
        let servers = response.service_nodes.into_iter().flatten();
        Ok(servers.map(|server| (server.id, server.node)).collect())
    }

    /// Removes a Raft peer by node ID. Requires `operator:write`.
    pub async fn remove_raft_peer(&mut self, id: &str) -> Result<(), Error> {
        let arguments = Arguments {
            id: id.to_owned(),
            ..self.base_arguments()
        };
        self.call::<IgnoredAny>("Operator.RaftRemovePeerByID", &arguments)
            .await
            .map(drop)
    }

    /// Whether the catalog reports `node` as alive in gossip. Always false if the token lacks
    /// `node:read`.
    pub async fn is_alive(&mut self, node: &str) -> Result<bool, Error> {
        let arguments = Arguments {
            node: node.to_owned(),
            ..self.base_arguments()
        };
        let checks: HealthChecks = self.call("Health.NodeChecks", &arguments).await?;
        Ok(checks
            .health_checks
            .iter()
            .flatten()
            .any(|check| check.id == "serfHealth" && check.status == "passing"))
    }

    /// Returns arguments with only the datacenter and the ACL token set.
    fn base_arguments(&self) -> Arguments {
        let token = self.token.as_ref().map_or_default(|token| token.0.clone());
        Arguments {
            datacenter: self.datacenter.clone(),
            token,
            ..Arguments::default()
        }
    }

    fn unexpected(&self, reason: impl ToString) -> Error {
        Error::Unexpected {
            url: self.address.to_string(),
            reason: reason.to_string(),
        }
    }

    async fn call<T: DeserializeOwned>(
        &mut self,
        method: &str,
        arguments: &Arguments,
    ) -> Result<T, Error> {
        self.seq += 1;
        let header = rmp_serde::to_vec_named(&RequestHeader {
            service_method: method,
            seq: self.seq,
        });
        let arguments = rmp_serde::to_vec_named(arguments);
        let request = header
            .and_then(|header| Ok([header, arguments?].concat()))
            .map_err(|error| self.unexpected(error))?;
        self.write(&request).await?;
        let (url, waited) = (self.address.to_string(), self.timeout);
        let response = async {
            let ResponseHeader { error: message } = self.read().await?;
            if message.is_empty() {
                return self.read().await;
            }
            // An error response still has a result, which must be consumed.
            self.read::<IgnoredAny>().await?;
            let url = url.clone();
            Err(Error::Rpc { url, message })
        };
        let response = timeout(waited, response).await;
        response.unwrap_or(Err(Error::Timeout { url, waited }))
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let write = async {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        };
        write
            .await
            .map_err(|error| io_error(self.address.to_string(), &error))
    }

    /// Reads one MessagePack value.
    async fn read<T: DeserializeOwned>(&mut self) -> Result<T, Error> {
        use rmp_serde::decode::Error::{InvalidDataRead, InvalidMarkerRead};
        loop {
            let mut rest = self.buffer.as_slice();
            match rmp_serde::from_read(&mut rest) {
                Ok(value) => {
                    let consumed = self.buffer.len() - rest.len();
                    self.buffer.drain(..consumed);
                    return Ok(value);
                }
                Err(InvalidDataRead(error) | InvalidMarkerRead(error))
                    if error.kind() == ErrorKind::UnexpectedEof
                        && self.buffer.len() < MAX_RESPONSE_SIZE => {}
                Err(_) if self.buffer.starts_with(GREETING_PREFIX) => {
                    let url = self.address.to_string();
                    return Err(Error::Greeting { url });
                }
                Err(error) => return Err(self.unexpected(error)),
            }
            match self.stream.read_buf(&mut self.buffer).await {
                Ok(0) => {
                    return Err(Error::Closed {
                        url: self.address.to_string(),
                    });
                }
                Ok(_) => {}
                Err(error) => return Err(io_error(self.address.to_string(), &error)),
            }
        }
    }
}

fn io_error(url: String, error: &std::io::Error) -> Error {
    match error.kind() {
        ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::UnexpectedEof => {
            Error::Closed { url }
        }
        _ => Error::Unreachable {
            url,
            reason: error.to_string(),
        },
    }
}

#[cfg(test)]
mod tests;
