//! Reads the credential plugin policy from kuberc, the file with the user's kubectl preferences.

use convene_consul::env_var;
use convene_kubernetes::CredentialPlugins;
use serde::Deserialize;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Preferences {
    credential_plugin_policy: Option<String>,
}

/// Whether convene itself may run credential plugins. Only `kubectl` evaluates the allowlist, so
/// any restriction, or an unreadable kuberc, forbids all of them.
pub fn credential_plugins() -> CredentialPlugins {
    let is_unrestricted = match kuberc_path().map(std::fs::read_to_string) {
        None => true,
        Some(Ok(text)) => allows_all_plugins(&text),
        Some(Err(error)) => error.kind() == ErrorKind::NotFound,
    };
    if is_unrestricted {
        CredentialPlugins::Allowed
    } else {
        CredentialPlugins::Restricted
    }
}

/// Returns the path of the kuberc file, unless the user has disabled it.
fn kuberc_path() -> Option<PathBuf> {
    if env_var("KUBECTL_KUBERC").as_deref() == Some("false") {
        return None;
    }
    match env_var("KUBERC") {
        Some(file) => (file != "off").then(|| file.into()),
        None => Some(Path::new(&env_var("HOME")?).join(".kube/kuberc")),
    }
}

fn allows_all_plugins(text: &str) -> bool {
    serde_saphyr::from_multiple::<Preferences>(text).is_ok_and(|documents| {
        documents.iter().all(|preferences| {
            let policy = preferences.credential_plugin_policy.as_deref();
            matches!(policy, None | Some("" | "AllowAll"))
        })
    })
}
