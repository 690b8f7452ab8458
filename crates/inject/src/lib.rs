//! Adds convene to the Consul servers in a manifest: `convene inject`.
//!
//! Objects are edited as untyped JSON values, because typed structs would drop unknown fields. Only
//! what is missing gets added, so the command is idempotent.

// Indexing a JSON value does not panic here: a read yields null if the key is missing, and the code
// checks a value's type before modifying it. A mutable index inserts a missing key as null, so use
// a mutable index only for assignment.
#![allow(clippy::indexing_slicing)]

mod changes;
mod documents;
mod edit;
mod objects;
mod options;
mod placement;
mod ports;
mod script;
mod stateful_set;
mod template;
mod typed;
mod values;
mod version;
mod yaml;

pub use options::{Options, SecretKey};

use changes::Changes;
use convene_report::Failure;
use documents::Manifest;
use objects::update_generated;
use serde_json::Value;
use stateful_set::ServerSet;
use typed::TypedObjects;
use values::name;

/// The output of [`inject`].
#[derive(Debug)]
pub struct Injected {
    pub manifest: String,
    /// General remarks, such as dropped comments. Then, for each StatefulSet of servers, a summary
    /// of the changes, the warnings and the next steps.
    pub report: Vec<String>,
}

/// Adds convene to each StatefulSet of Consul servers. `image` is convene's container image.
pub fn inject(text: &str, image: &str) -> Result<Injected, Failure> {
    inject_with_options(text, image, &Options::default())
}

/// Like [`inject`], with the user's choices.
pub fn inject_with_options(
    text: &str,
    image: &str,
    options: &Options,
) -> Result<Injected, Failure> {
    let mut manifest = Manifest::read(text)?;
    let input: Vec<Value> = manifest.objects().cloned().collect();
    let (mut report, mut summaries) = (Vec::new(), Vec::new());
    // Iterate in reverse, because inserting objects before a StatefulSet shifts later positions.
    for position in manifest.positions().into_iter().rev() {
        let set = manifest.get_mut(position);
        let Some(set) = set.filter(|object| object["kind"] == "StatefulSet") else {
            continue;
        };
        let title = format!("statefulset/{}", name(set));
        let before = set.clone();
        let objects = TypedObjects::read(&before, &input);
        let Some(servers) = ServerSet::find(&before, &input, &objects)? else {
            if !objects.may_run_consul() {
                continue;
            }
            report.push(format!(
                "{title}: skipped, since neither its commands nor the ConfigMaps in this manifest \
                 configure a Consul server. If it may run servers, add their ConfigMap to the \
                 input, or the flag -server to their command"
            ));
            continue;
        };
        let chosen = servers.with_options(options, image)?;
        let objects = TypedObjects::read(&chosen, &input);
        let servers = servers.read_again(&chosen, &objects)?;
        *set = servers.with_convene(image);
        let after = set.clone();
        let mut changes = Changes::between(&before, &after);
        for position in manifest.positions() {
            let Some(object) = manifest.get_mut(position) else {
                continue;
            };
            if servers.extend_binding(object) {
                changes.record_updated(object, ": also binds the new ServiceAccount");
            }
            if servers.publish_unready_pods(object) {
                changes.record_updated(
                    object,
                    ": set publishNotReadyAddresses, since a start script may wait for a \
                     server's DNS name. DNS now also returns unready and terminating Pods",
                );
            }
        }
        let mut new_objects = Vec::new();
        for companion in servers.companion_objects()? {
            match manifest.find(&companion) {
                None => {
                    changes.record_created(&companion);
                    new_objects.push(companion);
                }
                Some(existing) => {
                    if update_generated(existing, &companion) {
                        changes.record_updated(existing, "");
                    }
                }
            }
        }
        manifest.insert(position, new_objects);
        let output: Vec<Value> = manifest.objects().cloned().collect();
        let mut lines = vec![format!("{title}:")];
        lines.extend(changes.list());
        lines.extend(servers.notes(&changes, &TypedObjects::read(&after, &output)));
        summaries.push(lines.join("\n  "));
    }
    report.reverse();
    report.extend(
        input
            .iter()
            .filter_map(|object| deployment_note(object, &input)),
    );
    if report.is_empty() && summaries.is_empty() {
        report.push("unchanged, since the manifest has no StatefulSet that runs Consul".to_owned());
    }
    if manifest.remove_api_server_fields() {
        report.push("removed server-generated fields, such as `uid` and `status`".to_owned());
    }
    let (manifest, dropped_comment_lines) = manifest.print()?;
    if !dropped_comment_lines.is_empty() {
        let lines: Vec<String> = dropped_comment_lines
            .iter()
            .map(ToString::to_string)
            .collect();
        report.push(format!(
            "dropped the comments on lines {}",
            lines.join(", ")
        ));
    }
    // The warnings and next steps come last, where they are seen.
    report.extend(summaries.into_iter().rev());
    Ok(Injected { manifest, report })
}

/// Returns advice if `object` is a Deployment of Consul servers, which `inject` does not modify.
fn deployment_note(object: &Value, input: &[Value]) -> Option<String> {
    if object["kind"] != "Deployment"
        || matches!(
            ServerSet::find(object, input, &TypedObjects::read(object, input)),
            Ok(None)
        )
    {
        return None;
    }
    Some(format!(
        "deployment/{}: unchanged, since a Deployment gives its Pods neither stable names nor \
         their own volumes. Move these servers to a StatefulSet, or add `convene run` manually: \
         docs/migrate.md#a-deployment",
        name(object)
    ))
}
