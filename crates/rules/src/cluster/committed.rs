//! Determines whether an agent's Raft configuration is committed. Until it is, a new leader can
//! roll it back, so a server that is missing from it may still be a voter.
//!
//! Consul does not report the configuration's log index: hashicorp/raft fills that statistic from
//! `GetConfiguration`, which leaves it at 0. The last log index is an upper bound for it.

use convene_consul::{AgentSelf, RaftPeer};

/// The Raft statistics in one response of `/v1/agent/self`.
#[derive(Debug, Clone)]
pub struct RaftSample {
    pub term: u64,
    pub last_log_term: u64,
    pub last_log_index: u64,
    pub commit_index: u64,
    /// The latest configuration, which may be uncommitted.
    pub peers: Vec<RaftPeer>,
}

impl RaftSample {
    /// `None` if a statistic is missing, as on a client, or if the log is empty.
    pub fn of(agent: &AgentSelf) -> Option<Self> {
        let (last_log_term, last_log_index) = agent.last_log_position()?;
        Some(Self {
            term: agent.numeric_raft_stat("term")?,
            last_log_term,
            last_log_index,
            commit_index: agent.numeric_raft_stat("commit_index")?,
            peers: agent.raft_peers(),
        })
    }

    /// Whether the log only grows until the term changes. A follower adopts a new term before the
    /// new leader truncates its log, so the log must also end with an entry of that term.
    fn is_settled_in(&self, term: u64) -> bool {
        self.term == term && self.last_log_term == term
    }
}

/// Returns the latest configuration if one agent's `samples`, oldest first, prove that it is
/// committed.
///
/// Only the latest run of samples with the same term and configuration counts. Raft reads the log
/// index before the configuration, so it takes the run's second sample to bound the configuration's
/// index. That bound is fixed, which lets the commit index reach it on a busy cluster too.
///
/// The bound has one exception: a leader whose log write fails still adopts that entry's
/// configuration, so a voter can be recorded as removed, and its valid data is then archived.
pub fn committed_peers(samples: &[RaftSample]) -> Option<&[RaftPeer]> {
    let latest = samples.last()?;
    let run = samples
        .rsplit(|sample| !sample.is_settled_in(latest.term) || sample.peers != latest.peers)
        .next()?;
    (latest.commit_index >= run.get(1)?.last_log_index).then_some(&latest.peers)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The term, the last log position, the commit index and the number of peers.
    type Row = (u64, (u64, u64), u64, u8);

    fn sample(&(term, (last_log_term, last_log_index), commit_index, size): &Row) -> RaftSample {
        let peer = |number: u8| RaftPeer {
            id: number.to_string(),
            address: ([10, 0, 0, number], 8300).into(),
            voter: true,
        };
        RaftSample {
            term,
            last_log_term,
            last_log_index,
            commit_index,
            peers: (0..size).map(peer).collect(),
        }
    }

    #[test]
    fn earlier_configuration_does_not_bound_the_log_index() {
        let removes_a_peer = [(2, (2, 9), 9, 3), (2, (2, 9), 9, 3), (2, (2, 10), 9, 2)];
        assert_eq!(
            committed_peers(&removes_a_peer.each_ref().map(sample)),
            None
        );
    }

    #[test]
    fn configuration_is_committed_once_the_commit_index_reaches_a_later_log_index() {
        let idle = (2, (2, 10), 10, 2);
        let pending = (2, (2, 10), 9, 2);
        let cases: [(&str, &[Row], Option<usize>); 10] = [
            ("idle", &[idle, idle], Some(2)),
            (
                "busy",
                &[pending, (2, (2, 20), 15, 2), (2, (2, 30), 25, 2)],
                Some(2),
            ),
            ("no response", &[], None),
            ("one response", &[idle], None),
            ("uncommitted", &[pending; 3], None),
            (
                "appended in the middle of the first response",
                &[(2, (2, 9), 9, 2), pending],
                None,
            ),
            (
                "rolled back",
                &[pending, pending, (3, (3, 10), 10, 3)],
                None,
            ),
            (
                "rolled back, and appended again by the next leader",
                &[pending, pending, (3, (3, 12), 11, 2)],
                None,
            ),
            (
                "the same on a follower that already had the next term",
                &[(3, (2, 10), 9, 2), (3, (2, 10), 9, 2), (3, (3, 12), 11, 2)],
                None,
            ),
            (
                "committed by the next leader",
                &[pending, (3, (3, 11), 11, 2), (3, (3, 11), 11, 2)],
                Some(2),
            ),
        ];
        for (case, rows, expected) in cases {
            let samples: Vec<_> = rows.iter().map(sample).collect();
            assert_eq!(
                committed_peers(&samples).map(<[_]>::len),
                expected,
                "{case}"
            );
        }
    }
}
