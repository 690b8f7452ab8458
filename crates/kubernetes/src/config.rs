//! Loads the client configuration from a kubeconfig file or from the Pod's ServiceAccount.
//!
//! This replaces `Config::infer` and `Kubeconfig::read`. If `HOME` is unset, those call
//! `getpwuid_r`, which loads NSS plugins and can crash a statically linked glibc.

use crate::Error;
use convene_report::error_chain;
use kube::Config;
use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};
use std::path::{Path, PathBuf};

const SERVICE_ACCOUNT_TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

/// Whether a ServiceAccount token or a file in `KUBECONFIG` exists, even if it is unusable.
pub fn has_credentials() -> bool {
    let kubeconfigs = std::env::var_os("KUBECONFIG").unwrap_or_default();
    std::env::split_paths(&kubeconfigs)
        .chain([SERVICE_ACCOUNT_TOKEN.into()])
        .any(|file| file.try_exists().unwrap_or(true))
}

/// Loads the default kubeconfig, and falls back to the in-cluster configuration. Also returns the
/// name of the context, if there is one.
pub async fn infer() -> Result<(Config, Option<String>), Error> {
    let (mut config, context) = match from_kubeconfig(None, None).await {
        Ok(loaded) => loaded,
        Err(kubeconfig_error) => {
            let config = Config::incluster().map_err(|in_cluster_error| {
                Error::NoAccess(format!(
                    "failed to infer config: in-cluster: ({in_cluster_error}), kubeconfig: \
                     ({kubeconfig_error})"
                ))
            })?;
            (config, None)
        }
    };
    config.apply_debug_overrides();
    Ok((config, context))
}

/// Whether the default kubeconfig may select a cluster. Without a cluster or a current context,
/// kubectl uses the cluster that it runs in.
pub fn may_select_cluster() -> bool {
    let Ok(file) = default_kubeconfig() else {
        return true;
    };
    !file.clusters.is_empty() && file.current_context.is_some()
}

/// Loads the configuration that kubectl's `--kubeconfig` and `--context` select. Also returns the
/// name of the context.
pub async fn from_kubeconfig(
    path: Option<&Path>,
    context: Option<&str>,
) -> Result<(Config, Option<String>), String> {
    let file = path.map_or_else(default_kubeconfig, Kubeconfig::read_from);
    let file = file.map_err(describe)?;
    if file.clusters.is_empty() {
        let files = path.map_or_else(default_files, |path| vec![path.to_owned()]);
        return Err(format!(
            "found no cluster in the kubeconfig files {files:?}"
        ));
    }
    let options = KubeConfigOptions {
        context: context.map(str::to_owned).or(file.current_context.clone()),
        ..KubeConfigOptions::default()
    };
    let config = Config::from_custom_kubeconfig(file, &options).await;
    Ok((config.map_err(describe)?, options.context))
}

/// Reduces a parse error to its position, because its text quotes the file, including tokens.
fn describe(error: KubeconfigError) -> String {
    let KubeconfigError::Parse(error) = error else {
        return error_chain(&error);
    };
    match error.location() {
        Some(at) => format!(
            "the kubeconfig is invalid at line {}, column {}",
            at.line(),
            at.column()
        ),
        None => "the kubeconfig is invalid".to_owned(),
    }
}

/// Returns the files in `KUBECONFIG`, or else `~/.kube/config`.
fn default_files() -> Vec<PathBuf> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    match variable("KUBECONFIG") {
        Some(list) => Vec::from_iter(std::env::split_paths(&list)),
        None => Vec::from_iter(variable("HOME").map(|home| Path::new(&home).join(".kube/config"))),
    }
}

/// Merges the default files. Like kubectl, it skips missing files and an empty `current-context`.
fn default_kubeconfig() -> Result<Kubeconfig, KubeconfigError> {
    default_files()
        .iter()
        .filter(|file| file.exists())
        .try_fold(Kubeconfig::default(), |merged, file| {
            let mut next = Kubeconfig::read_from(file)?;
            next.current_context.take_if(|name| name.is_empty());
            merged.merge(next)
        })
}
