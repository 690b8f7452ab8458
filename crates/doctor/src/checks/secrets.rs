//! Checks that the servers' Secrets are valid and actually in use.

use super::check::Finding;
use super::commands;
use super::gossip_keys::servers_that_missed_key_rotation;
use convene_cluster::model::{Server, View, names};
use convene_kubernetes::pod::{is_ready, mounted_secrets};
use convene_report::{Advice, Reason, advice};
use k8s_openapi::api::core::v1::PodSpec;
use k8s_openapi::jiff::SignedDuration;

/// The Secret of deploy/components/gossip-encryption. Its `gossip.json` entry holds the agents'
/// `encrypt` setting.
pub(super) const GOSSIP_SECRET: &str = "consul-gossip";
/// How long a logged warning counts as current. While the problem persists, `consul-secure` repeats
/// the warning at least every two minutes.
const WARNING_REPEAT_WINDOW: SignedDuration = SignedDuration::from_secs(150);

/// Reports the latest `SecretUnusable` line in the log of `consul-secure`, if the line is recent or
/// that Pod is not ready. In an unready Pod, an old line still counts: if the problem keeps the
/// servers from starting, `consul-secure` exits instead of repeating the warning.
pub fn unusable_secret(view: &View) -> Option<Finding> {
    let (pod, reason) = (
        view.objects.consul_secure_pod.as_ref()?,
        Reason::SecretUnusable.to_string(),
    );
    let mut log = view.objects.consul_secure_log.iter();
    let line = log.rfind(|line| line.text.contains(&reason))?;
    let fix = advice![
        "correct the object as described in the message. consul-secure then reads it again",
        commands::consul_secure_logs(view)
    ];
    (!is_ready(pod) || view.is_within(WARNING_REPEAT_WINDOW, line.time))
        .then(|| Finding::new("deployment/consul-secure", &line.text, fix))
}

pub(super) fn mounts_gossip_secret(pod: &PodSpec) -> bool {
    mounted_secrets(pod).any(|name| name == GOSSIP_SECRET)
}

/// Whether a Pod gets a Secret through a volume or an environment variable. A CSI volume counts
/// too, because it may hold the secrets of an external store.
pub(super) fn may_use_secret(pod: &PodSpec) -> bool {
    let mut containers = pod
        .containers
        .iter()
        .chain(pod.init_containers.iter().flatten());
    mounted_secrets(pod).next().is_some()
        || pod.volumes.iter().flatten().any(|it| it.csi.is_some())
        || containers.any(|container| {
            let variables = container.env.iter().flatten();
            let mut values = variables.filter_map(|it| it.value_from.as_ref());
            let mut sources = container.env_from.iter().flatten();
            values.any(|it| it.secret_key_ref.is_some())
                || sources.any(|it| it.secret_ref.is_some())
        })
}

/// Finds servers that mount the gossip Secret but have no gossip key. A likely cause is a misnamed
/// entry in the Secret: Consul ignores config files without a `.json` or `.hcl` extension.
pub fn gossip_not_encrypted(view: &View) -> Option<Finding> {
    view.agents().next()?;
    let has_no_key = view
        .agents()
        .all(|(server, _)| server.has_gossip_key() == Some(false));
    // Report only if all Pods mount the Secret. During the rollout that enables encryption, some
    // don't yet.
    let is_mounted = view
        .agents()
        .all(|(server, _)| server.pod_spec().is_some_and(mounts_gossip_secret));
    (has_no_key && is_mounted).then(|| {
        Finding::new(
            format!("secret/{GOSSIP_SECRET}"),
            "",
            "store the key in this Secret as gossip.json. On running servers, this takes three \
             rollouts: with encrypt_verify_outgoing and encrypt_verify_incoming both false, then \
             with the first true, then with both: docs/security.md#your-own-gossip-key",
        )
    })
}

/// Finds a configured gossip key that the servers ignore, because their volumes hold a different
/// one. If that already keeps a server from joining, [`stale_key_blocks_join`] reports it instead.
pub fn configured_key_ignored(view: &View) -> Option<Finding> {
    if stale_key_blocks_join(view).is_some() {
        return None;
    }
    stale_key_finding(view)
}

/// Finds a server that cannot join, because a volume holds a stale gossip key: either its own, or
/// those of the other servers while its new volume uses the configured key.
pub fn stale_key_blocks_join(view: &View) -> Option<Finding> {
    if let Some(finding) = missed_rotation(view) {
        return Some(finding);
    }
    if !is_any_server_locked_out(view) {
        return None;
    }
    stale_key_finding(view)
}

fn missed_rotation(view: &View) -> Option<Finding> {
    let servers = servers_that_missed_key_rotation(view);
    if servers.is_empty() {
        return None;
    }
    let mut fix = vec!["without its keyring, a server starts with the configured key".into()];
    for server in &servers {
        fix.push(commands::move_keyring_aside(view, server));
        fix.push(commands::delete_pods(view, &[server]));
    }
    let details = format!("{} missed the rotation of the gossip key", names(servers));
    Some(Finding::for_stateful_set(
        view,
        details,
        Advice::from_iter(fix),
    ))
}

/// Whether a server without a leader encrypts with a key that another server lacks.
fn is_any_server_locked_out(view: &View) -> bool {
    let disks = || view.servers.iter().filter_map(|server| server.disk.get());
    (view.servers.iter())
        .filter(|server| !server.reports_leader())
        .filter_map(|server| server.disk.get()?.keyring.first())
        .any(|key| disks().any(|disk| !disk.keyring.is_empty() && !disk.keyring.contains(key)))
}

/// Whether the server encrypts with a key from its volume that differs from the configured key.
fn has_stale_key(server: &Server) -> bool {
    let active_key = server.disk.get().and_then(|disk| disk.keyring.first());
    active_key
        .zip(server.settings.gossip_key)
        .is_some_and(|(active_key, configured_key)| *active_key != configured_key)
}

fn stale_key_finding(view: &View) -> Option<Finding> {
    let stale_servers = view.servers_where(has_stale_key);
    if stale_servers.is_empty() {
        return None;
    }
    let fix = if view.objects.consul_secure_pod.is_some() {
        advice![
            "this makes all agents use the key of the Secret, without a restart",
            commands::use_stored_gossip_key(view)
        ]
    } else {
        advice![
            "switch all agents to the key in the encrypt setting:",
            Advice::example("consul keyring -install=KEY"),
            Advice::example("consul keyring -use=KEY"),
            "or set encrypt to the key in serf/local.keyring"
        ]
    };
    Some(Finding::for_stateful_set(
        view,
        format!("stale gossip key on {}", names(stale_servers)),
        fix,
    ))
}

#[cfg(test)]
pub(super) mod tests {
    use crate::checks::causes;
    use crate::checks::fixtures::*;

    pub const CASES: &[CheckCase] = &[(
        "SecretUnusable",
        |view| add_consul_secure_warning(view, JUST_NOW),
        |view| add_consul_secure_warning(view, LONG_AGO),
    )];

    /// Adds a ready `consul-secure` Pod that logged a warning at `time`.
    fn add_consul_secure_warning(view: &mut View, time: &str) {
        add_consul_secure(view);
        view.objects.consul_secure_log = vec![LogLine {
            time: time.parse().unwrap(),
            text: format!("WARN text reason={}", Reason::SecretUnusable),
        }];
    }

    /// Returns a cluster whose servers have these keyrings, and are configured with the gossip key
    /// `"new"` from the Secret.
    pub fn cluster_with_keyrings(keyrings: [&[&str]; 3]) -> View {
        let mut view = example_cluster(3);
        add_consul_secure(&mut view);
        for (ordinal, keys) in keyrings.into_iter().enumerate() {
            let spec = view.objects.pod_spec_of(&view.servers[ordinal].name);
            patch_pod(
                &mut view,
                ordinal,
                json!({"spec": {"volumes": spec.volumes}}),
            );
            view.servers[ordinal].settings.gossip_key = Some(KeyId::of("new"));
            disk(&mut view, ordinal).keyring = keys.iter().map(|key| KeyId::of(key)).collect();
        }
        view
    }

    #[test]
    fn reports_gossip_secret_without_a_key() {
        let mut view = cluster_with_keyrings([&[]; 3]);
        assert_eq!(reported_checks(&view), [""; 0]);
        for server in &mut view.servers {
            server.settings.gossip_key = None;
        }
        assert_eq!(reported_checks(&view), ["SecretUnusable"]);
        // The rollout that adds the Secret has not reached this server.
        let data = json!({"name": "data", "persistentVolumeClaim": {"claimName": "data"}});
        patch_pod(&mut view, 0, json!({"spec": {"volumes": [data]}}));
        assert_eq!(reported_checks(&view), [""; 0]);
    }

    #[test]
    fn keyring_is_moved_aside_on_a_server_that_missed_a_rotation() {
        // Raft needs no gossip, so that server may still follow the leader.
        for follows_leader in [true, false] {
            let mut view = cluster_with_keyrings([&["new"], &["new"], &["old"]]);
            if !follows_leader {
                agent(&mut view, 2).leader = None;
            }
            assert_eq!(reported_checks(&view), ["GossipKeyDiffers"]);
            let fix = findings(&view).remove(0).1.fix.to_string();
            assert_eq!(fix.matches("serf/*.keyring").count(), 1, "{fix}");
            assert!(
                fix.contains(&format!("delete pod {}", view.servers[2].name)),
                "{fix}"
            );
        }
    }

    #[test]
    fn stale_key_is_reported_before_it_blocks_a_join() {
        assert_eq!(
            reported_checks(&cluster_with_keyrings([&["new", "old"]; 3])),
            [""; 0]
        );
        for (keyrings, is_cause) in [
            ([&["old"][..], &["old"], &["old"]], false),
            ([&["old"], &["old"], &["new"]], true),
            // A rescue has added both keys to every keyring, so the server is about to join.
            ([&["old", "new"], &["old", "new"], &["new", "old"]], false),
        ] {
            let mut view = cluster_with_keyrings(keyrings);
            agent(&mut view, 2).leader = None;
            assert_eq!(reported_checks(&view), ["GossipKeyDiffers"], "{keyrings:?}");
            assert_eq!(!causes(&view).is_empty(), is_cause, "{keyrings:?}");
            assert!(
                findings(&view)[0]
                    .1
                    .fix
                    .to_string()
                    .contains("rotate gossip-key --from-secret")
            );
        }
    }
}
