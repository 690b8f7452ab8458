//! `convene init -- consul agent …`, for an init container. It exits with 0 as soon as the agent
//! can start safely.

use super::{install, log_config_warnings, variables};
use crate::cli::InitArgs;
use crate::lifecycle::cluster::pending_recovery::archive_log_if_at_risk;
use crate::lifecycle::context::Context;
use crate::lifecycle::kubernetes::KubeApi;
use crate::lifecycle::process::SignalReceiver;
use crate::lifecycle::run::{stand_in, unless_terminated};
use crate::lifecycle::start::prepare;
use crate::settings::{Config, Environment, Resolved, Role, data_dir_of};
use convene_consul::config::command::{AgentCommand, RENDERED_CONFIG};
use convene_pod::{Agent, agent_container, checks};
use convene_report::{Failure, Reason};
use k8s_openapi::api::core::v1::Pod;
use std::process::ExitCode;
use std::time::Duration;
use tokio::time::timeout;
use tracing::info;

/// How long a client waits for its Pod object, which is only needed for warnings.
const CLIENT_POD_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn init(args: InitArgs) -> Result<ExitCode, Failure> {
    let mut signals = SignalReceiver::install()?;
    if let Some(directory) = &args.install {
        install::install(directory)?;
    }
    let command = AgentCommand::read(args.command)?;
    variables::warn_for_init_container(&command);
    // Config files that are mounted only in the agent's container cannot be read here. That is
    // acceptable if the flags and the readable files set `server` and `data_dir`.
    let has_required_keys = ["server", "data_dir"]
        .iter()
        .all(|key| command.config.get(key).is_some());
    if !command.persists_data || !command.read_errors.is_empty() && !has_required_keys {
        let read_errors = command.read_errors.join("; ");
        let why = if read_errors.is_empty() {
            "with -dev, Consul keeps no data"
        } else {
            &read_errors
        };
        return Err(Failure::new(
            Reason::InvalidConfiguration,
            format!("cannot prepare the agent: {why}"),
        ));
    }
    let env = Environment::read(data_dir_of(&command.config));
    // This first config only serves to find the Pod, which is an input of the final one.
    let preliminary = Resolved::for_init(&args.start, &command, &env, None);
    let config = &preliminary.config;
    // Only fail if `--expect` was passed as a flag, because clients may inherit CONVENE_EXPECT from
    // an environment that they share with the servers.
    if config.is_client() && args.start.expect.is_some() && args.has_expect_flag {
        return Err(Failure::new(
            Reason::NotAServer,
            "--expect is for servers, but the init container's command describes a client. Add \
             -server to that command. If a config file sets `server = true`, you can instead \
             mount it in the init container, and add its -config-dir or -config-file. For a \
             client, remove --expect",
        ));
    }
    log_config_warnings(&preliminary);
    let preparation = async {
        let kube = KubeApi::new(config.namespace()).await;
        let pod = read_this_pod(config, &kube).await.and_then(|pod| pod.spec);
        let agent = pod
            .as_ref()
            .and_then(|pod| Some(Agent::read(pod, agent_container(pod, &[])?, &[])));
        let resolved = Resolved::for_init(&args.start, &command, &env, agent.as_ref());
        let context = Context::with_kube(resolved, kube).await?;
        if let Some(agent) = &agent {
            check_agent_container(&context, agent).await;
        }
        let prepared = prepare(&context, None).await?;
        stand_in::log_start_without_stand_in(&context.config);
        if prepared.config.is_written {
            info!(
                role = ?context.config.role(),
                file = %context.data.path.join(RENDERED_CONFIG).display(),
                "wrote the agent's config"
            );
        }
        archive_log_if_at_risk(&context).await
    };
    match unless_terminated(&mut signals, preparation).await {
        Ok(result) => result.map(|()| ExitCode::SUCCESS),
        Err(code) => Ok(code),
    }
}

/// Compares the agent's container with what this init container prepares.
async fn check_agent_container(context: &Context, agent: &Agent<'_>) {
    variables::warn_for_agent_container(agent);
    for (reason, mistake) in [
        (Reason::ConfigNotLoaded, checks::config_not_loaded(agent)),
        (Reason::InitMismatch, checks::init_mismatch(agent)),
    ] {
        if let Some(mistake) = mistake {
            context.events.warn(reason, &mistake.to_string()).await;
        }
    }
}

/// Fetches this Pod in order to inspect the agent's container. `None` on any failure.
async fn read_this_pod(config: &Config, kube: &KubeApi) -> Option<Pod> {
    let pod_request = kube.get(config.pod_name());
    match config.role() {
        Role::Server => pod_request.await.ok()?,
        Role::Client => timeout(CLIENT_POD_TIMEOUT, pod_request).await.ok()?.ok()?,
    }
}
