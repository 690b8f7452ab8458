//! Checks whether a NetworkPolicy or a firewall blocks the server RPC port.

use super::check::Finding;
use super::commands;
use convene_cluster::model::{Server, View};
use convene_consul::log::LogPattern;
use convene_pod::discovery::selects;
use convene_report::Advice;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::jiff::SignedDuration;
use kube::ResourceExt;
use serde_json::json;

/// How long after a container starts its RPC port is certainly open. Includes Raft's 10 s timeout,
/// because a failed dial is logged that long after it began.
const PORT_OPEN_DELAY: SignedDuration = SignedDuration::from_secs(20);

pub fn server_port_closed(view: &View) -> Option<Finding> {
    if view.accepts_writes() {
        return None;
    }
    // Consider only errors about the current address of a server whose port should already have
    // been open when the error was logged.
    let (line, port) = (view.servers.iter().flat_map(Server::unresolved_log).rev())
        .filter(|line| {
            view.is_recent(line.time) && LogPattern::VoteNotDelivered.matches(&line.text)
        })
        .find_map(|line| {
            let (_, error) = line.text.split_once("error")?;
            let target = view.servers_with_data().find(|server| {
                let port = server.settings.server_port;
                let address = server
                    .addresses
                    .first()
                    .map(|ip| std::net::SocketAddr::new(*ip, port));
                address.is_some_and(|address| error.contains(&format!("{address}: ")))
                    && server
                        .started
                        .is_some_and(|started| line.time.duration_since(started) > PORT_OPEN_DELAY)
            })?;
            Some((&line.text, target.settings.server_port))
        })?;
    let labels = view.objects.pod_labels();
    let fixes: Vec<_> = view
        .objects
        .policies
        .items_or_empty()
        .iter()
        .filter(|policy| {
            let selector = policy
                .spec
                .as_ref()
                .and_then(|spec| spec.pod_selector.as_ref());
            selector.is_none_or(|selector| selects(selector, &labels))
        })
        .map(|policy| allow_servers_command(view, policy))
        .collect();
    let fix = match view.objects.policies.why_unknown() {
        Some(why) => {
            format!("open port {port} between the servers. NetworkPolicies were not checked: {why}")
                .into()
        }
        None if fixes.is_empty() => format!(
            "no NetworkPolicy selects the servers: open port {port} in the firewall between \
                 their nodes"
        )
        .into(),
        None => Advice::from_iter(fixes),
    };
    Some(Finding::for_stateful_set(view, line, fix))
}

/// Returns the command that patches a NetworkPolicy to allow traffic between the servers.
fn allow_servers_command(view: &View, policy: &NetworkPolicy) -> Advice {
    let spec = json!(policy.spec);
    let mut change = serde_json::Map::new();
    // Add a rule for both directions. That is harmless, because rules for a direction that is not
    // in `policyTypes` have no effect.
    for (direction, peers) in [("ingress", "from"), ("egress", "to")] {
        let rules = spec
            .get(direction)
            .and_then(|rules| rules.as_array().cloned());
        let mut rules = rules.unwrap_or_default();
        rules.push(json!({peers: [{"podSelector": view.objects.stateful_set().selector}]}));
        change.insert(direction.to_owned(), rules.into());
    }
    commands::patch(
        view,
        &format!("networkpolicy/{}", policy.name_any()),
        &json!({ "spec": change }),
    )
}

#[cfg(test)]
pub(super) mod tests {
    use crate::checks::fixtures::*;

    /// Makes the cluster lose its leader, and logs a vote request for server 2 that timed out while
    /// dialing `dialed_ip`. All servers started long ago.
    pub fn log_failed_vote_request(view: &mut View, dialed_ip: &str) {
        lose_leader(view);
        view.servers
            .iter_mut()
            .for_each(|server| server.started = LONG_AGO.parse().ok());
        let target = address(2);
        let line = format!(
            "[ERROR] agent.server.raft: failed to make requestVote RPC: target=\"{{Voter a {target}}}\" \
             error=\"dial tcp 10.244.0.1:0->{dialed_ip}:8300: i/o timeout\""
        );
        log_at(view, &[JUST_NOW], &line);
    }

    #[test]
    fn closed_port_is_reported_only_for_a_current_address() {
        let mut view = example_cluster(3);
        // No server has this address. The address of server 2, 10.244.0.2, is only a prefix of it.
        log_failed_vote_request(&mut view, "10.244.0.22");
        assert_eq!(reported_checks(&view), ["NoLeader"]);
        assert!(findings(&view)[0].1.message.contains("10.244.0.22:8300"));
        log_failed_vote_request(&mut view, "10.244.0.2");
        assert_eq!(reported_checks(&view), ["ServerPortClosed", "NoLeader"]);
        for (name, selector) in [
            ("all", json!({})),
            ("web", json!({"matchLabels": {"app": "web"}})),
        ] {
            let policy = json!({"metadata": {"name": name}, "spec": {"podSelector": selector, "ingress": [{"ports": [{"port": 80}]}]}});
            known(&mut view.objects.policies).push(typed(policy));
        }
        let fix = findings(&view).remove(0).1.fix.to_string();
        assert!(
            fix.contains("patch networkpolicy/all ") && !fix.contains("web"),
            "{fix}"
        );
        assert!(
            fix.contains(r#""ingress":[{"ports":[{"port":80}]},{"from":"#),
            "{fix}"
        );
        // The error is expected if the target server had only just started.
        view.servers[2].started = JUST_NOW.parse().ok();
        assert_eq!(reported_checks(&view), ["NoLeader"]);
    }
}
