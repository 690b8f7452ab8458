//! Tells the other servers that this server's old address has left, if its last agent could not.
//!
//! Gossip refuses a known name at another address, unless the member has left, or has been dead for
//! 30 s (hashicorp/consul#1580). Until then, the leader sends its log to the old address. The
//! message does not change Raft's configuration, but ends the sessions of the old agent.
//!
//! Whatever fails here, the agent starts.

use super::found::Found;
use crate::server::context::Context;
use crate::server::peers::{Peer, Status};
use convene_consul::gossip::{self, Encryption, Member, State};
use convene_report::Reason;
use futures_util::future::join_all;
use k8s_openapi::ByteString;
use serde_json::json;
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

/// How long all of this may delay the agent's start. Most of it is the wait until the others
/// suspect the old agent. A server that has lost two peers needs up to 7 s for that, since each
/// probe that fails makes its next one slower.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection may take, to another server or to the old address.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(250);
/// How long one server may take to answer. A slower one is not asked again.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1500);
/// The pause before the servers are asked again. Gossip spreads news five times a second.
const PAUSE: Duration = Duration::from_millis(200);
/// The file in which Consul keeps the gossip keys.
const KEYRING: &str = "serf/local.keyring";

/// The server that starts.
struct ThisServer<'a> {
    name: &'a str,
    node_id: &'a str,
    /// The addresses of its Pod and of its own Service.
    addresses: &'a BTreeSet<IpAddr>,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// No server would refuse the new address.
    Done,
    /// The name belongs to another node.
    Refuse,
    /// The old agent may still run, for example if this volume is a copy. If not, the servers
    /// suspect it some seconds later.
    Wait,
    /// Say that the member has left, unless one of these old addresses accepts a connection.
    Tell(BTreeSet<SocketAddr>),
}

/// Why the other servers may refuse the new address.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("convene cannot read the gossip keys in {KEYRING} or in the setting encrypt")]
    KeysUnreadable,
    #[error("no server has answered at its gossip port: {0}")]
    NoAnswer(gossip::Error),
    #[error("they list another node ID under this server's name")]
    OtherNodeId,
    #[error("an agent may still run at the old address")]
    MayStillRun,
    #[error("they did not confirm in time that the old address has left")]
    NotConfirmed,
}

/// What this start has found out and done so far.
struct Attempt<'a> {
    this: ThisServer<'a>,
    /// The gossip ports of the servers that may answer.
    peers: Vec<SocketAddr>,
    /// The old addresses that were said to have left.
    told: BTreeSet<SocketAddr>,
    /// What to report if the time ends now.
    pending: Obstacle,
}

/// Makes the other servers accept the address `advertise` at once. Only for a server that starts
/// with its data. `own` has the addresses of its Pod and of its own Service.
pub(super) async fn announce(
    context: &Context,
    found: &Found,
    advertise: IpAddr,
    own: &BTreeSet<IpAddr>,
) {
    let Found {
        volume, discovery, ..
    } = found;
    if volume.state.as_ref().and_then(|state| state.advertise) == Some(advertise) {
        return;
    }
    let Some(node_id) = &volume.node_id else {
        return;
    };
    let serf_port = context.config.serf_port;
    let mut attempt = Attempt {
        this: ThisServer {
            name: &context.config.node_name,
            node_id,
            addresses: own,
        },
        // Gossip needs no certificate, so a server may answer there although its status is unknown.
        peers: discovery
            .peers
            .iter()
            .filter(|peer| matches!(peer.status, Status::InCluster(_) | Status::Unknown(_)))
            .filter_map(|peer| peer.gossip_address(serf_port))
            .collect(),
        told: BTreeSet::new(),
        pending: Obstacle::NotConfirmed,
    };
    match timeout(TIMEOUT, attempt.run(context))
        .await
        .unwrap_or(Err(attempt.pending))
    {
        Ok(()) => {
            for old in attempt.told {
                info!(
                    reason = %Reason::OldAddressLeft, old = %old.ip(),
                    "told the other servers that this server's old address has left"
                );
            }
        }
        // Servers that do not run remember no address.
        Err(Obstacle::NoAnswer(_)) if !discovery.peers.iter().any(Peer::runs) => {}
        Err(obstacle) => warn!(
            reason = %Reason::OldAddressKept,
            "the other servers may refuse this server's new address for a minute: {obstacle}"
        ),
    }
}

/// Decides by the entries that the other servers have under this server's name.
fn decide<'a>(this: &ThisServer, entries: impl Iterator<Item = &'a Member>) -> Step {
    let (mut old, mut is_alive) = (BTreeSet::new(), false);
    for member in entries.filter(|member| member.state != State::Left) {
        // The news name no node ID and no address, and reach all servers.
        if member.node_id().as_deref() != Some(this.node_id) {
            return Step::Refuse;
        }
        let Some(address) = member.address() else {
            return Step::Refuse;
        };
        if !this.addresses.contains(&address.ip()) {
            old.insert(address);
            is_alive |= member.state == State::Alive;
        }
    }
    if old.is_empty() {
        Step::Done
    } else if is_alive {
        Step::Wait
    } else {
        Step::Tell(old)
    }
}

impl Attempt<'_> {
    /// Asks and tells the servers until none of them lists an old address. An entry can change
    /// between the question and the news, so only the next question shows whether they counted.
    async fn run(&mut self, context: &Context) -> Result<(), Obstacle> {
        if self.peers.is_empty() {
            return Ok(());
        }
        let encryption = encryption(context).ok_or(Obstacle::KeysUnreadable)?;
        loop {
            let entries = self.ask(&encryption).await?;
            match decide(&self.this, entries.iter().map(|(_, member)| member)) {
                Step::Done => return Ok(()),
                Step::Refuse => return Err(Obstacle::OtherNodeId),
                Step::Wait => self.pending = Obstacle::MayStillRun,
                Step::Tell(old) if any_accepts(&old).await => return Err(Obstacle::MayStillRun),
                Step::Tell(old) => {
                    self.pending = Obstacle::NotConfirmed;
                    self.tell(&encryption, &entries, &old).await;
                    self.told.extend(old);
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// Returns each server that lists this server's name, with its entry.
    async fn ask(
        &mut self,
        encryption: &Encryption,
    ) -> Result<Vec<(SocketAddr, Member)>, Obstacle> {
        let asked = std::mem::take(&mut self.peers)
            .into_iter()
            .map(async |peer| (peer, exchange(peer, encryption, &[], self.this.name).await));
        let (mut entries, mut failure) = (Vec::new(), None);
        for (peer, answer) in join_all(asked).await {
            match answer {
                Ok(member) => {
                    self.peers.push(peer);
                    entries.extend(member.map(|member| (peer, member)));
                }
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        match failure {
            Some(error) if self.peers.is_empty() => Err(Obstacle::NoAnswer(error)),
            _ => Ok(entries),
        }
    }

    /// Tells each server that lists one of the addresses `old` that the member has left.
    async fn tell(
        &self,
        encryption: &Encryption,
        entries: &[(SocketAddr, Member)],
        old: &BTreeSet<SocketAddr>,
    ) {
        let told = entries
            .iter()
            .filter(|(_, member)| member.address().is_some_and(|at| old.contains(&at)))
            .map(async |(peer, member)| {
                exchange(*peer, encryption, &member.leave(), self.this.name).await
            });
        join_all(told).await;
    }
}

async fn exchange(
    peer: SocketAddr,
    encryption: &Encryption,
    news: &[Member],
    name: &str,
) -> Result<Option<Member>, gossip::Error> {
    let stream = connect(peer).await?;
    let answer = gossip::exchange(stream, encryption, news, name);
    timeout(ANSWER_TIMEOUT, answer)
        .await
        .map_err(io::Error::from)?
}

async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await?
}

async fn any_accepts(addresses: &BTreeSet<SocketAddr>) -> bool {
    let connections = join_all(addresses.iter().copied().map(connect)).await;
    connections.iter().any(Result::is_ok)
}

/// Returns how the agent will encrypt its gossip. `None` if the keys cannot be read.
fn encryption(context: &Context) -> Option<Encryption> {
    let agent = &context.config.agent;
    let keyring = match agent.boolean("disable_keyring_file") {
        Some(true) => None,
        _ => context.data.read(KEYRING).ok()?,
    };
    let keys: Vec<ByteString> = match keyring {
        Some(keyring) => serde_json::from_str(&keyring).ok()?,
        None => serde_json::from_value(json!(agent.text("encrypt").as_slice())).ok()?,
    };
    Some(Encryption {
        keys: keys.into_iter().map(|key| key.0).collect(),
        sends_plain: agent.boolean("encrypt_verify_outgoing") == Some(false),
        accepts_plain: agent.boolean("encrypt_verify_incoming") == Some(false),
    })
}

#[cfg(test)]
mod tests {
    use super::State::{Alive, Dead, Left, Suspect};
    use super::Step::{Done, Refuse, Tell, Wait};
    use super::*;

    /// The last bytes of this server's addresses, and of two earlier ones.
    const POD: u8 = 1;
    const SERVICE: u8 = 2;
    const OLD: u8 = 3;
    const OLDER: u8 = 4;

    fn entry(id: &str, host: u8, state: State) -> Member {
        let tags = rmp_serde::to_vec(&json!({"role": "consul", "id": id})).unwrap();
        Member {
            name: "consul-0".to_owned(),
            addr: vec![10, 0, 0, host].into(),
            port: 8301,
            meta: [vec![255], tags].concat().into(),
            incarnation: 1,
            state,
            vsn: Vec::new().into(),
        }
    }

    #[test]
    fn only_an_old_address_of_this_node_that_nobody_hears_has_left() {
        let ip = |host| IpAddr::from([10, 0, 0, host]);
        let this = ThisServer {
            name: "consul-0",
            node_id: "id",
            addresses: &[POD, SERVICE].map(ip).into(),
        };
        let at = |host, state| entry("id", host, state);
        let tell = |hosts: &[u8]| Tell(hosts.iter().map(|host| (ip(*host), 8301).into()).collect());
        let without_tags = Member {
            meta: Vec::new().into(),
            ..at(OLD, Dead)
        };
        for (case, entries, expected) in [
            ("forgotten", vec![], Done),
            ("has left", vec![at(OLD, Left)], Done),
            ("at this Pod", vec![at(POD, Dead)], Done),
            ("at its Service", vec![at(SERVICE, Alive)], Done),
            ("suspect", vec![at(OLD, Suspect)], tell(&[OLD])),
            ("dead", vec![at(OLD, Dead), at(OLD, Left)], tell(&[OLD])),
            (
                "moved twice",
                vec![at(OLD, Suspect), at(OLDER, Dead)],
                tell(&[OLD, OLDER]),
            ),
            (
                "one knows it",
                vec![at(POD, Alive), at(OLD, Dead)],
                tell(&[OLD]),
            ),
            ("alive", vec![at(OLD, Alive)], Wait),
            ("one hears it", vec![at(OLD, Dead), at(OLD, Alive)], Wait),
            ("another node", vec![entry("other", OLD, Dead)], Refuse),
            (
                "two nodes",
                vec![at(OLD, Dead), entry("other", OLDER, Alive)],
                Refuse,
            ),
            ("another has left", vec![entry("other", OLD, Left)], Done),
            ("no node ID", vec![without_tags], Refuse),
        ] {
            assert_eq!(decide(&this, entries.iter()), expected, "{case}");
        }
    }
}
