//! Lists the flags that `deploy/hashicorp-chart/upgrade.sh` passes to the next run of `inject`,
//! because Helm does not remember a post-renderer.

use crate::options::Options;
use crate::plan::token::TOKEN_VAR;
use crate::read::Servers;
use crate::values::items;

/// The decisions that an already injected input can determine without a flag.
pub(super) struct InEffect {
    pub has_services: bool,
    pub has_fast_failover: bool,
    pub has_init_container: bool,
}

/// Returns the flags that turn the chart's own manifest into this output, separated by spaces.
/// `--lose-data` is left out, because consent applies to one run.
pub(super) fn list(servers: &Servers, options: &Options, image: &str, choices: InEffect) -> String {
    let pod_services = options.pod_services.unwrap_or(choices.has_services);
    let mut flags = vec![
        format!("--image={image}"),
        format!("--pod-services={pod_services}"),
    ];
    if let Some((name, key)) = token_secret(servers, options) {
        flags.push(format!("--token-secret={name}:{key}"));
    }
    if choices.has_fast_failover {
        flags.push("--fast-failover=true".to_owned());
    }
    if choices.has_init_container {
        flags.push("--init-container".to_owned());
    }
    flags.join(" ")
}

/// Returns the Secret's name and key, from the flag or from the variable that an earlier run added.
fn token_secret<'a>(servers: &Servers<'a>, options: &'a Options) -> Option<(&'a str, &'a str)> {
    if let Some(secret) = &options.token_secret {
        return Some((&secret.name, &secret.key));
    }
    let variable = items(&servers.container()["env"]).find(|it| it["name"] == TOKEN_VAR)?;
    let reference = &variable["valueFrom"]["secretKeyRef"];
    reference["name"].as_str().zip(reference["key"].as_str())
}
