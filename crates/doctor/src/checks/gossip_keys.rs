//! Detects the differences between gossip keys that no Consul command can repair: a key that only
//! some servers have, and a rotation that a server has missed.

use convene_cluster::model::{Server, View, names};
use convene_consul::quorum::is_majority;

/// Returns the servers whose configured key is the leader's primary key, but whose keyring lacks
/// it. Without that keyring, they would start with the right key.
///
/// A server is not included if the leader or either keyring is unknown, if the leader has not
/// switched to the configured key yet, or if the server can already decrypt with that key.
pub fn servers_that_missed_key_rotation(view: &View) -> Vec<&Server> {
    let Some(primary_key) = view
        .leader()
        .and_then(|leader| leader.disk.get()?.keyring.first())
    else {
        return Vec::new();
    };
    view.servers_where(|server| {
        server.settings.gossip_key == Some(*primary_key)
            && server
                .disk
                .get()
                .is_some_and(|disk| !disk.keyring.is_empty() && !disk.keyring.contains(primary_key))
    })
}

/// The responding servers, split into those with a gossip key and those without one.
pub struct KeySplit<'a> {
    view: &'a View,
    with_key: Vec<&'a Server>,
    without_key: Vec<&'a Server>,
}

impl<'a> KeySplit<'a> {
    /// Returns `None` unless there are servers of both kinds.
    pub fn of(view: &'a View) -> Option<Self> {
        let servers_where = |has_key| {
            let servers = view.agents().map(|(server, _)| server);
            Vec::from_iter(servers.filter(|server| server.has_gossip_key() == Some(has_key)))
        };
        let (with_key, without_key) = (servers_where(true), servers_where(false));
        (!with_key.is_empty() && !without_key.is_empty()).then_some(Self {
            view,
            with_key,
            without_key,
        })
    }

    /// Returns the servers whose key is left over from a reverted change: no server has a key
    /// configured, and the servers without one have a quorum on their own.
    pub fn servers_with_leftover_key(&self) -> &[&'a Server] {
        let is_key_configured = self
            .view
            .all_servers()
            .any(|server| server.settings.gossip_key.is_some());
        let keyless_voters = self
            .without_key
            .iter()
            .filter(|server| self.view.votes(server));
        let has_quorum_without_key = self.view.accepts_writes()
            && is_majority(keyless_voters.count(), self.view.voters().len());
        if is_key_configured || !has_quorum_without_key {
            return &[];
        }
        &self.with_key
    }

    /// Describes which servers have a key and which do not.
    pub fn text(&self) -> String {
        format!(
            "there is a gossip key on {}, but none on {}",
            names(self.with_key.iter().copied()),
            names(self.without_key.iter().copied())
        )
    }

    /// Returns the manual fix. It is not automated, because the wrong choice would lock out the
    /// clients.
    pub fn advice(&self) -> &'static str {
        "either set encrypt to the key on all servers, or remove that setting and the \
         serf/*.keyring files from all of them: docs/recovery.md#a-gossip-key-on-some-servers"
    }
}
