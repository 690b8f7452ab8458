//! `convene secrets`: a container beside the servers. Exit code 64 if Consul's configuration cannot
//! be read, 69 without the right for an object in Kubernetes, 78 if an object needs a person.

use crate::cli::secrets::SecretsArgs;
use crate::server::run::process::Signals;
use crate::server::run::until_stopped;
use convene_consul::access::Endpoint;
use convene_consul::variable;
use convene_controllers::secrets::{Secrets, SecretsConfig};
use convene_kubernetes::Kube;
use convene_network::dns::Host;
use convene_report::{Failure, Reason};
use std::process::ExitCode;

/// The Service that selects all servers.
const CONSUL: &str = "https://consul:8501";

pub(super) async fn secrets(args: SecretsArgs) -> Result<ExitCode, Failure> {
    let mut signals = Signals::install()?;
    let settings = SecretsConfig {
        config_dir: args.config_dir,
        extra_config: args.extra_config,
        policies: args.policies,
        files: args.files,
        consul: consul()?,
        interval: args.interval,
    };
    let work = async {
        let kube = Kube::new(None, true).await?;
        Err(Secrets::new(kube, settings).run().await)
    };
    until_stopped(&mut signals, work)
        .await
        .unwrap_or(Ok(ExitCode::SUCCESS))
}

/// Where the servers' API is. convene sends the management token, so only HTTPS is possible.
fn consul() -> Result<Host, Failure> {
    let text = variable("CONSUL_HTTP_ADDR").unwrap_or_else(|| CONSUL.to_owned());
    match Endpoint::parse(&text, false) {
        Ok(Endpoint::Tcp {
            tls: true, host, ..
        }) => Ok(host),
        _ => Err(Failure::new(
            Reason::InvalidConfiguration,
            "CONSUL_HTTP_ADDR must begin with https://, since convene sends the management token \
             there",
        )),
    }
}
