//! `convene secrets`: runs the controller that creates the cluster's certificates, keys and tokens.
//! Exits with 64 if the Consul config cannot be read, 69 if an RBAC permission is missing, and 78
//! if a Secret or ConfigMap needs manual intervention.

use crate::cli::secrets::SecretsArgs;
use crate::lifecycle::process::SignalReceiver;
use crate::lifecycle::run::unless_terminated;
use convene_consul::env_var;
use convene_consul::http::Endpoint;
use convene_controllers::secrets::{SecretsConfig, SecretsController};
use convene_kubernetes::Kube;
use convene_network::dns::Host;
use convene_report::{Failure, Reason};
use std::process::ExitCode;

/// The default address: the Service that selects all servers.
const DEFAULT_CONSUL_ADDR: &str = "https://consul:8501";

pub(super) async fn secrets(args: SecretsArgs) -> Result<ExitCode, Failure> {
    let mut signals = SignalReceiver::install()?;
    let config = SecretsConfig {
        config_dir: args.config_dir,
        extra_config: args.extra_config,
        policies_dir: args.policies,
        credentials_dir: args.files,
        consul: consul_address()?,
        interval: args.interval,
    };
    let run_controller = async {
        let kube = Kube::new(None, true).await?;
        Err(SecretsController::new(kube, config).run().await)
    };
    unless_terminated(&mut signals, run_controller)
        .await
        .unwrap_or(Ok(ExitCode::SUCCESS))
}

/// Returns the address of the servers' API. It must use HTTPS, because it receives the management
/// token.
fn consul_address() -> Result<Host, Failure> {
    let text = env_var("CONSUL_HTTP_ADDR").unwrap_or_else(|| DEFAULT_CONSUL_ADDR.to_owned());
    match Endpoint::parse(&text, false) {
        Ok(Endpoint::Tcp {
            tls: true, host, ..
        }) => Ok(host),
        _ => Err(Failure::new(
            Reason::InvalidConfiguration,
            "CONSUL_HTTP_ADDR must start with https://, because convene sends the management token \
             to it",
        )),
    }
}
