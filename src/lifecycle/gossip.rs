//! Reads and updates other agents' member lists through the gossip protocol. This needs the agent's
//! gossip key, but no ACL token.

use crate::lifecycle::context::Context;
use crate::lifecycle::observe::port::any_accepts;
use convene_consul::gossip::{self, Encryption, GossipMember, GossipState, KEYRING};
use convene_report::Reason;
use convene_rules::gossip::suspects;
use futures_util::future::join_all;
use k8s_openapi::ByteString;
use serde_json::json;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tracing::{info, warn};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(250);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1500);

/// Returns the member list of the agent at this gossip address, in the format of Consul's HTTP API.
/// `None` on any error.
pub async fn members(context: &Context, agent: SocketAddr) -> Option<Vec<convene_consul::Member>> {
    let members = exchange(agent, &encryption(context)?, &[]).await.ok()?;
    Some(
        members
            .iter()
            .filter_map(GossipMember::to_api_member)
            .collect(),
    )
}

/// Like [`exchange_state`], but returns only memberlist's members.
pub async fn exchange(
    agent: SocketAddr,
    encryption: &Encryption,
    updates: &[GossipMember],
) -> Result<Vec<GossipMember>, gossip::Error> {
    Ok(exchange_state(agent, encryption, updates).await?.members)
}

/// Calls [`gossip::exchange`] with connect and response timeouts.
pub async fn exchange_state(
    agent: SocketAddr,
    encryption: &Encryption,
    updates: &[GossipMember],
) -> Result<GossipState, gossip::Error> {
    let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(agent))
        .await
        .map_err(io::Error::from)??;
    timeout(
        RESPONSE_TIMEOUT,
        gossip::exchange(stream, encryption, updates),
    )
    .await
    .map_err(io::Error::from)?
}

/// Returns the gossip encryption settings of this server's agent. `None` if the keys are
/// unreadable.
pub fn encryption(context: &Context) -> Option<Encryption> {
    let agent_config = context.config.agent();
    let keyring = match agent_config.boolean("disable_keyring_file") {
        Some(true) => None,
        _ => context.data.read(KEYRING).ok()?,
    };
    let keys: Vec<ByteString> = match keyring {
        Some(keyring) => serde_json::from_str(&keyring).ok()?,
        None => serde_json::from_value(json!(agent_config.text("encrypt").as_slice())).ok()?,
    };
    Some(Encryption {
        keys: keys.into_iter().map(|key| key.0).collect(),
        sends_plain: agent_config.boolean("encrypt_verify_outgoing") == Some(false),
        accepts_plain: agent_config.boolean("encrypt_verify_incoming") == Some(false),
    })
}

/// Warns if the keyring on the volume, which takes precedence, lacks the configured key. A failed
/// join would not show this with ACLs, since an agent outside the cluster denies every token.
pub fn warn_if_keyring_lacks_configured_key(context: &Context) {
    if let Some(configured) = context.config.agent().text("encrypt")
        && let Ok(ByteString(key)) = serde_json::from_value(json!(configured))
        && encryption(context).is_some_and(|encryption| !encryption.keys.contains(&key))
    {
        warn!(
            reason = %Reason::GossipKeyDiffers,
            "{KEYRING} lacks the configured gossip key, so Consul ignores that key. If this \
             server was not running while the key was rotated, move its keyring aside: see \
             docs/recovery.md#a-server-missed-a-gossip-key-rotation"
        );
    }
}

/// Ends the gossip suspicion of the member `name`, whose Raft peer is about to be removed, by
/// [these rules](convene_rules::gossip). Announces to the `agents` that suspect it that it has
/// left. If that fails, the suspicion times out as usual.
pub async fn announce_left(
    context: &Context,
    agents: Vec<SocketAddr>,
    name: &str,
    node_id: Option<&str>,
) {
    let Some(encryption) = encryption(context) else {
        return;
    };
    let queries = agents.into_iter().map(async |agent| {
        let members = exchange(agent, &encryption, &[]).await.ok()?;
        Some((
            agent,
            members.into_iter().find(|member| member.name == name)?,
        ))
    });
    let suspects = suspects(
        join_all(queries).await.into_iter().flatten().collect(),
        node_id,
    );
    let addresses = suspects
        .values()
        .filter_map(GossipMember::address)
        .collect();
    if any_accepts(&addresses).await {
        return;
    }
    let announcements = suspects
        .into_iter()
        .map(async |(agent, member)| exchange(agent, &encryption, &member.leave_updates()).await);
    if join_all(announcements).await.iter().any(Result::is_ok) {
        info!(
            reason = %Reason::SuspicionEnded, server = name,
            "announced to the peers that an unreachable agent has left"
        );
    }
}
