//! Calls other servers by Consul's own RPC at their server port. Servers can always reach each
//! other there, since Raft uses the same port. The HTTP API may be closed to other servers.
//!
//! The first byte of a connection names the protocol. A call consists of two MessagePack values: a
//! header and the arguments. The answer consists of a header and the result (1.22.6). Most calls
//! need no token.

use crate::access::{AgentClient, Secret, Tls};
use crate::certificates::{Certificates, LastWorking};
use crate::server_tls::{Verifier, client_config, tls_config, tls_error};
use crate::{CaRoots, Error, RaftConfiguration, RaftServer, client};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// The first byte of a connection for RPC calls.
const CALLS: u8 = 0;
/// The first byte of a connection that then continues with TLS.
const TLS: u8 = 3;
/// The timeout of one connection attempt. If a packet is lost, a second attempt with a new socket
/// is faster than waiting.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(700);
/// How long a handshake or an answer may take. Servers answer these calls from memory.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an answer may take through a tunnel, which may first have to start a `kubectl`.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(8);
const MAX_ANSWER: usize = 1 << 20;

/// The term and index of the last entry in a Raft log. Of two logs, the one with the higher end is
/// newer.
pub type LogEnd = (u64, u64);
/// The indexes of the last changes of a key and of a health check in a server's data. They are
/// lower on a server that still applies its log.
pub type DataEnd = [u64; 2];
/// A key and a node that do not exist. For them, Consul returns the index of the last change of any
/// key or health check.
const NOTHING: &str = "convene/nothing";

static CERTIFICATES: LastWorking = LastWorking::new(None);

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A connection to another server.
pub struct Connection {
    address: SocketAddr,
    datacenter: String,
    stream: Box<dyn Stream>,
    /// Bytes that were read, but do not complete an answer yet.
    buffer: Vec<u8>,
    /// The token. `None` unless the server has proved by its certificate that it is one of Consul's
    /// servers.
    token: Option<Secret>,
    calls: u64,
    timeout: Duration,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Call<'a> {
    service_method: &'a str,
    seq: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AnswerHeader {
    error: String,
}

/// The arguments of all calls. Each call ignores the arguments that it does not need.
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

/// What a server says about its Raft. The default says nothing.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RaftStats {
    last_term: u64,
    last_index: u64,
    /// A duration as Go prints it, such as `12.5ms` or `1m3s`. Or `never`, or `0` on the leader.
    last_contact: String,
}

impl RaftStats {
    pub fn log_end(&self) -> Option<LogEnd> {
        known_end((self.last_term, self.last_index))
    }

    /// Whether the server has heard no other one since its start. Until then, even a stale read
    /// waits for a leader (`canServeReadRequest` in 1.22.6).
    pub fn has_had_no_contact(&self) -> bool {
        self.last_contact == "never"
    }

    /// Whether the server is a follower that has heard a leader, or has voted, within a second.
    pub fn has_fresh_contact(&self) -> bool {
        // Go uses these units only below a second.
        ["ms", "µs", "ns"]
            .iter()
            .any(|unit| self.last_contact.ends_with(unit))
    }
}

/// The part of an answer that all queries have in common.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct QueryMeta {
    index: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HealthChecks {
    /// The checks. `None` if there are none, since Go writes an empty list as nil.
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

/// A server that was just recovered has a snapshot and an empty log, and reports the index 0.
pub fn known_end(end: LogEnd) -> Option<LogEnd> {
    (end.1 > 0).then_some(end)
}

/// Connects to a server, and tries a second time if there is no answer. Then the error is
/// [`ErrorKind::TimedOut`].
pub async fn connect(address: SocketAddr) -> Result<TcpStream, ErrorKind> {
    connect_within(address, CONNECT_TIMEOUT).await
}

/// Works like [`connect`], with a `limit` for each of the two attempts.
pub async fn connect_within(address: SocketAddr, limit: Duration) -> Result<TcpStream, ErrorKind> {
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
    /// Connects to the server port at `address`, over TLS if this agent's configuration says so.
    pub async fn connect(access: &AgentClient, address: SocketAddr) -> Result<Self, Error> {
        let mut this = match &access.servers_tls {
            Some(tls) => {
                let open = |files| Self::open_with_tls(access, address, tls, files);
                let opened = CERTIFICATES.call(tls, Certificates::read(tls), open).await;
                // No file is needed to see that nothing listens.
                if let Err(Error::File { .. }) = opened {
                    Self::open(address, ANSWER_TIMEOUT).await?;
                }
                opened?
            }
            None => {
                let mut this = Self::open(address, ANSWER_TIMEOUT).await?;
                this.write(&[CALLS]).await?;
                this
            }
        };
        this.datacenter = access.datacenter().to_owned();
        Ok(this)
    }

    async fn open_with_tls(
        access: &AgentClient,
        address: SocketAddr,
        tls: &Tls,
        certificates: Certificates,
    ) -> Result<Self, Error> {
        let mut this = Self::open(address, ANSWER_TIMEOUT)
            .await?
            .start_tls(tls_config(tls, &certificates)?, &access.servers_name)
            .await?;
        this.write(&[CALLS]).await?;
        // With TLS 1.3, only the first answer shows whether the server accepts a new certificate.
        if CERTIFICATES.other_than(Some(&certificates)).is_some() {
            this.leader().await?;
        }
        if let Some(token) = access.token.as_ref().filter(|_| !tls.unverified) {
            // Most calls need no token, so an unreadable file must not prevent them.
            this.token = client::token_text(token).ok().flatten();
        }
        Ok(this)
    }

    /// Connects to a local port that leads to a server's port. With `identity`, a certificate and
    /// its key, the connection uses TLS. It carries no token, so any certificate is accepted: also
    /// one that has expired.
    pub async fn through_tunnel(
        address: SocketAddr,
        identity: Option<&Secret>,
    ) -> Result<Self, Error> {
        let mut this = Self::open(address, TUNNEL_TIMEOUT).await?;
        if let Some(identity) = identity {
            let config = client_config(Verifier::Nothing, Some(identity.0.as_bytes()))?;
            this = this.start_tls(config, "consul").await?;
        }
        this.write(&[CALLS]).await?;
        Ok(this)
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
            calls: 0,
            timeout,
        })
    }

    async fn start_tls(mut self, config: ClientConfig, name: &str) -> Result<Self, Error> {
        self.write(&[TLS]).await?;
        let url = self.address.to_string();
        let name = ServerName::try_from(name.to_owned()).map_err(tls_error)?;
        let handshake = TlsConnector::from(Arc::new(config)).connect(name, self.stream);
        let Ok(stream) = timeout(self.timeout, handshake).await else {
            let waited = self.timeout;
            return Err(Error::Timeout { url, waited });
        };
        self.stream = Box::new(stream.map_err(|error| failed(url, &error))?);
        Ok(self)
    }

    /// The leader's address; `None` if the server knows no leader.
    pub async fn leader(&mut self) -> Result<Option<SocketAddr>, Error> {
        let leader: String = self.call("Status.Leader", &Arguments::default()).await?;
        if leader.is_empty() {
            Ok(None)
        } else {
            self.parse(&leader).map(Some)
        }
    }

    /// Returns the Raft peers of the server at the other end, like
    /// [`super::AgentClient::raft_peers`].
    pub async fn raft_peers(&mut self) -> Result<Vec<SocketAddr>, Error> {
        let peers: Option<Vec<String>> = self.call("Status.Peers", &Arguments::default()).await?;
        peers
            .iter()
            .flatten()
            .map(|peer| self.parse(peer))
            .collect()
    }

    pub async fn log_end(&mut self) -> Result<LogEnd, Error> {
        let stats = self.stats().await?;
        Ok((stats.last_term, stats.last_index))
    }

    pub async fn stats(&mut self) -> Result<RaftStats, Error> {
        self.call("Status.RaftStats", &Arguments::default()).await
    }

    /// Makes a read that passes the same loop of the leader's Raft as a write. Needs no token.
    pub async fn read_consistently(&mut self) -> Result<(), Error> {
        let arguments = Arguments {
            require_consistent: true,
            node: NOTHING.to_owned(),
            ..self.authorized()
        };
        self.call::<QueryMeta>("Health.NodeChecks", &arguments)
            .await
            .map(drop)
    }

    /// Where the server's own data ends. Needs no token, unless `enable_key_list_policy` is set.
    pub async fn data_end(&mut self) -> Result<DataEnd, Error> {
        let arguments = Arguments {
            allow_stale: true,
            node: NOTHING.to_owned(),
            key: NOTHING.to_owned(),
            ..self.authorized()
        };
        let keys: QueryMeta = self.call("KVS.List", &arguments).await?;
        let checks: QueryMeta = self.call("Health.NodeChecks", &arguments).await?;
        Ok([keys.index, checks.index])
    }

    /// The server's datacenter. The server returns all datacenters, the nearest first, so its own
    /// comes first.
    pub async fn datacenter(&mut self) -> Result<Option<String>, Error> {
        let all: Vec<String> = self
            .call("Catalog.ListDatacenters", &Arguments::default())
            .await?;
        Ok(all.into_iter().next())
    }

    /// The ID of the server's cluster. Fails if Connect is off, and can hang if the server has seen
    /// no leader since it started. Do not use the connection after a failure.
    pub async fn cluster_id(&mut self) -> Result<String, Error> {
        let arguments = Arguments {
            datacenter: self.datacenter.clone(),
            allow_stale: true,
            ..Arguments::default()
        };
        let CaRoots { trust_domain } = self.call("ConnectCA.Roots", &arguments).await?;
        // The ID is the first part of this domain.
        Ok(trust_domain.split('.').take(1).collect())
    }

    /// The server's copy of the Raft configuration. Needs `operator:read`.
    pub async fn raft_configuration(&mut self) -> Result<Vec<RaftServer>, Error> {
        let arguments = Arguments {
            allow_stale: true,
            ..self.authorized()
        };
        Ok(self
            .call::<RaftConfiguration>("Operator.RaftGetConfiguration", &arguments)
            .await?
            .servers)
    }

    /// The names of the servers in this server's copy of the catalog, by their node IDs. Empty
    /// without `node:read` and `service:read`.
    pub async fn server_names(&mut self) -> Result<BTreeMap<String, String>, Error> {
        let arguments = Arguments {
            allow_stale: true,
            service_name: "consul".to_owned(),
            ..self.authorized()
        };
        let found: ServiceNodes = self.call("Catalog.ServiceNodes", &arguments).await?;
        let servers = found.service_nodes.into_iter().flatten();
        Ok(servers.map(|server| (server.id, server.node)).collect())
    }

    /// Removes a Raft peer by its node ID. Needs `operator:write`.
    pub async fn remove_raft_peer(&mut self, id: &str) -> Result<(), Error> {
        let arguments = Arguments {
            id: id.to_owned(),
            ..self.authorized()
        };
        self.call::<serde::de::IgnoredAny>("Operator.RaftRemovePeerByID", &arguments)
            .await
            .map(drop)
    }

    /// Whether a node is alive in gossip, according to the catalog. Needs `node:read`; without it,
    /// the answer is always false.
    pub async fn is_alive(&mut self, node: &str) -> Result<bool, Error> {
        let arguments = Arguments {
            node: node.to_owned(),
            ..self.authorized()
        };
        let checks: HealthChecks = self.call("Health.NodeChecks", &arguments).await?;
        Ok(checks
            .health_checks
            .iter()
            .flatten()
            .any(|check| check.id == "serfHealth" && check.status == "passing"))
    }

    fn authorized(&self) -> Arguments {
        let token = self
            .token
            .as_ref()
            .map(|token| token.0.clone())
            .unwrap_or_default();
        Arguments {
            datacenter: self.datacenter.clone(),
            token,
            ..Arguments::default()
        }
    }

    fn parse(&self, text: &str) -> Result<SocketAddr, Error> {
        text.parse()
            .map_err(|_| self.unexpected("not a server's address"))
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
        self.calls += 1;
        let header = rmp_serde::to_vec_named(&Call {
            service_method: method,
            seq: self.calls,
        });
        let arguments = rmp_serde::to_vec_named(arguments);
        let call = header
            .and_then(|header| Ok([header, arguments?].concat()))
            .map_err(|error| self.unexpected(error))?;
        self.write(&call).await?;
        let waited = self.timeout;
        let answer = async {
            let AnswerHeader { error } = self.read().await?;
            // A failed call has a result too, which must be read and ignored.
            if error.is_empty() {
                self.read().await.map(Ok)
            } else {
                self.read().await.map(|serde::de::IgnoredAny| Err(error))
            }
        };
        let answer = timeout(waited, answer).await;
        let url = self.address.to_string();
        let answer = answer.map_err(|_| Error::Timeout {
            url: url.clone(),
            waited,
        })??;
        answer.map_err(|message| Error::Call { url, message })
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let written = async {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        };
        written
            .await
            .map_err(|error| failed(self.address.to_string(), &error))
    }

    /// Reads one MessagePack value.
    async fn read<T: DeserializeOwned>(&mut self) -> Result<T, Error> {
        use rmp_serde::decode::Error::{InvalidDataRead, InvalidMarkerRead};
        loop {
            let mut rest = self.buffer.as_slice();
            match rmp_serde::from_read(&mut rest) {
                Ok(value) => {
                    let read = self.buffer.len() - rest.len();
                    self.buffer.drain(..read);
                    return Ok(value);
                }
                Err(InvalidDataRead(error) | InvalidMarkerRead(error))
                    if error.kind() == ErrorKind::UnexpectedEof
                        && self.buffer.len() < MAX_ANSWER => {}
                Err(error) => return Err(self.unexpected(error)),
            }
            match self.stream.read_buf(&mut self.buffer).await {
                Ok(0) => {
                    return Err(Error::Closed {
                        url: self.address.to_string(),
                    });
                }
                Ok(_) => {}
                Err(error) => return Err(failed(self.address.to_string(), &error)),
            }
        }
    }
}

fn failed(url: String, error: &std::io::Error) -> Error {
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
