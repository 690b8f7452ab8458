//! Adds convene to the Consul servers in a manifest: `convene inject`.
//!
//! Each StatefulSet goes through four stages: `read` finds the servers, `plan` decides on the
//! changes or refuses, `apply` makes them, and `check` examines the output. Objects are edited as
//! untyped JSON values, because typed structs would drop unknown fields.

// Indexing a JSON value does not panic here: a read yields null if the key is missing, and the code
// checks a value's type before modifying it. A mutable index inserts a missing key as null, so use
// a mutable index only for assignment.
#![allow(clippy::indexing_slicing)]

mod apply;
mod check;
mod documents;
mod edit;
mod fields;
mod objects;
mod options;
mod plan;
mod ports;
mod read;
mod rollouts;
mod steps;
mod summary;
mod template;
mod typed;
mod values;
mod version;
mod yaml;

pub use options::{Options, SecretKey};
pub use yaml::MAX_EXPANDED_SIZE;

use convene_report::Failure;
use convene_report::terminal::fitted;
use documents::Manifest;
use plan::Plan;
use read::joins::ServerJoins;
use read::{Servers, may_run_servers};
use rollouts::Rollout;
use serde_json::Value;
use typed::{ConfigMaps, TypedObjects};
use values::name;

/// The output of [`inject`].
#[derive(Debug)]
pub struct Injected {
    pub manifest: String,
    /// General remarks, such as dropped comments. Then, for each StatefulSet of servers, a summary
    /// of the changes and the warnings. Last, the steps for applying the manifest.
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
    let as_entrypoint = Options {
        init_container: false,
        ..options.clone()
    };
    transform(text, image, options).map_err(|mut failure| {
        if options.init_container && transform(text, image, &as_entrypoint).is_ok() {
            failure.message += ". Without --init-container, `inject` accepts this manifest, and \
                                uses convene as the entrypoint";
        }
        failure
    })
}

fn transform(text: &str, image: &str, options: &Options) -> Result<Injected, Failure> {
    let mut manifest = Manifest::read(text)?;
    let input: Vec<Value> = manifest.objects().cloned().collect();
    let config_maps = ConfigMaps::of(&input);
    let joins = ServerJoins::all(&input, &config_maps);
    let (mut report, mut summaries, mut rollouts) = (Vec::new(), Vec::new(), Vec::new());
    let mut steps = Vec::new();
    // Iterate in reverse, because inserting objects before a StatefulSet shifts later positions.
    for (position, set) in manifest.positions().into_iter().zip(&input).rev() {
        if set["kind"] != "StatefulSet" {
            continue;
        }
        let title = values::title(set);
        let objects = TypedObjects::read(set, &config_maps);
        let Some(servers) = Servers::find(set, &input, &objects)? else {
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
        let plan = Plan::new(&servers, &joins, options, image)?;
        let applied = apply::apply(&plan, &mut manifest, position);
        let output: Vec<Value> = manifest.objects().cloned().collect();
        let checked = check::check(&applied.set, &output, options)?;
        rollouts.extend(Rollout::of(&servers, &applied.set));
        let fields = fields::touched(set, &applied);
        let mut lines = vec![format!("{title}:")];
        for (label, texts) in [
            ("-", summary::summarize(set, &plan, &applied)),
            ("changed:", Vec::from_iter(fields.changed.line())),
            ("removed:", Vec::from_iter(fields.removed.line())),
            ("note:", [plan.notes, checked.notes].concat()),
            ("warning:", [plan.warnings, checked.warnings].concat()),
        ] {
            lines.extend(texts.iter().map(|text| format!("{label} {text}")));
        }
        summaries.push(lines.join("\n  "));
        steps.splice(..0, plan.steps);
    }
    report.reverse();
    report.extend(
        input
            .iter()
            .filter_map(|object| deployment_note(object, &input, &config_maps)),
    );
    if report.is_empty() && summaries.is_empty() {
        report.push("unchanged, since the manifest has no StatefulSet that runs Consul".to_owned());
    }
    let generated_fields = Vec::from_iter(manifest.remove_api_server_fields());
    if !generated_fields.is_empty() {
        let fields = generated_fields.join(", ");
        report.push(format!(
            "removed the fields that the API server generates: {fields}"
        ));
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
    // The warnings and steps come last, where they are seen.
    report.extend(summaries.into_iter().rev());
    let mut report = Vec::from_iter(report.iter().map(|text| fitted(text)));
    steps.extend(rollouts::steps(&rollouts));
    report.extend(steps::list(steps));
    Ok(Injected { manifest, report })
}

/// Returns advice if `object` is a Deployment of Consul servers, which `inject` does not modify.
fn deployment_note(object: &Value, input: &[Value], config_maps: &ConfigMaps) -> Option<String> {
    if object["kind"] != "Deployment" || !may_run_servers(object, input, config_maps) {
        return None;
    }
    Some(format!(
        "deployment/{}: unchanged, since a Deployment gives its Pods neither stable names nor \
         their own volumes. Move these servers to a StatefulSet, or add `convene run` manually: \
         docs/migrate.md#a-deployment",
        name(object)
    ))
}
