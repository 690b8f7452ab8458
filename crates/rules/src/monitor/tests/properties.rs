//! Seeded property tests. Each server in a small simulated cluster runs the monitor's rules in
//! steps of one second. To show that the tests can fail, each is also run with a mutation that
//! misinterprets some response.

use super::*;
use crate::monitor::failover::tests::failover_with_pods;
use fastrand::Rng;

const SIMULATED_SECONDS: u64 = 90;
/// The second in which all faults begin.
const FAULT_START: u64 = 15;

#[derive(Debug, Clone, Copy, PartialEq)]
enum GeneratedFault {
    HungDisk,
    SlowDisk,
    /// The disk is slow only under a leader's load.
    SlowDiskAsLeader,
    /// The volume is full for ten seconds, and the log stays sealed.
    WasFull,
    /// The agent does not respond, but its Pod is reachable.
    Frozen,
    /// The node is down, so the Pod is unreachable too.
    Dead,
}

/// A deliberate bug, which a property must detect.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Mutation {
    None,
    /// An inconclusive voter check counts as failed.
    UnknownMeansNoVote,
    /// A Pod whose reachability is unknown counts as unreachable.
    UnknownMeansUnreachable,
    AllDisksReportFast,
    /// A server ignores the minimum interval between its leadership transfers.
    ForgetsTransfers,
}

/// Something that the rules did to a server.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Effect {
    Restarted,
    TransferredLeadership,
    /// The leader marked the server's Pod as not ready.
    MarkedNotReady,
    StoppedServing,
}

struct SimulatedCluster {
    mutation: Mutation,
    faults: Vec<Option<GeneratedFault>>,
    leader: u8,
    second: u64,
    /// A bit set of the facts that are currently unobservable. The constants below are the bit
    /// positions.
    unobservable: u32,
    effects: Vec<(u8, Effect)>,
}

const HTTP_API: u8 = 0;
const OWN_RPC_PORT: u8 = 1;
const VOTER_CHECK: u8 = 2;
const VOLUME: u8 = 3;
// The next three facts have one bit per server: add the server's number to get its position.
const PEER_RPC_PORTS: u8 = 4;
const PEER_DISKS: u8 = 9;
const PODS: u8 = 14;

impl SimulatedCluster {
    fn size(&self) -> u8 {
        self.faults.len() as u8
    }

    fn can_observe(&self, fact: u8) -> bool {
        self.unobservable & (1 << fact) == 0
    }

    fn fault(&self, server: u8) -> Option<GeneratedFault> {
        if self.second < FAULT_START {
            return None;
        }
        match self.faults.get(usize::from(server)).copied().flatten() {
            Some(GeneratedFault::SlowDiskAsLeader) => {
                (server == self.leader).then_some(GeneratedFault::SlowDisk)
            }
            fault => fault,
        }
    }

    fn responds(&self, server: u8) -> bool {
        !matches!(
            self.fault(server),
            Some(GeneratedFault::Frozen | GeneratedFault::Dead)
        )
    }

    fn last_log(&self, server: u8) -> Option<LogPosition> {
        let can_persist =
            |server| matches!(self.fault(server), None | Some(GeneratedFault::SlowDisk));
        let index = if can_persist(server) && can_persist(self.leader) {
            self.second
        } else {
            FAULT_START
        };
        Some((1, 1 + index))
    }

    fn disk(&self, server: u8) -> DiskView {
        match self.fault(server) {
            Some(GeneratedFault::HungDisk) => disk_view(self.second - FAULT_START, DISK_TIMEOUT),
            Some(GeneratedFault::SlowDisk) => DiskView {
                recent_fsync_wait: seconds(7),
                ..disk_view(1, DISK_TIMEOUT)
            },
            _ => disk_view(0, DISK_TIMEOUT),
        }
    }

    fn leader_status(&self, server: u8) -> LeaderStatus {
        if !self.responds(server) {
            LeaderStatus::TimedOut
        } else if self.can_observe(HTTP_API) || self.can_observe(OWN_RPC_PORT) {
            LeaderStatus::Leader(at(self.leader))
        } else {
            LeaderStatus::Unknown
        }
    }

    fn view(&self, server: u8) -> ClusterView {
        let mut view = healthy(self.size(), server, self.leader);
        view.last_log = if self.can_observe(OWN_RPC_PORT) && self.responds(server) {
            self.last_log(server)
        } else {
            None
        };
        view.leader_status = self.leader_status(server);
        view.peers
            .take_if(|_| view.leader_status.leader().is_none());
        for other in 0..self.size() {
            view.others
                .entry(at(other))
                .and_modify(|status| status.last_log = self.last_log(other));
            if !self.responds(other) || !self.can_observe(PEER_RPC_PORTS + other) {
                view.others.remove(&at(other));
            }
        }
        view
    }

    fn perform(&mut self, server: u8, task: Task, state: &mut MonitorState) {
        let all_servers = 0..self.size();
        match task {
            Task::Query(Query::Leader) => state.record_leader(self.leader_status(server), None),
            Task::Query(Query::Voter) => state.record_voter_check(match self.mutation {
                _ if self.can_observe(HTTP_API) && self.can_observe(VOTER_CHECK) => {
                    Ok(String::new())
                }
                Mutation::UnknownMeansNoVote => Err(VoterCheckError::Failed(failure())),
                _ => Err(VoterCheckError::Inconclusive(failure())),
            }),
            Task::Query(Query::Cluster) => state.record_cluster(self.view(server)),
            Task::ReadVolume if self.can_observe(VOLUME) => {
                state.record_space(
                    self.fault(server) == Some(GeneratedFault::WasFull)
                        && self.second < FAULT_START + 10,
                );
                state.record_snapshots(Vec::new());
            }
            Task::QueryPeerDisks => {
                state.disk.record_peers(
                    all_servers
                        .filter(|peer| self.responds(*peer) && self.can_observe(PEER_DISKS + peer))
                        .filter(|peer| self.fault(*peer) != Some(GeneratedFault::HungDisk))
                        .map(|peer| match self.mutation {
                            Mutation::AllDisksReportFast => peer_disk(peer, Some(self.leader)),
                            _ => PeerDiskStatus {
                                recent_fsync_wait: self.disk(peer).recent_fsync_wait,
                                ..peer_disk(peer, Some(self.leader))
                            },
                        })
                        .collect(),
                );
            }
            Task::ConnectToPods => {
                let results: Vec<_> = all_servers
                    .filter(|peer| {
                        self.can_observe(PODS + peer)
                            || self.mutation == Mutation::UnknownMeansUnreachable
                    })
                    .map(|peer| {
                        (
                            at(peer).ip(),
                            self.can_observe(PODS + peer)
                                && self.fault(peer) != Some(GeneratedFault::Dead),
                        )
                    })
                    .collect();
                state.failover.record_round(&results);
            }
            Task::MarkUnreachablePod => {
                let ip = state.failover.pod_to_mark().map(|(_, ip)| ip);
                for marked_server in all_servers.filter(|peer| Some(at(*peer).ip()) == ip) {
                    state.failover.record_marked(at(marked_server).ip());
                    self.effects.push((marked_server, Effect::MarkedNotReady));
                }
            }
            Task::ReplaceSlowLeader | Task::ReplaceStuckLeader if server == self.leader => {
                self.effects.push((server, Effect::TransferredLeadership));
                // A leader with a hung disk cannot even step down.
                if self.fault(server) != Some(GeneratedFault::HungDisk) {
                    self.replace_leader();
                }
                if self.mutation == Mutation::ForgetsTransfers {
                    state.expedite(task);
                }
            }
            _ => {}
        }
    }

    fn replace_leader(&mut self) {
        self.leader = (self.leader + 1) % self.size();
    }

    /// Simulates one second of a server. Returns whether its agent is still running.
    fn step(&mut self, server: u8, state: &mut MonitorState) -> bool {
        state.advance_to(seconds(self.second));
        state.disk.record_view(self.disk(server));
        let (decision, was_serving) = (decide(state), state.is_serving());
        for task in decision.tasks {
            state.start_task(task);
            self.perform(server, task, state);
            state.finish_task(task);
        }
        if was_serving
            && !state.is_serving()
            && state.agent.leader_status() != LeaderStatus::Unknown
        {
            self.effects.push((server, Effect::StoppedServing));
        }
        self.effects
            .extend(decision.restart.map(|_| (server, Effect::Restarted)));
        if server == self.leader && (decision.restart.is_some() || !self.responds(server)) {
            self.replace_leader();
        }
        decision.restart.is_none() && self.fault(server) != Some(GeneratedFault::Dead)
    }
}

/// Simulates several seeds, with three and five servers. `fault_of` assigns each server its fault.
fn simulate(
    mutation: Mutation,
    fault_of: impl Fn(u8) -> Option<GeneratedFault>,
) -> impl Iterator<Item = SimulatedCluster> {
    (0..10).map(move |seed| {
        let (mut random, size) = (Rng::with_seed(seed), 3 + 2 * (seed % 2) as u8);
        let mut cluster = SimulatedCluster {
            mutation,
            faults: (0..size).map(&fault_of).collect(),
            leader: random.u8(..2),
            second: 0,
            unobservable: 0,
            effects: Vec::new(),
        };
        let mut agents: Vec<_> = (0..size)
            .map(|server| (server, MonitorState::default()))
            .collect();
        for (_, state) in &mut agents {
            // All Pods start out ready (`R`).
            state.failover = failover_with_pods(&"R".repeat(size.into()));
        }
        for second in 0..SIMULATED_SECONDS {
            cluster.second = second;
            if second > 2 && random.u8(..25) == 0 {
                // Hide a random half, quarter or eighth of the facts: each AND halves the set bits.
                cluster.unobservable =
                    (0..random.u8(1..4)).fold(u32::MAX, |bits, _| bits & random.u32(..));
            }
            agents.retain_mut(|(server, state)| cluster.step(*server, state));
        }
        cluster
    })
}

/// Runs all simulations, and returns each effect along with the server that it affected.
fn effects(
    mutation: Mutation,
    fault_of: impl Fn(u8) -> Option<GeneratedFault>,
) -> Vec<(u8, Effect)> {
    simulate(mutation, fault_of)
        .flat_map(|cluster| cluster.effects)
        .collect()
}

#[test]
fn healthy_cluster_is_left_alone_whatever_becomes_unobservable() {
    assert_eq!(effects(Mutation::None, |_| None), []);
    for mutation in [
        Mutation::UnknownMeansNoVote,
        Mutation::UnknownMeansUnreachable,
    ] {
        assert_ne!(effects(mutation, |_| None), [], "{mutation:?}");
    }
}

#[test]
fn fault_of_one_server_affects_only_that_server() {
    for (fault, expected_effect) in [
        (GeneratedFault::HungDisk, Effect::Restarted),
        (GeneratedFault::SlowDisk, Effect::TransferredLeadership),
        (GeneratedFault::WasFull, Effect::Restarted),
        (GeneratedFault::Frozen, Effect::StoppedServing),
        (GeneratedFault::Dead, Effect::MarkedNotReady),
    ] {
        let observed_effects = effects(Mutation::None, |server| (server == 0).then_some(fault));
        assert!(
            observed_effects.iter().all(|(server, _)| *server == 0),
            "{fault:?}: {observed_effects:?}"
        );
        assert!(
            observed_effects.contains(&(0, expected_effect)),
            "{fault:?}: {observed_effects:?}"
        );
    }
    let effects_with_mutation = effects(Mutation::UnknownMeansUnreachable, |server| {
        (server == 0).then_some(GeneratedFault::Dead)
    });
    assert!(effects_with_mutation.iter().any(|(server, _)| *server != 0));
}

#[test]
fn leadership_does_not_rotate_if_all_disks_are_slow() {
    assert_eq!(
        effects(Mutation::None, |_| Some(GeneratedFault::SlowDisk)),
        []
    );
    assert_eq!(
        effects(Mutation::None, |_| Some(GeneratedFault::HungDisk)),
        []
    );
    assert_ne!(
        effects(Mutation::AllDisksReportFast, |_| Some(
            GeneratedFault::SlowDisk
        )),
        []
    );
    // If the slowness follows the leader, each server transfers at most once.
    let transfers_repeatedly = |mutation| {
        simulate(mutation, |_| Some(GeneratedFault::SlowDiskAsLeader))
            .any(|cluster| cluster.effects.len() > cluster.faults.len())
    };
    assert!(
        !transfers_repeatedly(Mutation::None) && transfers_repeatedly(Mutation::ForgetsTransfers)
    );
}
