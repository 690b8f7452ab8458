//! Checks that no message of `convene inject` repeats a secret from the manifest.

use convene_inject::{Options, inject_with_options};
use serde_json::{Value, json};
use support::manifests::without_lists;

const SECRET: &str = "planted-secret";

/// Injects a copy of the manifest that has secrets in its commands, environment and config files.
#[track_caller]
pub fn assert_no_leak(manifest: &str, image: &str, options: &Options) {
    let planted = match serde_saphyr::from_multiple::<Value>(manifest) {
        Ok(mut documents) => {
            documents.iter_mut().for_each(plant);
            json!({"kind": "List", "items": without_lists(documents)}).to_string()
        }
        Err(_) => format!("token: {SECRET}\n{} # {SECRET}", manifest.trim_end()),
    };
    let messages = match inject_with_options(&planted, image, options) {
        Ok(output) => output.report.join("\n"),
        Err(failure) => failure.to_string(),
    };
    assert!(!messages.contains(SECRET), "{messages}");
}

fn plant(value: &mut Value) {
    match value {
        Value::String(script) => {
            *script = script.replace(" agent ", &format!(" agent -encrypt={SECRET} "));
        }
        Value::Array(items) => {
            items.iter_mut().for_each(plant);
            if let Some(index) = items.iter().position(|word| word == "agent") {
                items.insert(index + 1, json!(format!("-encrypt={SECRET}")));
            }
            if items
                .iter()
                .any(|word| word == "leave" || word == "members")
            {
                items.push(json!(format!("-token={SECRET}")));
            }
        }
        Value::Object(fields) => {
            fields.values_mut().for_each(plant);
            if let Some(Value::Object(files)) = fields.get_mut("data") {
                files.insert(
                    "key.hcl".to_owned(),
                    json!(format!("encrypt = \"{SECRET}\"")),
                );
            }
            if let Some(image) = fields.get("image") {
                // The value differs between containers, so that copying it counts as a change.
                let variable = json!({"name": "KEY", "value": format!("{SECRET} {image}")});
                if let Value::Array(env) = fields.entry("env").or_insert(json!([])) {
                    env.push(variable);
                }
            }
        }
        _ => {}
    }
}
