//! Adds convene to the Consul servers in a manifest: `convene inject`.
//!
//! The manifest stays a JSON value, since typed objects would drop the fields that they do not
//! know. Everything is added only where it is missing, so a second run changes nothing.

// Indexing a JSON value returns null if there is nothing. Before a value is changed, its type is
// known. A mutable index inserts a missing key as null, so use one only to assign a value.
#![allow(clippy::indexing_slicing)]

mod changes;
mod documents;
mod form;
mod objects;
mod programs;
mod script;
mod start;
mod stateful_set;
mod values;
mod version;

use changes::Changes;
use convene_report::Failure;
use documents::Manifest;
use serde_json::Value;
use stateful_set::Servers;
use values::{name, update};

/// A manifest with convene.
#[derive(Debug)]
pub struct Injected {
    pub manifest: String,
    /// What has changed in each StatefulSet, with notes for the user. Then what the changed
    /// documents have lost.
    pub report: Vec<String>,
}

/// Adds convene to each StatefulSet of Consul servers. `image` is convene's image.
pub fn inject(text: &str, image: &str) -> Result<Injected, Failure> {
    let mut manifest = Manifest::read(text)?;
    let given: Vec<Value> = manifest.objects().cloned().collect();
    let mut report = Vec::new();
    // Begin with the last object, since new ones go in front of their StatefulSet.
    for place in manifest.places().into_iter().rev() {
        let set = manifest.get_mut(place);
        let Some(set) = set.filter(|object| object["kind"] == "StatefulSet") else {
            continue;
        };
        let title = format!("statefulset/{}", name(set));
        let before = set.clone();
        let Some(servers) = Servers::find(&before, &given)? else {
            report.push(format!(
                "{title}: skipped, since neither its commands nor the ConfigMaps in this manifest \
                 start a Consul server, for example with the flag -server"
            ));
            continue;
        };
        *set = servers.with_convene(image);
        let mut changes = Changes::between(&before, set);
        for position in manifest.places() {
            if let Some(object) = manifest.get_mut(position)
                && servers.extend_binding(object)
            {
                changes.record_object("updated", object, ": also binds the new ServiceAccount");
            }
        }
        let mut new = Vec::new();
        for wanted in servers.other_objects()? {
            match manifest.find(&wanted) {
                None => {
                    changes.record_object("added", &wanted, "");
                    new.push(wanted);
                }
                Some(existing) => {
                    if update(existing, &wanted) {
                        changes.record_object("updated", existing, "");
                    }
                }
            }
        }
        manifest.insert(place, new);
        let mut lines = vec![format!("{title}:")];
        lines.extend(changes.list());
        lines.extend(servers.notes(&changes));
        report.push(lines.join("\n  "));
    }
    report.reverse();
    report.extend(
        given
            .iter()
            .filter_map(|object| deployment_note(object, &given)),
    );
    if report.is_empty() {
        report.push("unchanged, since the manifest has no StatefulSet".to_owned());
    }
    if manifest.remove_server_fields() {
        report.push("removed what the API server had set, such as `uid` and `status`".to_owned());
    }
    let (manifest, lost) = manifest.print()?;
    if !lost.is_empty() {
        let lines: Vec<String> = lost.iter().map(ToString::to_string).collect();
        report.push(format!(
            "removed the comments in the lines {}",
            lines.join(", ")
        ));
    }
    Ok(Injected { manifest, report })
}

/// Says what to do if this object is a Deployment of Consul servers.
fn deployment_note(object: &Value, all: &[Value]) -> Option<String> {
    if object["kind"] != "Deployment" || matches!(Servers::find(object, all), Ok(None)) {
        return None;
    }
    Some(format!(
        "deployment/{}: unchanged, since the Pods of a Deployment keep neither names nor disks of \
         their own. Move these servers to a StatefulSet, or add `convene run` yourself: \
         docs/migrate.md#a-deployment",
        name(object)
    ))
}
