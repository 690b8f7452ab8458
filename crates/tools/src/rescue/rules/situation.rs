//! The input of all rules: the view, the request and the history.

use crate::cluster::loss::Data;
use crate::cluster::{ClusterView, PodState, Server, Voter, names};
use crate::problems::known_cause;
use crate::rescue::action::{Loss, Needs, Obstacle, Step};
use crate::rescue::history::{History, Request};
use convene_consul::quorum::is_majority;
use convene_consul::survivors::newest;
use k8s_openapi::jiff::SignedDuration;
use std::collections::BTreeSet;

/// How long a container may run until its agent answers.
pub const START_TIME: SignedDuration = SignedDuration::from_secs(30);
/// How long servers that can elect a leader may need for that.
pub const ELECTION: SignedDuration = SignedDuration::from_secs(30);

/// The steps of a rule, which are none if it does not apply.
pub type Plan = Result<Vec<Step>, Obstacle>;

pub struct Situation<'a> {
    pub view: &'a ClusterView,
    pub request: &'a Request,
    pub history: &'a History,
    /// The names in `--lost`, without the servers that have received new data since.
    pub named: BTreeSet<String>,
}

impl<'a> Situation<'a> {
    pub fn new(view: &'a ClusterView, request: &'a Request, history: &'a History) -> Self {
        let mut named = request.lost.clone();
        for server in view.all() {
            if history.emptied.contains(&server.name) && !server.is_empty() {
                named.retain(|name| server.labels().all(|label| label != *name));
            }
        }
        Self {
            view,
            request,
            history,
            named,
        }
    }

    pub fn data(&self, server: &Server) -> Data {
        self.view.data(server, &self.named)
    }

    pub fn is_given_up(&self, server: &Server) -> bool {
        server.is_in(&self.named)
    }

    pub fn has_leader(&self) -> bool {
        self.view.all().any(Server::sees_leader)
    }

    pub fn present(&self) -> Vec<&'a Server> {
        self.view
            .servers
            .iter()
            .filter(|server| self.data(server) == Data::Present)
            .collect()
    }

    /// Returns the servers with data that this run has not saved. A disk may have data although
    /// its agent does not say so.
    pub fn unsaved(&self) -> Vec<&'a Server> {
        self.view
            .all()
            .filter(|server| {
                let has_raft = server.disk.get().is_some_and(|disk| disk.has_raft);
                server.has_data() || has_raft && !server.is_empty()
            })
            .filter(|server| self.history.saves(&server.name) == 0)
            .collect()
    }

    /// A server that has got a copy of the data is still not the voter that the person gave up.
    pub fn data_of_voter(&self, voter: &Voter) -> Data {
        let is_replaced = self.view.server_of(voter).is_some_and(|server| {
            server.has_data() && !voter.is(server) && server.is_in(&self.request.lost)
        });
        if is_replaced {
            return Data::Lost;
        }
        self.view.data_of_voter(voter, &self.named)
    }

    /// Whether the voters that run with their data can elect a leader.
    pub fn has_majority(&self, voters: &[Voter]) -> bool {
        let present = voters
            .iter()
            .filter(|voter| self.data_of_voter(voter) == Data::Present);
        is_majority(present.count(), voters.len())
    }

    /// Sets the loss of a step that starts the servers `unread`. Without a leader, they take part in
    /// an election before the rescue has compared their logs.
    pub fn starting(&self, step: Step, unread: &str) -> Step {
        if unread.is_empty() || self.view.accepts_writes() {
            return step;
        }
        step.loses(Loss::Unknown(format!(
            "the log of {unread} was not compared"
        )))
    }

    /// Whether a leader has had its time to appear, since the last one was seen or a step ended.
    pub fn is_election_over(&self) -> bool {
        let since = self.history.led_at.max(self.history.acted_at);
        !self.view.is_within(ELECTION, since)
    }

    pub fn is_starting(&self, server: &Server) -> bool {
        let is_young = server
            .started
            .is_some_and(|started| self.view.is_within(START_TIME, started));
        match server.state {
            PodState::Changing(_) => true,
            PodState::Running => is_young && server.agent.get().is_none(),
            _ => false,
        }
    }

    /// Returns the server with the newest log. All must have data of the same cluster.
    pub fn newest(&self, servers: &[&'a Server]) -> Result<&'a Server, Obstacle> {
        newest(servers, |server| (server.log_end(), &server.node_id)).ok_or_else(|| {
            let what = format!(
                "it is unknown which of {} has the newest data",
                names(servers.iter().copied())
            );
            Obstacle::person(what, "Set CONSUL_HTTP_TOKEN to a token with agent:read.")
                .after(30, Needs::Person)
        })
    }

    /// Fails if it is unknown what has become of the data of one of these servers.
    pub fn require_known(
        &self,
        servers: impl IntoIterator<Item = &'a Server>,
    ) -> Result<(), Obstacle> {
        let unknown: Vec<_> = servers
            .into_iter()
            .filter(|server| self.data(server) == Data::Unknown)
            .collect();
        let mut slow = unknown.clone();
        slow.retain(|server| self.view.is_slow(server));
        if let Some(obstacle) = Obstacle::slow(&slow) {
            return Err(obstacle);
        }
        let starting = names(
            unknown
                .iter()
                .copied()
                .filter(|server| self.is_starting(server)),
        );
        if !starting.is_empty() {
            return Err(Obstacle::time(format!(
                "servers that may have data start or stop: {starting}"
            )));
        }
        if unknown.is_empty() {
            return Ok(());
        }
        let mut what = "these servers may have data that the cluster needs:".to_owned();
        for server in &unknown {
            what += &format!("\n  {} {}", server.name, self.view.role_text(server));
            if server.is_empty() {
                what += ": was its disk wiped, or is it only not mounted?";
            }
            if let Some(cause) = known_cause(self.view, server) {
                what += &format!(": {cause}");
            }
        }
        let has_cause = (unknown.iter()).any(|server| known_cause(self.view, server).is_some());
        // To give up the last servers that may have data helps nobody.
        let can_go_on =
            self.view.all().any(Server::has_data) || unknown.iter().all(|server| server.is_empty());
        let advice = if has_cause {
            "Nothing says that their data is lost. Remove that cause first.".to_owned()
        } else if can_go_on {
            let lost = server_names(unknown.iter().copied()).join(",");
            format!("Bring their data back. Only if it is lost for ever, name them: --lost={lost}")
        } else {
            "Bring their data back.".to_owned()
        };
        let obstacle = Obstacle::person(what, advice);
        let mut silent = unknown
            .iter()
            .filter(|server| server.state == PodState::Running && !server.is_empty());
        Err(match silent.next() {
            None => obstacle,
            Some(server) if server.disk.get().is_some() => obstacle.after(60, Needs::Person),
            Some(_) => obstacle.after(60, Needs::Access),
        })
    }
}

/// Returns the servers' names for an action.
pub fn server_names<'a>(servers: impl IntoIterator<Item = &'a Server>) -> Vec<String> {
    servers
        .into_iter()
        .map(|server| server.name.clone())
        .collect()
}

#[cfg(test)]
mod tests;
