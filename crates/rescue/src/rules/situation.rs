//! The input to every rescue rule: the observed cluster state, the operator's options, and what
//! this rescue has done so far.

use crate::action::{Blocker, Loss, Needs, RescueStep};
use crate::history::{RescueHistory, RescueRequest};
use crate::token::token_advice;
use convene_cluster::model::loss::ServerData;
use convene_cluster::model::{PodState, Server, View, Voter, names};
use convene_consul::quorum::is_majority;
use convene_consul::survivors::newest;
use convene_doctor::checks::known_cause;
use k8s_openapi::jiff::SignedDuration;
use std::collections::BTreeSet;

/// How long an agent may take to respond after its container starts.
pub const AGENT_START_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);
/// How long a majority may take to elect a leader.
pub const ELECTION_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);

/// The steps that a rule plans, which are empty if the rule does not apply.
pub type RuleResult = Result<Vec<RescueStep>, Blocker>;

pub struct Situation<'a> {
    pub view: &'a View,
    pub request: &'a RescueRequest,
    pub history: &'a RescueHistory,
    /// The `--lost` names, excluding servers that have since received new data.
    pub declared_lost: BTreeSet<String>,
}

impl<'a> Situation<'a> {
    pub fn new(view: &'a View, request: &'a RescueRequest, history: &'a RescueHistory) -> Self {
        let mut declared_lost = request.lost.clone();
        for server in view.all_servers() {
            if history.may_have_new_data(server) {
                declared_lost
                    .retain(|name| server.identifiers().all(|identifier| identifier != *name));
            }
        }
        Self {
            view,
            request,
            history,
            declared_lost,
        }
    }

    /// Returns whether a server's data is present, lost or unknown, taking `--lost` into account.
    pub fn data(&self, server: &Server) -> ServerData {
        self.view.data(server, &self.declared_lost)
    }

    /// Whether the operator declared this server's data lost.
    pub fn is_declared_lost(&self, server: &Server) -> bool {
        server.is_named_in(&self.declared_lost)
    }

    /// Whether the data of every server is known to be lost.
    pub fn is_all_lost(&self) -> bool {
        self.view.servers_with_data().next().is_none()
            && self
                .view
                .all_servers()
                .all(|server| self.data(server) == ServerData::Lost)
    }

    /// Whether the operator has provided an ACL token, or the rescue has created one.
    pub fn has_token(&self) -> bool {
        self.request.has_token || self.history.token_created_at().is_some()
    }

    pub fn has_leader(&self) -> bool {
        self.view.all_servers().any(Server::reports_leader)
    }

    /// Returns the StatefulSet's servers that are known to have their data.
    pub fn servers_with_present_data(&self) -> Vec<&'a Server> {
        self.view
            .servers
            .iter()
            .filter(|server| self.data(server) == ServerData::Present)
            .collect()
    }

    /// Returns the servers whose data this run has not backed up yet. This includes a server whose
    /// agent is down or unresponsive, if its disk has a Raft directory.
    pub fn unsaved(&self) -> Vec<&'a Server> {
        self.view
            .all_servers()
            .filter(|server| {
                let has_raft_dir = server.disk.get().is_some_and(|disk| disk.has_raft_dir);
                server.has_data() || has_raft_dir && !server.is_empty()
            })
            .filter(|server| self.history.save_count(&server.name) == 0)
            .collect()
    }

    /// Returns the status of a voter's data. A voter declared lost stays lost even after its
    /// replacement has received a copy of the data.
    pub fn data_of_voter(&self, voter: &Voter) -> ServerData {
        let is_replaced = self.view.server_of(voter).is_some_and(|server| {
            server.has_data() && !voter.is(server) && server.is_named_in(&self.request.lost)
        });
        if is_replaced {
            return ServerData::Lost;
        }
        self.view.data_of_voter(voter, &self.declared_lost)
    }

    /// Whether the voters that are running with their data form a quorum.
    pub fn has_majority(&self, voters: &[Voter]) -> bool {
        holds_for_majority(voters, |voter| {
            self.data_of_voter(voter) == ServerData::Present
        })
    }

    /// Marks a step that starts servers as possibly losing writes, because those servers will take
    /// part in an election before their logs have been compared. `unread_servers` holds their
    /// names, formatted for the message. The step is left unchanged if that string is empty, or if
    /// the cluster accepts writes.
    pub fn with_start_risk(&self, step: RescueStep, unread_servers: &str) -> RescueStep {
        if unread_servers.is_empty() || self.view.accepts_writes() {
            return step;
        }
        step.loses(Loss::Unverified(format!(
            "the log of {unread_servers} was not compared"
        )))
    }

    /// Whether [`ELECTION_TIMEOUT`] has passed since a leader was last seen and since the last
    /// action.
    pub fn has_election_timed_out(&self) -> bool {
        let last_activity_at = self.history.leader_seen_at.max(self.history.last_action_at);
        !self.view.is_within(ELECTION_TIMEOUT, last_activity_at)
    }

    /// Whether a server's Pod is starting or stopping, or its agent has not had time to respond
    /// yet.
    pub fn is_starting(&self, server: &Server) -> bool {
        let has_just_started = server
            .started
            .is_some_and(|started| self.view.is_within(AGENT_START_TIMEOUT, started));
        match server.state {
            PodState::Transitioning(_) => true,
            PodState::Running => has_just_started && server.agent.get().is_none(),
            _ => false,
        }
    }

    /// Returns the server with the most up-to-date log. All servers must belong to the same
    /// cluster.
    pub fn newest(&self, servers: &[&'a Server]) -> Result<&'a Server, Blocker> {
        newest(servers, |server| (server.last_log(), &server.node_id)).ok_or_else(|| {
            let problem = format!(
                "cannot determine which of {} has the newest data",
                names(servers.iter().copied())
            );
            Blocker::needs_operator(problem, token_advice(self.view))
                .with_timeout(SignedDuration::from_secs(30), Needs::Operator)
        })
    }

    /// Fails if it is unknown whether one of these servers still has its data.
    pub fn require_data_status_known(
        &self,
        servers: impl IntoIterator<Item = &'a Server>,
    ) -> Result<(), Blocker> {
        let unknown_servers: Vec<_> = servers
            .into_iter()
            .filter(|server| self.data(server) == ServerData::Unknown)
            .collect();
        if let Some(blocker) = Blocker::slow_pods(self.view, &unknown_servers) {
            return Err(blocker);
        }
        let starting_names = names(
            unknown_servers
                .iter()
                .copied()
                .filter(|server| self.is_starting(server)),
        );
        if !starting_names.is_empty() {
            return Err(Blocker::transient(format!(
                "servers that may have data are starting or stopping: {starting_names}"
            )));
        }
        if unknown_servers.is_empty() {
            return Ok(());
        }
        let mut problem = "these servers may have data that the cluster needs:".to_owned();
        for server in &unknown_servers {
            problem += &format!("\n  {} {}", server.name, self.view.role_text(server));
            if server.is_empty() {
                problem += ": was its disk wiped, or is it just not mounted?";
            }
            if let Some(cause) = known_cause(self.view, server) {
                problem += &format!(": {cause}");
            }
        }
        let has_known_cause =
            (unknown_servers.iter()).any(|server| known_cause(self.view, server).is_some());
        // For the only servers that may still have data, suggest `--lost` only with a backup.
        let can_suggest_lost = self.view.all_servers().any(Server::has_data)
            || unknown_servers.iter().all(|server| server.is_empty())
            || self.request.restore.is_some() && unknown_servers.iter().all(|it| it.is_down());
        let advice = if has_known_cause {
            "There is no sign that their data is lost. Fix that cause first.".to_owned()
        } else if can_suggest_lost {
            let lost = server_names(unknown_servers.iter().copied()).join(",");
            format!(
                "Restore access to their data. Only if it is corrupt or permanently lost, set \
                 --lost={lost}"
            )
        } else {
            "Restore access to their data.".to_owned()
        };
        let blocker = Blocker::needs_operator(problem, advice);
        // A running server may still respond, so wait for it. If even its disk could not be
        // inspected, report a lack of access rather than a decision for the operator.
        let mut unresponsive = unknown_servers
            .iter()
            .filter(|server| server.state == PodState::Running && !server.is_empty());
        Err(match unresponsive.next() {
            None => blocker,
            Some(server) if server.disk.get().is_some() => {
                blocker.with_timeout(SignedDuration::from_secs(60), Needs::Operator)
            }
            Some(_) => blocker.with_timeout(SignedDuration::from_secs(60), Needs::Connectivity),
        })
    }
}

/// Whether `condition` holds for a majority of `voters`.
pub fn holds_for_majority(voters: &[Voter], condition: impl Fn(&Voter) -> bool) -> bool {
    let count = voters.iter().filter(|voter| condition(voter)).count();
    is_majority(count, voters.len())
}

/// Collects the servers' names for use in an action.
pub fn server_names<'a>(servers: impl IntoIterator<Item = &'a Server>) -> Vec<String> {
    servers
        .into_iter()
        .map(|server| server.name.clone())
        .collect()
}

#[cfg(test)]
mod tests;
