//! `convene sync`: runs the service sync controller alongside a client agent. Exits with 64 without
//! `--namespaces` or if its own Pod is not found, and 69 if it has no access to the Kubernetes API.

use crate::cli::SyncArgs;
use crate::lifecycle::process::SignalReceiver;
use crate::lifecycle::run::unless_terminated;
use crate::settings::{Environment, Resolved, StartedAgent};
use crate::volume::DataDir;
use convene_consul::config::DEFAULT_DATA_DIR;
use convene_controllers::sync::SyncController;
use convene_controllers::sync::namespaces::Namespaces;
use convene_kubernetes::Kube;
use convene_report::{Failure, Reason};
use k8s_openapi::api::core::v1::Pod;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;
use tokio::time::sleep;
use tracing::warn;

/// The initial delay of the exponential backoff for reading this Pod.
const INITIAL_BACKOFF: Duration = Duration::from_secs(2);
/// The maximum delay, reached for example while the ClusterRole is missing.
const MAX_BACKOFF: Duration = Duration::from_secs(30);

pub(super) async fn sync(args: &SyncArgs) -> Result<ExitCode, Failure> {
    // clap's error for a required flag would not name the environment variable.
    let namespaces = args.namespaces.clone().ok_or_else(|| {
        Failure::new(
            Reason::InvalidConfiguration,
            "set --namespaces or CONVENE_NAMESPACES to the namespaces whose Pods may register \
             services, or to * for all: docs/applications.md#register-pods-as-consul-services",
        )
    })?;
    let mut signals = SignalReceiver::install()?;
    let data_dir = args.data_dir.data_dir.as_deref();
    let data_dir = data_dir.unwrap_or(Path::new(DEFAULT_DATA_DIR));
    // No cleanup is needed on a signal: services stay registered with the agent when this process
    // exits.
    unless_terminated(&mut signals, keep_in_sync(data_dir, namespaces))
        .await
        .unwrap_or(Ok(ExitCode::SUCCESS))
}

/// Runs the controller. Only returns if startup fails.
async fn keep_in_sync(data_dir: &Path, namespaces: Namespaces) -> Result<ExitCode, Failure> {
    let env = Environment::without_data_dir();
    let Resolved { config, consul, .. } = read_config(data_dir, &env)?;
    // Disable client-side retries, so that the watch reports errors such as 503 immediately.
    let kube = Kube::new(config.namespace(), false).await?;
    let pod = read_this_pod(&kube, config.pod_name()).await?;
    // Reload the agent's connection settings on every reconciliation, because the agent's container
    // may start after the controller's.
    let controller = SyncController::new(kube, pod, namespaces, || {
        read_config(data_dir, &env).map_or_else(|_| consul.clone(), |reloaded| reloaded.consul)
    });
    match controller.run().await {}
}

/// Fetches this Pod, retrying with exponential backoff while the Kubernetes API returns errors.
async fn read_this_pod(kube: &Kube, name: &str) -> Result<Pod, Failure> {
    let mut backoff = INITIAL_BACKOFF;
    loop {
        match kube.get::<Pod>(name).await {
            Ok(Some(pod)) => return Ok(pod),
            Ok(None) => {
                let message = format!(
                    "Pod {name} not found in namespace {}: set POD_NAME to this Pod's name",
                    kube.namespace
                );
                return Err(Failure::new(Reason::InvalidConfiguration, message));
            }
            Err(error) => {
                warn!(
                    reason = %error.reason(), %error,
                    "could not read this Pod to find its node; retrying"
                );
            }
        }
        sleep(backoff).await;
        backoff = MAX_BACKOFF.min(backoff * 2);
    }
}

fn read_config(data_dir: &Path, env: &Environment) -> Result<Resolved, Failure> {
    let state = DataDir::open(data_dir)
        .and_then(|data| data.state())
        .ok()
        .flatten();
    let agent = StartedAgent {
        data_dir: data_dir.to_owned(),
        command: None,
        state,
    };
    agent
        .resolve_for_sync(env)
        .map_err(|error| Failure::new(Reason::InvalidConfiguration, error))
}
