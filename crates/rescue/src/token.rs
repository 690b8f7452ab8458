//! Tells the operator where to find an ACL token.

use convene_cluster::model::View;

/// Asks for a management token, with the command that reads it if a known chart has stored one.
pub fn token_advice(view: &View) -> String {
    let advice = "Set CONSUL_HTTP_TOKEN to a management token, and run the rescue again.";
    match export_token_command(view) {
        Some(command) => format!("{advice} The chart stores one in a Secret:\n   {command}"),
        None => advice.to_owned(),
    }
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
