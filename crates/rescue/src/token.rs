//! Tells the operator where to find an ACL token.

use convene_cluster::invocation::export_token_command;
use convene_cluster::model::View;

/// Asks for a management token, with the command that reads it if a known chart has stored one.
pub fn token_advice(view: &View) -> String {
    let advice = "Set CONSUL_HTTP_TOKEN to a management token, and run the rescue again.";
    match export_token_command(view) {
        Some(command) => format!("{advice} The chart stores one in a Secret:\n   {command}"),
        None => advice.to_owned(),
    }
}
