//! Formats the commands that the tools print, so that they select the same servers.

use crate::model::View;
use convene_kubernetes::this_pod::is_in_pod;
use convene_pod::shell::is_convene;
use convene_report::quoted;
use std::path::Path;

/// Returns the `convene rescue` command for these servers.
pub fn rescue_command(view: &View) -> String {
    convene_command(view, "rescue")
}

/// Returns a command of convene's CLI for these servers. `words` must already be quoted.
pub fn convene_command(view: &View, words: &str) -> String {
    let (flags, namespace) = (cluster_flags(view), &view.kubectl.namespace);
    format!(
        "{} {words}{flags} --namespace={namespace} {}",
        convene_invocation(),
        view.name
    )
}

/// Returns the command that the user invokes convene with. Inside a Pod this is plain `convene`:
/// the container has no `kubectl`, so the command must be run on the user's workstation.
fn convene_invocation() -> String {
    let argv0 = std::env::args().next().unwrap_or_default();
    if Path::new(&argv0).ends_with("kubectl-convene") {
        "kubectl convene".to_owned()
    } else if is_convene(&argv0) && !is_in_pod() {
        quoted(&argv0)
    } else {
        "convene".to_owned()
    }
}

/// Formats the flags that select the cluster, each after a space.
pub fn cluster_flags(view: &View) -> String {
    view.kubectl
        .cluster_flags()
        .iter()
        .map(|flag| format!(" {}", quoted(flag)))
        .collect()
}

/// Returns the command that exports the management token from the Secret of a known chart. It
/// clears `CONSUL_HTTP_TOKEN_FILE`, which would take precedence.
pub fn export_token_command(view: &View) -> Option<String> {
    let secret = match view.name.strip_suffix("-server") {
        Some(prefix) if view.objects.is_hashicorps_chart() => {
            format!("{prefix}-bootstrap-acl-token")
        }
        _ if view.objects.consul_secure_pod.is_some() => "consul-management-acl".to_owned(),
        _ => return None,
    };
    let get = ["get", "secret", &secret, "-o", "jsonpath={.data.token}"];
    Some(format!(
        "export CONSUL_HTTP_TOKEN_FILE= CONSUL_HTTP_TOKEN=$({} | base64 -d)",
        view.kubectl.command_line(&get)
    ))
}
