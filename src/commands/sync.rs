//! `convene sync`: container beside a client agent. Exit code 64 if this Pod is not found, 69
//! without the Kubernetes API.

use crate::cli::DataDirArg;
use crate::server::run::process::Signals;
use crate::server::run::until_stopped;
use crate::settings::Config;
use crate::volume::DataDir;
use convene_consul::access::{AgentClient, Endpoint};
use convene_consul::agent_config::DEFAULT_DATA_DIR;
use convene_controllers::sync::Sync;
use convene_kubernetes::Kube;
use convene_report::{Failure, Reason};
use k8s_openapi::api::core::v1::Pod;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;
use tokio::time::sleep;
use tracing::warn;

/// The first pause before convene tries again to read this Pod. Each further one is twice as long.
const RETRY: Duration = Duration::from_secs(2);
/// The longest pause, for example while the ClusterRole is missing.
const MAX_RETRY: Duration = Duration::from_secs(30);

pub(super) async fn sync(args: &DataDirArg) -> Result<ExitCode, Failure> {
    let mut signals = Signals::install()?;
    let data_dir = args.data_dir.as_deref();
    let data_dir = data_dir.unwrap_or(Path::new(DEFAULT_DATA_DIR));
    // The agent keeps its services when this process exits.
    until_stopped(&mut signals, keep_in_sync(data_dir))
        .await
        .unwrap_or(Ok(ExitCode::SUCCESS))
}

/// Returns only if it cannot begin.
async fn keep_in_sync(data_dir: &Path) -> Result<ExitCode, Failure> {
    let config = read_config(data_dir)?;
    warn_of_missing_authority(&config.agent_client);
    // Without retries in the client, a watch reports an answer such as 503 at once.
    let kube = Kube::new(config.namespace.as_deref(), false).await?;
    let pod = read_this_pod(&kube, &config.pod_name).await?;
    // Read the agent's settings again in each round, since the agent's container may start later
    // than this one.
    let sync = Sync::new(kube, pod, || {
        read_config(data_dir).map_or_else(|_| config.agent_client.clone(), |now| now.agent_client)
    });
    match sync.run().await {}
}

/// Warns if HTTPS to another host accepts any certificate, although nobody has asked for that.
fn warn_of_missing_authority(agent: &AgentClient) {
    let is_https = matches!(agent.local, Endpoint::Tcp { tls: true, .. });
    let has_authority = agent.tls.ca_file.is_some() || agent.tls.ca_path.is_some();
    if agent.is_remote && is_https && !has_authority && !agent.tls.unverified {
        warn!(
            reason = %Reason::ConfigurationUnclear,
            "the agent's certificate is not verified, so whoever answers at CONSUL_HTTP_ADDR gets \
             the token. Set CONSUL_CACERT, or accept that with CONSUL_HTTP_SSL_VERIFY=false"
        );
    }
}

/// Reads this Pod. Tries again until the Kubernetes API answers.
async fn read_this_pod(kube: &Kube, name: &str) -> Result<Pod, Failure> {
    let mut pause = RETRY;
    loop {
        match kube.get::<Pod>(name).await {
            Ok(Some(pod)) => return Ok(pod),
            Ok(None) => {
                let message = format!(
                    "there is no Pod {name} in namespace {}: set POD_NAME to this Pod's name",
                    kube.namespace
                );
                return Err(Failure::new(Reason::InvalidConfiguration, message));
            }
            Err(error) => {
                warn!(
                    reason = %error.reason(), %error,
                    "could not read this Pod to find its node; trying again"
                );
            }
        }
        sleep(pause).await;
        pause = MAX_RETRY.min(pause * 2);
    }
}

fn read_config(data_dir: &Path) -> Result<Config, Failure> {
    let state = DataDir::open(data_dir)
        .and_then(|data| data.state())
        .ok()
        .flatten();
    Config::for_sync(state.as_ref(), data_dir)
        .map_err(|error| Failure::new(Reason::InvalidConfiguration, error))
}
