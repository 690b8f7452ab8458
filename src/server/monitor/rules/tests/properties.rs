//! Seeded searches. Each server of a small world runs the monitor's rules and schedule, in steps of
//! a second. A weaker rule is one that reads an answer wrongly, and the search must notice that.

use super::*;
use crate::server::monitor::failover::tests::servers as pods;
use fastrand::Rng;

const SECONDS: u64 = 90;
const FAULT_BEGINS: u64 = 15;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    Hangs,
    Slow,
    /// The disk is slow only under a leader's load.
    SlowAsLeader,
    /// The volume is full for ten seconds, and the log stays sealed.
    WasFull,
    Frozen,
    Dead,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Rules {
    Convene,
    UnknownMeansNoVote,
    UnknownMeansSilent,
    EachDiskIsFast,
    ForgetsTransfers,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Effect {
    Restarted,
    Transferred,
    Marked,
    Unready,
}

struct World {
    rules: Rules,
    faults: Vec<Option<Fault>>,
    leader: u8,
    second: u64,
    /// The facts that are unknown at the moment, as bits: see the constants.
    blind: u32,
    effects: Vec<(u8, Effect)>,
}

const API: u8 = 0;
const OWN_PORT: u8 = 1;
const VOTE: u8 = 2;
const VOLUME: u8 = 3;
/// Each of these has one bit for each server.
const PORTS: u8 = 4;
const DISKS: u8 = 9;
const PODS: u8 = 14;

impl World {
    fn size(&self) -> u8 {
        self.faults.len() as u8
    }

    fn sees(&self, fact: u8) -> bool {
        self.blind & (1 << fact) == 0
    }

    fn fault(&self, server: u8) -> Option<Fault> {
        let fault = self.faults.get(usize::from(server)).copied().flatten();
        match fault.filter(|_| self.second >= FAULT_BEGINS) {
            Some(Fault::SlowAsLeader) => (server == self.leader).then_some(Fault::Slow),
            fault => fault,
        }
    }

    fn answers(&self, server: u8) -> bool {
        !matches!(self.fault(server), Some(Fault::Frozen | Fault::Dead))
    }

    fn log_end(&self, server: u8) -> Option<LogEnd> {
        let stores = |server| matches!(self.fault(server), None | Some(Fault::Slow));
        let index = if stores(server) && stores(self.leader) {
            self.second
        } else {
            FAULT_BEGINS
        };
        Some((1, 1 + index))
    }

    fn disk(&self, server: u8) -> DiskView {
        match self.fault(server) {
            Some(Fault::Hangs) => disk(self.second - FAULT_BEGINS, TIMEOUT),
            Some(Fault::Slow) => DiskView {
                busy: seconds(7),
                ..disk(1, TIMEOUT)
            },
            _ => disk(0, TIMEOUT),
        }
    }

    fn answer(&self, own: u8) -> Answer {
        if !self.answers(own) {
            Answer::Silent
        } else if self.sees(API) || self.sees(OWN_PORT) {
            Answer::Leader(at(self.leader))
        } else {
            Answer::Unknown
        }
    }

    fn view(&self, own: u8) -> ClusterView {
        let mut view = healthy(self.size(), own, self.leader);
        view.log_end = self
            .log_end(own)
            .filter(|_| self.sees(OWN_PORT) && self.answers(own));
        view.answer = self.answer(own);
        view.peers.take_if(|_| view.answer.leader().is_none());
        for other in 0..self.size() {
            view.others
                .entry(at(other))
                .and_modify(|it| it.log_end = self.log_end(other));
            if !self.answers(other) || !self.sees(PORTS + other) {
                view.others.remove(&at(other));
            }
        }
        view
    }

    fn perform(&mut self, own: u8, task: Task, history: &mut History) {
        let all = 0..self.size();
        match task {
            Task::Ask(Question::Leader) => history.note_answer(self.answer(own), None),
            Task::Ask(Question::Vote) => history.note_vote(match self.rules {
                _ if self.sees(API) && self.sees(VOTE) => Ok(String::new()),
                Rules::UnknownMeansNoVote => Err(NotProved::No(failure())),
                _ => Err(NotProved::Unknown(failure())),
            }),
            Task::Ask(Question::Cluster) => history.note_cluster(self.view(own)),
            Task::ReadVolume if self.sees(VOLUME) => {
                history.note_space(self.fault(own) == Some(Fault::WasFull) && self.second < 25);
                history.note_snapshots(Vec::new());
            }
            Task::AskDisks => {
                history.witnesses = all
                    .filter(|it| self.answers(*it) && self.sees(DISKS + it))
                    .filter(|it| self.fault(*it) != Some(Fault::Hangs))
                    .map(|it| match self.rules {
                        Rules::EachDiskIsFast => witness(it, Some(self.leader)),
                        _ => Witness {
                            busy: Some(self.disk(it).busy),
                            ..witness(it, Some(self.leader))
                        },
                    })
                    .collect();
            }
            Task::ConnectToPods => {
                let answers: Vec<_> = all
                    .filter(|it| self.sees(PODS + it) || self.rules == Rules::UnknownMeansSilent)
                    .map(|it| {
                        (
                            at(it).ip(),
                            self.sees(PODS + it) && self.fault(it) != Some(Fault::Dead),
                        )
                    })
                    .collect();
                history.failover.count(&answers);
            }
            Task::MarkSilentServer => {
                let ip = history.failover.to_mark().map(|(_, ip)| ip);
                for marked in all.filter(|it| Some(at(*it).ip()) == ip) {
                    history.failover.set_marked(at(marked).ip());
                    self.effects.push((marked, Effect::Marked));
                }
            }
            Task::TransferFromSlowDisk | Task::GiveUpLeadership if own == self.leader => {
                self.effects.push((own, Effect::Transferred));
                // A leader whose disk hangs cannot even resign.
                if self.fault(own) != Some(Fault::Hangs) {
                    self.replace_leader();
                }
                if self.rules == Rules::ForgetsTransfers {
                    history.schedule.hasten(task);
                }
            }
            _ => {}
        }
    }

    fn replace_leader(&mut self) {
        self.leader = (self.leader + 1) % self.size();
    }

    /// Plays one second of a server. Returns whether its agent still runs.
    fn step(&mut self, own: u8, history: &mut History) -> bool {
        (history.now, history.disk) = (seconds(self.second), self.disk(own));
        let (verdict, served) = (decide(history), history.serves);
        for task in verdict.tasks {
            history.begin(task);
            self.perform(own, task, history);
            history.end(task);
        }
        if served && !history.serves && history.answer != Answer::Unknown {
            self.effects.push((own, Effect::Unready));
        }
        self.effects
            .extend(verdict.restart.map(|_| (own, Effect::Restarted)));
        if own == self.leader && (verdict.restart.is_some() || !self.answers(own)) {
            self.replace_leader();
        }
        verdict.restart.is_none() && self.fault(own) != Some(Fault::Dead)
    }
}

/// Plays seeds with three and five servers. `fault` gives each server its fault.
fn search(rules: Rules, fault: impl Fn(u8) -> Option<Fault>) -> impl Iterator<Item = World> {
    (0..10).map(move |seed| {
        let (mut random, size) = (Rng::with_seed(seed), 3 + 2 * (seed % 2) as u8);
        let mut world = World {
            rules,
            faults: (0..size).map(&fault).collect(),
            leader: random.u8(..2),
            second: 0,
            blind: 0,
            effects: Vec::new(),
        };
        let mut agents: Vec<_> = (0..size).map(|own| (own, History::default())).collect();
        for (_, history) in &mut agents {
            history.failover = pods(&"R".repeat(size.into()));
        }
        for second in 0..SECONDS {
            world.second = second;
            if second > 2 && random.u8(..25) == 0 {
                // A half, a quarter or an eighth of the facts.
                world.blind = (0..random.u8(1..4)).fold(u32::MAX, |bits, _| bits & random.u32(..));
            }
            agents.retain_mut(|(own, history)| world.step(*own, history));
        }
        world
    })
}

fn effects(rules: Rules, fault: impl Fn(u8) -> Option<Fault>) -> Vec<(u8, Effect)> {
    search(rules, fault)
        .flat_map(|world| world.effects)
        .collect()
}

#[test]
fn whatever_becomes_unknown_a_healthy_cluster_is_left_alone() {
    assert_eq!(effects(Rules::Convene, |_| None), []);
    for weaker in [Rules::UnknownMeansNoVote, Rules::UnknownMeansSilent] {
        assert_ne!(effects(weaker, |_| None), [], "{weaker:?}");
    }
}

#[test]
fn the_fault_of_one_server_hits_only_that_server() {
    for (fault, help) in [
        (Fault::Hangs, Effect::Restarted),
        (Fault::Slow, Effect::Transferred),
        (Fault::WasFull, Effect::Restarted),
        (Fault::Frozen, Effect::Unready),
        (Fault::Dead, Effect::Marked),
    ] {
        let found = effects(Rules::Convene, |server| (server == 0).then_some(fault));
        assert!(
            found.iter().all(|(server, _)| *server == 0),
            "{fault:?}: {found:?}"
        );
        assert!(found.contains(&(0, help)), "{fault:?}: {found:?}");
    }
    let weaker = effects(Rules::UnknownMeansSilent, |server| {
        (server == 0).then_some(Fault::Dead)
    });
    assert!(weaker.iter().any(|(server, _)| *server != 0));
}

#[test]
fn if_all_disks_are_slow_leadership_does_not_go_round() {
    assert_eq!(effects(Rules::Convene, |_| Some(Fault::Slow)), []);
    assert_eq!(effects(Rules::Convene, |_| Some(Fault::Hangs)), []);
    assert_ne!(effects(Rules::EachDiskIsFast, |_| Some(Fault::Slow)), []);
    // If the load follows the leader, each server tries once.
    let repeats = |rules| {
        search(rules, |_| Some(Fault::SlowAsLeader))
            .any(|world| world.effects.len() > world.faults.len())
    };
    assert!(!repeats(Rules::Convene) && repeats(Rules::ForgetsTransfers));
}
