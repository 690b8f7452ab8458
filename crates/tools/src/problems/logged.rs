//! Searches the servers' logs for problems that are not over, and says since when a server has one.

use crate::cluster::{ClusterView, Server};
use convene_consul::log::Logged;
use convene_kubernetes::LogLine;
use convene_kubernetes::pod::unmet;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

/// How long a problem must last, since a healthy server can have the same problem for a short time:
/// while it starts or stops, or until Consul tries again. Consul does so every 30 s.
pub const LASTING: SignedDuration = SignedDuration::from_secs(60);

/// Returns the time since which a Pod is not ready.
pub fn not_ready_since(pod: &Pod) -> Option<Timestamp> {
    Some(unmet(pod, "Ready")?.last_transition_time.as_ref()?.0)
}

/// Returns the last error that each server has logged since it last worked, after the server's
/// name.
pub fn last_errors(view: &ClusterView) -> Vec<String> {
    view.servers
        .iter()
        .filter_map(|server| {
            let line = view.latest(server, Logged::Error)?;
            Some(format!("{}: {}", server.name, line.text))
        })
        .collect()
}

impl ClusterView {
    pub(super) fn is_recent(&self, time: Timestamp) -> bool {
        self.is_within(LASTING, time)
    }

    /// Whether a server's Pod was created, or became ready or unready, less than a minute ago.
    pub(super) fn has_changed(&self, server: &Server) -> bool {
        let status = server.pod.iter().flat_map(|pod| &pod.status);
        let mut conditions = status.flat_map(|status| status.conditions.iter().flatten());
        let ready = conditions.find(|one| one.type_ == "Ready");
        let changed = ready.and_then(|ready| Some(ready.last_transition_time.as_ref()?.0));
        changed
            .or(server.created)
            .is_some_and(|time| self.is_recent(time))
    }

    /// Returns the servers that started or failed less than a minute ago. Many checks wait for this
    /// time, since a healthy server can look the same.
    pub(super) fn changing(&self) -> Vec<&str> {
        self.names(|server| !(server.is_ready && server.has_data()) && self.has_changed(server))
    }

    pub(super) fn names(&self, is: impl Fn(&Server) -> bool) -> Vec<&str> {
        let servers = self.servers.iter().filter(|server| is(server));
        servers.map(|server| server.name.as_str()).collect()
    }

    /// Returns a server's last line of a kind, if that is from the last minute, and not solved.
    pub(super) fn latest<'a>(&self, server: &'a Server, kind: Logged) -> Option<&'a LogLine> {
        let line = server
            .unsolved()
            .iter()
            .rfind(|line| kind.is_in(&line.text))?;
        self.is_recent(line.time).then_some(line)
    }

    /// Returns the last line of a server's log for which `is` returns true, if the server has
    /// repeated such a line for over a minute and still does. Otherwise, the problem is over.
    pub(super) fn repeated(&self, is: impl Fn(&str) -> bool) -> Option<&str> {
        self.servers.iter().find_map(|server| {
            let mut lines = server.unsolved().iter().rev().filter(|line| is(&line.text));
            let last = lines.next().filter(|line| self.is_recent(line.time))?;
            // An older line could be about an earlier problem.
            lines.find(|line| last.time.duration_since(line.time).as_mins() == 1)?;
            Some(last.text.as_str())
        })
    }

    /// The same for a line that says why an agent cannot join. Consul may log it only once, or with
    /// long pauses. So it also counts if one of the agents' Pods has not been ready since.
    pub(super) fn refused<'a>(
        &self,
        agents: impl IntoIterator<Item = &'a Pod>,
        is: impl Fn(&str) -> bool,
    ) -> Option<&str> {
        self.repeated(&is).or_else(|| {
            let since = agents.into_iter().filter_map(not_ready_since).min()?;
            let mut lines = self.servers.iter().flat_map(|server| server.log.seen());
            let line = lines.find(|line| since <= line.time && is(&line.text))?;
            (!self.is_recent(since)).then_some(line.text.as_str())
        })
    }

    /// The same if the agent is a server. Without a readiness probe, a Pod is always ready. So
    /// while a server knows no leader, each line counts that Consul wrote since it last worked.
    pub(super) fn refused_server(&self, is: impl Fn(&str) -> bool) -> Option<&str> {
        if self.agents().all(|(server, _)| server.sees_leader()) {
            return self.refused(self.servers.iter().flat_map(|server| &server.pod), is);
        }
        let mut lines = self.servers.iter().flat_map(Server::unsolved);
        Some(&lines.find(|line| is(&line.text))?.text)
    }
}
