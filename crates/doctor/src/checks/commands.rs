//! Builds the commands that the fixes share, so that a command that has been run once works in
//! every fix.
//!
//! A command that can lose data is built only as a destructive step: its function takes the
//! condition, or checks the cluster itself.
//!
//! Users share this output, so a fix never repeats an argument, a script or an environment value
//! that it does not change. Quote any value that Kubernetes has not validated as a name.

mod consul;
mod flags;
mod inspect;
mod objects;
mod rollout;

pub(super) use consul::*;
pub(super) use flags::replace_flag;
pub(super) use inspect::*;
pub(super) use objects::*;
pub(super) use rollout::*;

use convene_cluster::invocation::cluster_flags;
pub(super) use convene_cluster::invocation::{convene_command, rescue_command};
use convene_cluster::model::View;
use convene_cluster::model::slow::SETTLE_TIME;
use convene_consul::quorum::is_majority;
use convene_report::{Advice, advice, quoted};
use serde_json::Value;

/// The comment that precedes every patch command.
pub const UPDATE_MANIFEST_HINT: &str =
    "change your manifest too, or the next kubectl apply may undo this";

/// Doubles a Kubernetes quantity, such as `1.5Gi`.
pub fn doubled(quantity: &str) -> Option<String> {
    let unit = quantity
        .trim_start_matches(|character: char| character.is_ascii_digit() || character == '.');
    let number: f64 = quantity.strip_suffix(unit)?.parse().ok()?;
    Some(format!("{}{unit}", 2.0 * number))
}

/// Returns the fix as a Helm value if HashiCorp's chart installed the servers, because `helm
/// upgrade` would undo a patch. Returns `otherwise` for any other installation.
pub fn helm_fix_or(view: &View, value: &str, otherwise: Advice) -> Advice {
    let release = view.objects.label_or_annotation("release");
    let Some(release) = release.filter(|_| view.objects.is_hashicorps_chart()) else {
        return otherwise;
    };
    let change = format!("change the values of the Helm release {release}: {value}");
    if !view.objects.is_injected() {
        return change.into();
    }
    advice![
        change,
        "upgrade with this script from convene's repository, because a plain helm upgrade removes \
         convene: docs/hashicorp-chart.md#upgrade-a-release-with-the-post-renderer",
        Advice::example(upgrade_script(view, " --values=FILE"))
    ]
}

/// Formats the script that upgrades this release of HashiCorp's chart with the post-renderer. Each
/// of `flags` must follow a space.
pub fn upgrade_script(view: &View, flags: &str) -> String {
    let release = view.objects.label_or_annotation("release");
    format!(
        "deploy/hashicorp-chart/upgrade.sh{} --namespace={} --release={}{flags}",
        cluster_flags(view),
        view.kubectl.namespace,
        quoted(release.unwrap_or("consul"))
    )
}

/// Prints a recovery plan.
pub fn rescue(view: &View) -> Advice {
    Advice::command(rescue_command(view))
}

/// Like [`rescue`], with a flag that executes the plan or gives up data.
pub fn rescue_with(view: &View, flag: &str, condition: &str) -> Advice {
    Advice::command(format!("{} {flag}", rescue_command(view))).only_if(condition)
}

/// Returns the fix for servers that have no leader.
pub fn wait_or_rescue(view: &View) -> Advice {
    // Advise only waiting if the running servers need the slow ones to reach a majority.
    let slow = view.slow_servers();
    let possibly_running = view.servers.iter().filter(|server| !server.is_down());
    if !slow.is_empty() && !is_majority(possibly_running.count(), view.servers.len()) {
        return wait_for_pods(view, &slow);
    }
    if view.settling_servers().is_empty() {
        return rescue(view);
    }
    let seconds = SETTLE_TIME.as_secs();
    advice![
        format!("some servers have just started, so first wait {seconds} s"),
        rescue(view)
    ]
}

/// Formats JSON as one shell word.
fn quoted_json(value: &Value) -> String {
    // A single quote would end the shell quoting, so use its JSON escape.
    format!("'{}'", value.to_string().replace('\'', "\\u0027"))
}

/// Returns a `kubectl` command for the servers' cluster and namespace.
fn kubectl(view: &View, arguments: &str) -> Advice {
    Advice::command(kubectl_line(view, arguments))
}

/// Like [`kubectl`], for a part of a longer command.
fn kubectl_line(view: &View, arguments: &str) -> String {
    format!(
        "{} -n {} {arguments}",
        plain_kubectl(view),
        view.kubectl.namespace
    )
}

/// Like [`kubectl`], without the servers' namespace.
fn cluster_kubectl(view: &View, arguments: &str) -> Advice {
    Advice::command(format!("{} {arguments}", plain_kubectl(view)))
}

/// Returns `kubectl` for this cluster, without a namespace.
fn plain_kubectl(view: &View) -> String {
    if view.kubectl.has_cluster_flags {
        format!("kubectl{}", cluster_flags(view))
    } else {
        "kubectl".to_owned()
    }
}

/// Returns the command that runs `command` in the Consul container of a server.
fn exec(view: &View, server: &str, command: &str) -> String {
    kubectl_line(
        view,
        &format!(
            "exec {server} -c {} -- {command}",
            view.objects.container().name
        ),
    )
}
