//! Reads from the person's kuberc file whether convene itself may run login plugins.

use convene_consul::variable;
use convene_kubernetes::LoginPlugins;
use serde::Deserialize;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Preferences {
    credential_plugin_policy: Option<String>,
}

/// Only `kubectl` applies a list of allowed plugins. So with any limit, convene runs none, and
/// neither with a file that it cannot read.
pub fn login_plugins() -> LoginPlugins {
    let allows_all = match file().map(std::fs::read_to_string) {
        None => true,
        Some(Ok(text)) => allows_all(&text),
        Some(Err(error)) => error.kind() == ErrorKind::NotFound,
    };
    if allows_all {
        LoginPlugins::Allowed
    } else {
        LoginPlugins::Limited
    }
}

/// Returns the file that `kubectl` reads, unless the person has turned that off.
fn file() -> Option<PathBuf> {
    if variable("KUBECTL_KUBERC").as_deref() == Some("false") {
        return None;
    }
    match variable("KUBERC") {
        Some(file) => (file != "off").then(|| file.into()),
        None => Some(Path::new(&variable("HOME")?).join(".kube/kuberc")),
    }
}

fn allows_all(text: &str) -> bool {
    serde_saphyr::from_multiple::<Preferences>(text).is_ok_and(|documents| {
        documents.iter().all(|preferences| {
            let policy = preferences.credential_plugin_policy.as_deref();
            matches!(policy, None | Some("" | "AllowAll"))
        })
    })
}
