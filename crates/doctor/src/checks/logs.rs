//! Checks that search the servers' logs for misconfigurations that neither Kubernetes nor Consul's
//! API reports.

use super::check::Finding;
use super::commands;
use super::gossip_keys::KeySplit;
use super::log_search::{ongoing_join_error, repeated_log_line, server_join_error};
use super::secrets::{GOSSIP_SECRET, may_use_secret, mounts_gossip_secret, stale_key_blocks_join};
use convene_cluster::model::View;
use convene_cluster::model::other_pods::has_consul_container;
use convene_consul::log::{self, LogPattern, is_gossip_key_error, sender_ip};
use convene_kubernetes::pod::{addresses, is_ready};
use convene_report::{Advice, advice};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use std::collections::BTreeSet;
use std::net::IpAddr;

pub fn wrong_datacenter(view: &View) -> Option<Finding> {
    let (_, line) = rejected_server(view, LogPattern::WrongDatacenter)?;
    let fix = advice![
        commands::rescue(view),
        "if the servers never shared a datacenter name, set the original name on all of them, \
         because Consul cannot rename a datacenter"
    ];
    Some(Finding::for_stateful_set(view, line, fix))
}

/// Returns the name of a server that its peers reject for `reason`, and the log line with the
/// rejection. Ignores clients, which do not affect quorum.
pub(super) fn rejected_server(view: &View, reason: LogPattern) -> Option<(&str, &str)> {
    view.servers.iter().find_map(|server| {
        let line = server_join_error(view, |line| {
            reason.matches(line) && log::rejected_member(line) == Some(&server.node_name)
        })?;
        Some((server.name.as_str(), line))
    })
}

fn is_server(view: &View, address: IpAddr) -> bool {
    view.all_servers()
        .any(|server| server.addresses.contains(&address))
}

pub fn gossip_key_differs(view: &View) -> Option<Finding> {
    // Report nothing if `stale_key_blocks_join`, which is more specific, has a finding.
    if stale_key_blocks_join(view).is_some() {
        return None;
    }
    let line = server_join_error(view, |line| {
        is_gossip_key_error(line) && sender_ip(line).is_none_or(|address| is_server(view, address))
    })?;
    let Some(split) = KeySplit::of(view) else {
        return Some(Finding::for_stateful_set(
            view,
            line,
            commands::rescue(view),
        ));
    };
    let fix = match split.servers_with_leftover_key() {
        [] => split.advice().into(),
        _ => advice![
            "the key in serf/*.keyring is left over from an earlier configuration",
            commands::rescue(view)
        ],
    };
    Some(Finding::for_stateful_set(
        view,
        format!("{}\n{line}", split.text()),
        fix,
    ))
}

/// Finds clients that cannot join because the servers cannot decrypt their gossip messages.
pub fn clients_gossip_key(view: &View) -> Option<Finding> {
    let (mut objects, mut copy_secret_commands, mut client_fixes) =
        (Vec::new(), Advice::default(), Vec::new());
    for address in clients_with_wrong_key(view) {
        let Some(pod) = client_at(view, address) else {
            objects.push(format!("agent/{address}"));
            client_fixes.push(
                format!(
                    "give the agent at {address} the gossip key of the servers, and restart it"
                )
                .into(),
            );
            continue;
        };
        let (namespace, name) = (pod.namespace().unwrap_or_default(), pod.name_any());
        if mounts_gossip_secret(view.objects.pod_spec()) && namespace != view.kubectl.namespace {
            copy_secret_commands.merge(commands::copy_secret(view, GOSSIP_SECRET, &namespace));
        }
        objects.push(format!("pod/{name}"));
        if has_no_secret(view, pod) {
            client_fixes.push(
                format!(
                    "{name} mounts no Secret. Give its agent the gossip key, plus the CA \
                 certificate and a token if you use TLS and ACLs, as in \
                 deploy/examples/sidecar-secure"
                )
                .into(),
            );
            continue;
        }
        client_fixes.push(commands::delete_client(view, &namespace, &name));
    }
    if objects.is_empty() {
        return None;
    }
    let fix = advice![
        copy_secret_commands,
        Advice::from_iter(client_fixes),
        "if this does not help, the servers still use an older key than the one in their Secret: \
         see docs/security.md#a-new-gossip-key"
    ];
    Some(Finding::new(objects.join(" "), "", fix))
}

/// Returns the addresses of non-server agents with a mismatched gossip key.
fn clients_with_wrong_key(view: &View) -> BTreeSet<IpAddr> {
    let mut senders: BTreeSet<_> = view
        .servers
        .iter()
        .flat_map(|server| server.log.items_or_empty())
        .filter(|line| is_gossip_key_error(&line.text))
        .filter_map(|line| sender_ip(&line.text))
        .collect();
    senders.retain(|sender| {
        let pod = client_at(view, *sender);
        let line = ongoing_join_error(view, pod, |line| {
            is_gossip_key_error(line) && sender_ip(line) == Some(*sender)
        });
        // Report a client without a Secret immediately, because it will never get a key by waiting.
        let lacks_secret = pod.is_some_and(|pod| !is_ready(pod) && has_no_secret(view, pod));
        !is_server(view, *sender) && (line.is_some() || lacks_secret)
    });
    senders
}

/// Whether the servers get their gossip key from a Secret, while this client's Pod uses no Secret
/// at all.
fn has_no_secret(view: &View, client: &Pod) -> bool {
    mounts_gossip_secret(view.objects.pod_spec())
        && !client.spec.as_ref().is_some_and(may_use_secret)
}

/// Returns the Pod that has `address` and runs a Consul agent.
fn client_at(view: &View, address: IpAddr) -> Option<&Pod> {
    view.objects.all_pods.items_or_empty().iter().find(|pod| {
        // With `hostNetwork`, several Pods have the node's address, so also require a Consul
        // container.
        addresses(pod).contains(&address) && has_consul_container(pod)
    })
}

pub fn token_unknown(view: &View) -> Option<Finding> {
    // Skip the check while any server reports no leader. That server may not have joined the
    // cluster yet, and would then reject every token as unknown.
    if view.agents().any(|(_, agent)| agent.leader.is_none()) {
        return None;
    }
    let line = repeated_log_line(view, |line| LogPattern::TokenUnknown.matches(line))?;
    let mut variables = view.objects.container().env.iter().flatten();
    let has_token_file = variables.any(|variable| variable.name == "CONSUL_HTTP_TOKEN_FILE");
    let fix = if view.objects.consul_secure_pod.is_some() {
        advice![
            "consul-secure creates this token in Consul. Check what it is waiting for",
            commands::consul_secure_logs(view),
            "if the token of consul-secure is also missing from Consul",
            commands::rollout(view, "restart")
        ]
    } else if has_token_file {
        advice![
            "this recreates the server token. Its policy is in deploy/policies/server.hcl",
            commands::recreate_server_token(view)
        ]
    } else {
        "set acl.tokens.agent to a token that Consul knows. After a snapshot restore, only the \
         tokens in that snapshot exist"
            .into()
    };
    Some(Finding::for_stateful_set(view, line, fix))
}

#[cfg(test)]
pub(super) mod tests;
