//! Asks the [questions](Question) about one run of the agent, and keeps its [`History`]. The
//! monitor, the probes and `convene check` all ask here.

use super::history::{History, ProbeResult};
use super::rules;
use super::schedule::{Question, Task, interval};
use crate::server::observe::disk::Disk;
use crate::server::observe::{
    Local, REPLICATION_TIME, answer_of, check_members, is_leaving, unavailable, vote,
};
use crate::server::thread::Thread;
use crate::settings::{Config, Role};
use clap::ValueEnum;
use convene_consul::Error;
use convene_consul::log::Logged;
use convene_report::{Failure, Reason};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

/// The longest random delay of a client's search for servers, in milliseconds.
const MAX_SPREAD_MS: u64 = 20_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Probe {
    /// The server is a healthy voter.
    Ready,
    /// The agent does not need a restart.
    Live,
    /// The agent knows a leader, and at least one server is alive.
    Joined,
    /// As `Ready`, but tolerates an election. That needs a memory, so `convene check` lacks it.
    #[value(skip)]
    Serving,
}

pub struct Observer {
    pub config: Config,
    pub disk: Disk,
    /// When this run began, by the clock that names the agent's snapshots.
    pub started: SystemTime,
    clock: Instant,
    history: Mutex<History>,
}

/// Ends a task in the history, also if the task is cancelled or panics.
struct Running<'a>(&'a Observer, Task);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.history().end(self.1);
    }
}

impl Observer {
    pub fn new(config: &Config, disk: Disk) -> Arc<Self> {
        let mut history = History::default();
        if config.role == Role::Client {
            history.is_client = true;
            history.spread = Duration::from_millis(RandomState::new().hash_one(()) % MAX_SPREAD_MS);
        }
        Arc::new(Self {
            config: config.clone(),
            disk,
            started: SystemTime::now(),
            clock: Instant::now(),
            history: history.into(),
        })
    }

    /// Locks the history, which has the present time and disk.
    pub fn history(&self) -> MutexGuard<'_, History> {
        let mut history = self.history.lock().unwrap_or_else(PoisonError::into_inner);
        (history.now, history.disk) = (self.clock.elapsed(), self.disk.view());
        history
    }

    pub fn local(&self) -> Local {
        let advertise = self.history().advertise;
        Local::new(&self.config, advertise)
    }

    /// Notes that `task` runs, from now until `work` ends.
    pub fn track(&self, task: Task, work: impl Future<Output = ()>) -> impl Future<Output = ()> {
        self.history().begin(task);
        let running = Running(self, task);
        async move {
            work.await;
            drop(running);
        }
    }

    /// Answers a probe from what is known.
    pub fn answer(&self, probe: Probe) -> ProbeResult {
        let history = self.history();
        match probe {
            Probe::Ready => rules::ready(&history),
            Probe::Live => rules::live(&history),
            Probe::Joined => rules::joined(&history),
            Probe::Serving => rules::serving(&history),
        }
    }

    /// Asks those questions of a probe whose answers are missing or old. A probe that would fail
    /// takes no earlier answer, so that an agent is ready as soon as possible.
    pub async fn refresh(self: &Arc<Self>, probe: Probe) {
        use Question::{Cluster, Forwarding, Leader, Live, Members, Vote};
        let questions: &[Question] = match probe {
            Probe::Live => &[Live],
            Probe::Ready if self.config.role == Role::Server => &[Leader, Vote, Forwarding],
            Probe::Serving if self.config.role == Role::Server => {
                &[Leader, Vote, Forwarding, Cluster]
            }
            _ => &[Leader, Members],
        };
        for &question in questions {
            let task = Task::Ask(question);
            let is_urgent = matches!(question, Leader | Vote) && self.answer(probe).is_err();
            let Some(interval) = interval(&self.history(), question) else {
                continue;
            };
            if self
                .history()
                .is_due(task, if is_urgent { Duration::ZERO } else { interval })
            {
                self.track(task, self.ask(question)).await;
            }
        }
    }

    pub async fn ask(self: &Arc<Self>, question: Question) {
        let agent = &self.config.agent_client;
        match question {
            Question::Live => {
                let live = match agent.answers().await {
                    Ok(()) => Ok("live: the agent answers".to_owned()),
                    Err(error @ Error::Timeout { .. }) => {
                        Err(Failure::from_error(Reason::AgentHangs, &error))
                    }
                    Err(error) if error.is_refused() => {
                        Ok("live: the agent is starting or stopping".to_owned())
                    }
                    Err(error) => Ok(format!(
                        "live: a restart would not solve this error: {error}"
                    )),
                };
                self.history().live = Some(live);
            }
            Question::Leader => {
                let result = agent.leader().await;
                let mut answer = answer_of(&result);
                // An API that is silent or refuses serves nobody, whatever the port says.
                if answer.is_unknown()
                    && self.config.role == Role::Server
                    && let Some(report) = self.local().report().await
                {
                    answer = report.leader.into();
                }
                let mut history = self.history();
                history.api_answer = answer_of(&result);
                history.note_answer(answer, result.as_ref().err().map(unavailable));
            }
            Question::Members => {
                let failure = check_members(agent).await.err();
                self.history().no_server_alive = failure;
            }
            Question::Vote => {
                let Some(leader) = self.history().answer.leader() else {
                    return;
                };
                let this = Arc::clone(self);
                let vote = Thread::default()
                    .run(async move || vote::check(&this.config, leader).await)
                    .await;
                self.history().note_vote(vote);
            }
            Question::Forwarding => {
                let error = match agent.reach_leader().await {
                    Ok(()) => None,
                    Err(Error::Status {
                        status: 500,
                        message,
                        ..
                    }) => Some(message),
                    Err(_) => return,
                };
                let misses_leader = error
                    .as_ref()
                    .is_some_and(|it| Logged::LeaderNotTracked.is_in(it))
                    && self.is_leader_alive().await
                    && !is_leaving(agent).await;
                let failure = error.map(|error| {
                    Failure::new(
                        Reason::AgentUnavailable,
                        format!("requests do not reach the leader: {error}"),
                    )
                });
                self.history().note_forwarding(failure, misses_leader);
            }
            Question::Cluster => {
                let peers = self.history().peers.clone();
                let view = self.local().cluster(&peers, REPLICATION_TIME).await;
                self.history().note_cluster(view);
            }
        }
    }

    /// Whether the agent's gossip lists the leader as alive. If gossip does not get through, a new
    /// agent would miss the leader too, and would not even answer stale reads.
    async fn is_leader_alive(&self) -> bool {
        let leader = self.history().answer.leader().map(|it| it.ip());
        let servers = self.config.agent_client.servers().await;
        servers
            .into_iter()
            .flatten()
            .any(|it| it.is_alive() && it.ip() == leader)
    }
}
