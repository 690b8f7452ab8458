//! Tracks when this server's predecessor was last listed, for [the
//! cooldown](convene_rules::start::cooldown).

use crate::lifecycle::context::Context;
use crate::volume::{PREDECESSOR, unix_time_ms};
use convene_report::{Failure, Reason, error_chain};
use convene_rules::start::cooldown::{
    CooldownFacts, Sighting, blocker, listed_address, listed_index,
};
use convene_rules::start::{Decision, StartFacts, StartPlan};
use serde_json::json;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use tokio::time::Instant;
use tracing::warn;

/// The cooldown of one start.
pub(super) struct Cooldown<'a> {
    context: &'a Context,
    /// The addresses at which the leader's calls would reach the new agent.
    own_ips: BTreeSet<IpAddr>,
    sighting: Option<Sighting>,
    /// When the cooldown first blocked this start.
    blocked_since: Option<Instant>,
}

impl<'a> Cooldown<'a> {
    /// Continues the cooldown of an earlier start, unless its file is missing or unreadable.
    pub(super) fn resume(context: &'a Context, own_ips: BTreeSet<IpAddr>) -> Self {
        let stored = context.data.read(PREDECESSOR).ok().flatten();
        let sighting = stored
            .and_then(|text| serde_json::from_str::<Sighting>(&text).ok())
            .filter(|sighting| sighting.applies(&own_ips, unix_time_ms()));
        Self {
            context,
            own_ips,
            sighting,
            blocked_since: None,
        }
    }

    /// Records a predecessor that the peers list, with its last index. Call this before any
    /// request that can remove it.
    pub(super) fn observe(&mut self, facts: &StartFacts<'_>, decision: &Decision) {
        let Some(address) = listed_address(facts, decision, &self.own_ips) else {
            return;
        };
        let last_index = (self.sighting.and_then(|sighting| sighting.last_index))
            .or_else(|| listed_index(&facts.discovery, address));
        self.record(address, last_index);
    }

    /// Records that the predecessor was listed until now. Its removal can take seconds.
    pub(super) fn record_removal(&mut self) {
        if let Some(sighting) = self.sighting {
            self.record(sighting.address, sighting.last_index);
        }
    }

    fn record(&mut self, address: SocketAddr, last_index: Option<u64>) {
        let sighting = self.sighting.insert(Sighting {
            address,
            unix_ms: unix_time_ms(),
            last_index,
        });
        let text = json!(sighting).to_string();
        if let Err(error) = self.context.data.write(PREDECESSOR, &text)
            && self.context.may_log()
        {
            warn!(reason = %Reason::VolumeNotWritable, "{}", error_chain(&error));
        }
    }

    /// Returns why `start` must wait, if it must.
    pub(super) fn blocker(&mut self, start: StartPlan, facts: &StartFacts<'_>) -> Option<Failure> {
        let cooldown = CooldownFacts {
            sighting: self.sighting?,
            now_unix_ms: unix_time_ms(),
            waited: self.blocked_since.map_or_default(|since| since.elapsed()),
            trailing_logs: self.context.config.agent().number("raft_trailing_logs"),
        };
        let blocker = blocker(start, &facts.discovery, &cooldown)?;
        self.blocked_since.get_or_insert_with(Instant::now);
        Some(blocker)
    }
}
