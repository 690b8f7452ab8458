//! Helpers for finding ongoing problems in the servers' logs. A log line is *unresolved* if the
//! agent has not completed an anti-entropy sync since logging it.

use convene_cluster::model::{Server, View};
use convene_consul::log::LogPattern;
use convene_kubernetes::LogLine;
use convene_kubernetes::pod::unmet_condition;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;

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
        let line = recent_log_line(view, server, LogPattern::Error)?;
        Some((&*server.name, &*line.text))
    }))
}

/// Formats each server's text as `NAME: TEXT`. A text that several servers share appears once,
/// after all of their names.
pub(super) fn merge_shared<'a>(texts: impl IntoIterator<Item = (&'a str, &'a str)>) -> Vec<String> {
    let mut groups: Vec<(Vec<&str>, &str)> = Vec::new();
    for (server, text) in texts {
        let group = groups
            .iter_mut()
            .find(|(_, other)| timeless_words(other).eq(timeless_words(text)));
        match group {
            Some((servers, _)) => servers.push(server),
            None => groups.push((vec![server], text)),
        }
    }
    groups
        .into_iter()
        .map(|(servers, text)| format!("{}: {text}", servers.join(", ")))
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

/// Returns a server's latest log line that matches `pattern`, if the line is unresolved and
/// from the last minute.
pub(super) fn recent_log_line<'a>(
    view: &View,
    server: &'a Server,
    pattern: LogPattern,
) -> Option<&'a LogLine> {
    recent_log_line_where(view, server, |text| pattern.matches(text))
}

/// Like [`recent_log_line`], for a line whose text `matches`.
pub(super) fn recent_log_line_where<'a>(
    view: &View,
    server: &'a Server,
    matches: impl Fn(&str) -> bool,
) -> Option<&'a LogLine> {
    let line = server
        .unresolved_log()
        .iter()
        .rfind(|line| matches(&line.text))?;
    view.is_recent(line.time).then_some(line)
}

/// Returns the latest log line that matches `predicate`, if a server has been repeating it for
/// over a minute and still is.
pub(super) fn repeated_log_line(view: &View, predicate: impl Fn(&str) -> bool) -> Option<&str> {
    view.servers.iter().find_map(|server| {
        let mut lines = server
            .unresolved_log()
            .iter()
            .rev()
            .filter(|line| predicate(&line.text));
        let last = lines.next().filter(|line| view.is_recent(line.time))?;
        // Require an occurrence one to two minutes earlier. An older line could be about a
        // different problem.
        lines.find(|line| last.time.duration_since(line.time).as_mins() == 1)?;
        Some(last.text.as_str())
    })
}

/// Like [`repeated_log_line`], for join errors. Consul may log these only once or at long
/// intervals, so a single line also counts if it was logged after one of the Pods in `agents`
/// became unready, and that Pod has been unready for at least a minute.
pub(super) fn ongoing_join_error<'a>(
    view: &'a View,
    agents: impl IntoIterator<Item = &'a Pod>,
    predicate: impl Fn(&str) -> bool,
) -> Option<&'a str> {
    repeated_log_line(view, &predicate).or_else(|| {
        let unready_since = agents.into_iter().filter_map(not_ready_since).min()?;
        let mut lines = view
            .servers
            .iter()
            .flat_map(|server| server.log.items_or_empty());
        let line = lines.find(|line| unready_since <= line.time && predicate(&line.text))?;
        (!view.is_recent(unready_since)).then_some(line.text.as_str())
    })
}

/// Like [`ongoing_join_error`], for the servers. While any server reports no leader,
/// every unresolved line counts, regardless of readiness: a Pod without a readiness probe
/// never becomes unready.
pub(super) fn server_join_error(view: &View, predicate: impl Fn(&str) -> bool) -> Option<&str> {
    if view.agents().all(|(server, _)| server.reports_leader()) {
        return ongoing_join_error(view, view.pods(), predicate);
    }
    let mut lines = view.servers.iter().flat_map(Server::unresolved_log);
    Some(&lines.find(|line| predicate(&line.text))?.text)
}
