//! Tells the operator where to find an ACL token.

use convene_doctor::cluster::View;

/// Asks for a management token, with the command that reads it if a known chart has stored one.
pub fn token_advice(view: &View) -> String {
    let advice = "Set CONSUL_HTTP_TOKEN to a management token, and run the rescue again.";
    let secret = match view.name.strip_suffix("-server") {
        Some(prefix) if view.objects.is_hashicorps_chart() => {
            format!("{prefix}-bootstrap-acl-token")
        }
        _ if view.objects.consul_secure_pod.is_some() => "consul-management-acl".to_owned(),
        _ => return advice.to_owned(),
    };
    let get = ["get", "secret", &secret, "-o", "jsonpath={.data.token}"];
    format!(
        "{advice} The chart stores one in a Secret:\n   export CONSUL_HTTP_TOKEN=$({} | base64 -d)",
        view.kubectl.command_line(&get)
    )
}
