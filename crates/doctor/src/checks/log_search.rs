//! Helpers for finding ongoing problems in the servers' logs, and for telling how long they have
//! lasted. A log line is *unresolved* if the agent has not completed an anti-entropy sync since
//! logging it.

use crate::cluster::{Server, View, names};
use convene_consul::log::LogPattern;
use convene_kubernetes::LogLine;
use convene_kubernetes::pod::unmet_condition;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

/// How long a problem must persist before it is reported. Healthy servers show the same symptoms
/// briefly during startup or shutdown, or until Consul's next retry, which comes every 30 s.
pub const SETTLE_TIME: SignedDuration = SignedDuration::from_secs(60);

/// Returns when a Pod became not ready.
pub fn not_ready_since(pod: &Pod) -> Option<Timestamp> {
    Some(
        unmet_condition(pod, "Ready")?
            .last_transition_time
            .as_ref()?
            .0,
    )
}

/// Returns each server's latest unresolved error, prefixed with the server's name.
pub fn last_errors(view: &View) -> Vec<String> {
    merge_shared(view.servers.iter().filter_map(|server| {
        let line = view.recent_log_line(server, LogPattern::Error)?;
        Some((server, line.text.clone()))
    }))
}

/// Formats each server's text as `NAME: TEXT`. A text that several servers share appears once,
/// after all of their names.
pub(super) fn merge_shared<'a>(
    texts: impl IntoIterator<Item = (&'a Server, String)>,
) -> Vec<String> {
    let mut groups: Vec<(Vec<&Server>, String)> = Vec::new();
    for (server, text) in texts {
        let group = groups
            .iter_mut()
            .find(|(_, other)| timeless_words(other).eq(timeless_words(&text)));
        match group {
            Some((servers, _)) => servers.push(server),
            None => groups.push((vec![server], text)),
        }
    }
    groups
        .into_iter()
        .map(|(servers, text)| format!("{}: {text}", names(servers)))
        .collect()
}

/// Splits a text into words, without the times in a quoted log line. Unlike other times, such as a
/// certificate's expiry, a log's timestamps have fractional seconds.
fn timeless_words(text: &str) -> impl Iterator<Item = &str> {
    text.split([' ', '"']).filter(|word| {
        let is_log_time = word.contains('.') && word.parse::<Timestamp>().is_ok();
        !is_log_time && !word.starts_with("waited_s=")
    })
}

impl View {
    /// Whether `time` is less than [`SETTLE_TIME`] ago.
    pub(super) fn is_recent(&self, time: Timestamp) -> bool {
        self.is_within(SETTLE_TIME, time)
    }

    /// Whether a server's Pod was created, or became ready or unready, less than a minute ago.
    pub(super) fn has_changed_recently(&self, server: &Server) -> bool {
        let status = server.pod.iter().flat_map(|pod| &pod.status);
        let mut conditions = status.flat_map(|status| status.conditions.iter().flatten());
        let ready = conditions.find(|condition| condition.type_ == "Ready");
        let changed_at = ready.and_then(|ready| Some(ready.last_transition_time.as_ref()?.0));
        changed_at
            .or(server.created)
            .is_some_and(|time| self.is_recent(time))
    }

    /// Returns the servers that started or failed less than a minute ago. Many checks hold off
    /// during that time, because a healthy server can look the same.
    pub(super) fn settling_servers(&self) -> Vec<&str> {
        self.server_names_where(|server| {
            !(server.is_ready && server.has_data()) && self.has_changed_recently(server)
        })
    }

    /// Returns the names of the StatefulSet's servers that match `predicate`.
    pub(super) fn server_names_where(&self, predicate: impl Fn(&Server) -> bool) -> Vec<&str> {
        let servers = self.servers.iter().filter(|server| predicate(server));
        servers.map(|server| server.name.as_str()).collect()
    }

    /// Returns a server's latest log line that matches `pattern`, if the line is unresolved and
    /// from the last minute.
    pub(super) fn recent_log_line<'a>(
        &self,
        server: &'a Server,
        pattern: LogPattern,
    ) -> Option<&'a LogLine> {
        let line = server
            .unresolved_log()
            .iter()
            .rfind(|line| pattern.matches(&line.text))?;
        self.is_recent(line.time).then_some(line)
    }

    /// Returns the latest log line that matches `predicate`, if a server has been repeating it for
    /// over a minute and still is.
    pub(super) fn repeated_log_line(&self, predicate: impl Fn(&str) -> bool) -> Option<&str> {
        self.servers.iter().find_map(|server| {
            let mut lines = server
                .unresolved_log()
                .iter()
                .rev()
                .filter(|line| predicate(&line.text));
            let last = lines.next().filter(|line| self.is_recent(line.time))?;
            // Require an occurrence one to two minutes earlier. An older line could be about a
            // different problem.
            lines.find(|line| last.time.duration_since(line.time).as_mins() == 1)?;
            Some(last.text.as_str())
        })
    }

    /// Like [`Self::repeated_log_line`], for join errors. Consul may log these only once or at long
    /// intervals, so a single line also counts if it was logged after one of the Pods in `agents`
    /// became unready, and that Pod has been unready for at least a minute.
    pub(super) fn ongoing_join_error<'a>(
        &self,
        agents: impl IntoIterator<Item = &'a Pod>,
        predicate: impl Fn(&str) -> bool,
    ) -> Option<&str> {
        self.repeated_log_line(&predicate).or_else(|| {
            let unready_since = agents.into_iter().filter_map(not_ready_since).min()?;
            let mut lines = self
                .servers
                .iter()
                .flat_map(|server| server.log.items_or_empty());
            let line = lines.find(|line| unready_since <= line.time && predicate(&line.text))?;
            (!self.is_recent(unready_since)).then_some(line.text.as_str())
        })
    }

    /// Like [`Self::ongoing_join_error`], for the servers. While any server reports no leader,
    /// every unresolved line counts, regardless of readiness: a Pod without a readiness probe
    /// never becomes unready.
    pub(super) fn server_join_error(&self, predicate: impl Fn(&str) -> bool) -> Option<&str> {
        if self.agents().all(|(server, _)| server.reports_leader()) {
            return self.ongoing_join_error(
                self.servers.iter().flat_map(|server| &server.pod),
                predicate,
            );
        }
        let mut lines = self.servers.iter().flat_map(Server::unresolved_log);
        Some(&lines.find(|line| predicate(&line.text))?.text)
    }
}
