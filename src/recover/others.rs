//! What happened to each of the other servers.

use super::this_server::ThisServer;
use crate::server::cluster::marker::Marker;
use crate::server::context::Context;
use crate::server::kubernetes::if_allowed;
use crate::server::peers::{Discovery, GREETING, Peer, Status, View, greeting};
use convene_consul::rpc::{Connection, LogEnd};
use convene_consul::survivors::{OldVolume, Remembered, is_lost, name_of_peer};
use convene_consul::{Member, RaftPeer};
use convene_kubernetes::{self as kubernetes, pod};
use convene_report::{Failure, Reason};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use std::net::{IpAddr, SocketAddr};

/// Another server of the cluster. Its `name` is the name of its Pod, or its address if the name is
/// unknown.
#[derive(Debug)]
pub struct Other {
    pub name: String,
    /// The node ID. For a server that joined while this server was down, the UID of its
    /// PersistentVolumeClaim.
    pub id: String,
    pub voter: bool,
    pub data: DataStatus,
}

#[derive(Debug, Clone)]
pub enum DataStatus {
    /// The server answers, and has its data. `None` if the end of its Raft log is unknown.
    Remains(Option<LogEnd>),
    /// The server's data is permanently lost: its claim was deleted, or its volume is empty.
    Lost,
    /// The user says that the server's data is permanently lost, but this claim still exists.
    GivenUp { claim: String },
    /// The server may still have its data, but does not answer. The text says more.
    Unclear(String),
}

impl Other {
    pub fn remains(&self) -> bool {
        matches!(self.data, DataStatus::Remains(_))
    }
}

/// What is known of the other servers.
pub struct Others<'a> {
    pub context: &'a Context,
    pub this: &'a ThisServer,
    pub discovery: &'a Discovery,
    /// The gossip members that this server's agent knows. They have the servers' node IDs.
    pub members: &'a [Member],
    pub remembered: &'a Remembered,
    /// The servers whose data is permanently lost, according to the user.
    pub stopped: &'a [String],
}

impl Others<'_> {
    /// Finds out what happened to each of the other servers. `listed` are those in this server's
    /// Raft configuration.
    pub async fn find(&self, listed: &[&RaftPeer]) -> Result<Vec<Other>, Failure> {
        let mut others = Vec::new();
        for (raft, peer) in self.identify(listed) {
            let ip = raft.address.ip();
            let name = peer.map_or_else(|| ip.to_string(), |peer| peer.name.clone());
            others.push(Other {
                data: self.data_status(&name, Some(ip), peer).await,
                name,
                id: raft.id.clone(),
                voter: raft.voter,
            });
        }
        // Other servers may have joined while this server was down. Some of them answer.
        for (peer, _) in self.discovery.in_cluster() {
            if others.iter().all(|other| other.name != peer.name) {
                others.push(Other {
                    name: peer.name.clone(),
                    id: String::new(),
                    voter: false,
                    data: self.data_status(&peer.name, None, Some(peer)).await,
                });
            }
        }
        // The others have a PersistentVolumeClaim in the cluster marker.
        let marker = if_allowed(Marker::read(self.context).await)
            .map_err(|error| Failure::from_error(Reason::ClusterMarkerUnreadable, &error))?;
        let prefix = claim_prefix(self.context).await;
        for claim in marker.flatten().unwrap_or_default().owners {
            let name = prefix.and_then(|prefix| claim.name.strip_prefix(prefix));
            if let Some(name) = name
                && name != self.context.config.pod_name
                && others.iter().all(|other| other.name != name)
            {
                others.push(Other {
                    name: name.to_owned(),
                    id: claim.uid,
                    voter: false,
                    data: self.data_status(name, None, None).await,
                });
            }
        }
        Ok(others)
    }

    /// Finds the server behind each Raft peer. A Pod without a Service of its own has a new address
    /// after each restart, so the node ID counts, and the address only if the ID is unknown.
    fn identify<'a>(&'a self, listed: &[&'a RaftPeer]) -> Vec<(&'a RaftPeer, Option<&'a Peer>)> {
        let peers = &self.discovery.peers;
        let mut found: Vec<_> = listed
            .iter()
            .map(|raft| (*raft, self.behind(raft)))
            .collect();
        // If as many servers of the StatefulSet are left as Raft peers, they belong together. It
        // does not matter which one is which.
        let unknown = found.iter().filter(|(_, peer)| peer.is_none()).count();
        let left: Vec<_> = peers
            .iter()
            .filter(|peer| has_name(peer))
            .filter(|peer| {
                found
                    .iter()
                    .filter_map(|(_, used)| *used)
                    .all(|used| used.name != peer.name)
            })
            .collect();
        let fits = left.len() == unknown;
        let mut left = left.into_iter().filter(|_| fits);
        for (raft, peer) in &mut found {
            *peer = peer.or_else(|| left.next());
            // The server may answer at its address, but nobody knows its name.
            *peer = peer.or_else(|| peers.iter().find(|peer| peer.is_at(raft.address.ip())));
        }
        found
    }

    /// Returns the server with a Raft peer's node ID, or else one at its address that is known or
    /// answers, or else the one that had this address.
    fn behind(&self, raft: &RaftPeer) -> Option<&Peer> {
        let peers = &self.discovery.peers;
        let named = |name: &String| peers.iter().find(|peer| peer.name == *name);
        let by_id = self.name_of(raft, None).and_then(named);
        // A server that answers with data may have replaced the one that had this address.
        let by_memory = (self.name_of(raft, Some(self.remembered)).and_then(named))
            .filter(|peer| peer.view().is_none());
        by_id
            .or_else(|| {
                peers.iter().find(|peer| {
                    peer.is_at(raft.address.ip()) && (has_name(peer) || peer.view().is_some())
                })
            })
            .or(by_memory)
    }

    fn name_of<'a>(
        &'a self,
        raft: &RaftPeer,
        remembered: Option<&'a Remembered>,
    ) -> Option<&'a String> {
        let members =
            (self.members.iter()).filter_map(|member| Some((member.tags.get("id")?, &member.name)));
        let listed = (self.discovery.in_cluster())
            .flat_map(|(_, view)| view.servers())
            .filter(|server| !server.is_nameless())
            .map(|server| (&server.id, &server.node));
        name_of_peer(
            Some(&raft.id),
            raft.address.ip(),
            members.chain(listed),
            remembered,
        )
    }

    /// Finds out whether a server still has its data. Without proof that the data is lost, the user
    /// must say so. `listed` is the server's address in the Raft configuration.
    async fn data_status(
        &self,
        name: &str,
        listed: Option<IpAddr>,
        peer: Option<&Peer>,
    ) -> DataStatus {
        let context = self.context;
        let address = peer
            .and_then(Peer::address)
            .map(|ip| SocketAddr::new(ip, context.config.server_port));
        let is_stopped = self.is_stopped(name, listed, peer);
        let claim = claim(context, name).await;
        let volume = match claim {
            ClaimStatus::Deleted => OldVolume::Deleted,
            ClaimStatus::Exists(_) | ClaimStatus::Unknown => OldVolume::Unknown,
        };
        let is_empty =
            peer.is_some_and(|peer| matches!(peer.status, Status::Uninitialized | Status::Empty));
        let problem = match (peer.map(|peer| &peer.status), address) {
            (Some(Status::InCluster(view)), Some(address)) => {
                return self.with_data(view, address).await;
            }
            // The person's word counts at once only for an empty server. Any other may still run.
            _ if is_lost(volume, is_empty, is_stopped && is_empty) => return DataStatus::Lost,
            (status, _) if !is_stopped => {
                let status =
                    status.map_or_else(|| "has no known address".to_owned(), ToString::to_string);
                format!(
                    "{status}: bring its volume back. Only if that is permanently lost, set \
                    --stopped={name}"
                )
            }
            (_, address) => match is_ready(context, name).await {
                Err(error) => {
                    format!("Kubernetes does not say whether this server is ready: {error}")
                }
                Ok(true) => {
                    "is ready according to Kubernetes, so only the network connection to it is \
                     down: a recovery now would create a second cluster"
                        .to_owned()
                }
                Ok(false) => match (address, claim) {
                    (Some(address), _) if runs_agent(context, address).await => {
                        "still accepts connections: a recovery now would create a second \
                         cluster"
                            .to_owned()
                    }
                    (_, ClaimStatus::Exists(claim)) => return DataStatus::GivenUp { claim },
                    _ => return DataStatus::Lost,
                },
            },
        };
        DataStatus::Unclear(problem)
    }

    /// Whether the user has named this server by its name, or by one of its addresses.
    fn is_stopped(&self, name: &str, listed: Option<IpAddr>, peer: Option<&Peer>) -> bool {
        let is_at = |ip: IpAddr| listed == Some(ip) || peer.is_some_and(|peer| peer.is_at(ip));
        self.stopped.iter().any(|stopped| {
            // The user may write the names that `consul members` shows.
            let mut members = self.members.iter().filter(|member| member.name == *stopped);
            stopped == name
                || stopped.parse().is_ok_and(is_at)
                || members.any(|member| member.addr.parse().is_ok_and(is_at))
        })
    }

    /// Returns the status of a server that answers with data.
    async fn with_data(&self, view: &View, address: SocketAddr) -> DataStatus {
        let Ok(mut server) = Connection::connect(&self.context.config.agent_client, address).await
        else {
            return DataStatus::Remains(None);
        };
        let log_end = server.log_end().await.ok();
        // The logs of two clusters cannot be compared.
        match self.this.is_in_cluster_of(&mut server, view).await {
            Some(false) => DataStatus::Unclear(
                "has the data of another cluster: save the data of both, and decide which one you \
                 need"
                    .to_owned(),
            ),
            _ => DataStatus::Remains(log_end),
        }
    }
}

/// A peer whose name is unknown is called by its address.
fn has_name(peer: &Peer) -> bool {
    peer.name.parse::<IpAddr>().is_err()
}

/// Whether an agent may run at this address. Where convene still prepares a server, the cluster
/// marker keeps that server from starting with data that the user has given up.
async fn runs_agent(context: &Context, address: SocketAddr) -> bool {
    let Ok(greeted) = greeting(address).await else {
        return false;
    };
    let is_prepared = greeted.is_some_and(|text| text.starts_with(GREETING));
    !is_prepared || matches!(context.try_claim().await, Ok(None))
}

/// A server's PersistentVolumeClaim.
enum ClaimStatus {
    Exists(String),
    Deleted,
    Unknown,
}

/// Returns whether a server's claim was deleted. A Pod that waits for its volume is no proof of
/// that.
async fn claim(context: &Context, server: &str) -> ClaimStatus {
    let (Ok((kube, stateful_set)), Some(prefix)) =
        (context.stateful_set_api(), claim_prefix(context).await)
    else {
        return ClaimStatus::Unknown;
    };
    if !server.starts_with(stateful_set) {
        return ClaimStatus::Unknown;
    }
    let name = format!("{prefix}{server}");
    match kube.get::<PersistentVolumeClaim>(&name).await {
        Ok(Some(_)) => ClaimStatus::Exists(name),
        Ok(None) => ClaimStatus::Deleted,
        Err(_) => ClaimStatus::Unknown,
    }
}

/// The text before the Pod's name in the names of the servers' PersistentVolumeClaims, such as
/// `data-`. `None` if this server has no claim.
async fn claim_prefix(context: &Context) -> Option<&str> {
    context
        .claim()
        .await?
        .name
        .strip_suffix(&context.config.pod_name)
}

/// Whether Kubernetes reports a server as ready. A ready server sees a leader, even if this server
/// cannot reach it. Without any rights in Kubernetes, the user's word counts.
async fn is_ready(context: &Context, server: &str) -> Result<bool, kubernetes::Error> {
    let Ok((kube, stateful_set)) = context.stateful_set_api() else {
        return Ok(false);
    };
    match kube.get::<Pod>(server).await {
        Err(error) if error.is_forbidden() => {
            let set = if_allowed(kube.get::<StatefulSet>(stateful_set).await)?;
            set.map_or(Ok(false), |_| Err(error))
        }
        pod => Ok(pod?.is_some_and(|pod| pod::is_ready(&pod))),
    }
}
