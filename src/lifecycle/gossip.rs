//! Reads and updates other agents' member lists through the gossip protocol. This needs the agent's
//! gossip key, but no ACL token.

pub mod suspect;

use crate::lifecycle::context::Context;
use convene_consul::gossip::{self, Encryption, GossipMember, KEYRING};
use k8s_openapi::ByteString;
use serde_json::json;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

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

/// Calls [`gossip::exchange`] with connect and response timeouts.
pub async fn exchange(
    agent: SocketAddr,
    encryption: &Encryption,
    updates: &[GossipMember],
) -> Result<Vec<GossipMember>, gossip::Error> {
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
