//! Moves a release from Pod IPs to the per-Pod Services and back.

use super::{Addresses, DROP, GUIDE, Release};
use support::agent::ids;
use support::command::variable;
use support::namespace::TOKEN;
use support::namespace::doc_commands::block;
use support::whole_state::Acls;

/// The upgrade command that the docs of 8756b1d5 told users to save.
const PASTED_SCRIPT: &str = r#"
kubectl wait --for=condition=Ready pod -l app=consul,component=server &&
  secret=$(kubectl get secret convene-token --ignore-not-found -o name) &&
  helm upgrade consul hashicorp/consul --version=CHART-VERSION \
    --post-renderer=convene --post-renderer-args=inject \
    --post-renderer-args=--image="$CONVENE_IMAGE" \
    ${secret:+--post-renderer-args=--token-secret=convene-token} \
    --reuse-values --timeout=15m "$@" &&
  kubectl rollout status statefulset consul-server --timeout=15m
"#;

#[test]
fn release_moves_to_the_services_and_back() {
    let release = Release::new(Acls::On);
    let servers = &release.servers;
    let state = release.install(&variable("CONSUL_IMAGE"));
    servers.take_raft_snapshots();
    let before = ids(&release.change(3, PASTED_SCRIPT));
    release.assert_addresses(Addresses::PodIps);

    let heading = "Move an existing release to the Services";
    servers.assert_only_finding("CpuLimit", TOKEN);
    release.change(3, &block(GUIDE, heading, "limits.cpu"));
    release.change(3, &block(GUIDE, heading, "--pod-services=true"));
    release.assert_addresses(Addresses::Services);
    servers.wait_for("the cleanup to be off", || {
        !release.cleans_up_dead_servers()
    });
    release.change_with_all_voters(&block(GUIDE, "What to expect", "suspicion_mult"));
    let multipliers = servers.agent_self_values("/DebugConfig/GossipLANSuspicionMult");
    assert_eq!(multipliers, [100; 3]);

    let take_out = block(GUIDE, DROP, "upgrade.sh")
        .replace("=false", "=false --set-literal 'server.extraConfig={}'");
    release.change_with_all_voters(&take_out);
    let after = release.change(3, &block(GUIDE, DROP, "kubectl delete pod"));
    release.turn_cleanup_on();
    release.assert_addresses(Addresses::PodIps);
    assert_eq!(ids(&after), before);
    servers.assert_no_findings(TOKEN);
    servers.assert_whole_state(&state);
}
