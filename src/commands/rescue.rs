//! `convene rescue`: run manually from the operator's workstation. Exits with 0 if the cluster is
//! healthy, 1 if it is not, 69 if it could not be inspected, 75 if a retry may help, and 78 if the
//! operator has to make a decision.

use super::doctor::collector;
use crate::cli::tools::RescueArgs;
use convene_consul::env_var;
use convene_report::terminal::{self, fitted};
use convene_report::{Failure, Reason};
use convene_rescue::{Consent, RescueRequest, rescue as rescue_cluster};
use std::process::ExitCode;

pub(super) async fn rescue(args: &RescueArgs) -> Result<ExitCode, Failure> {
    terminal::wrap_for(std::io::stdout());
    if let Some(file) = &args.restore
        && let Err(error) = std::fs::File::open(file)
    {
        let message = format!("--restore: {}: {error}", file.display());
        return Err(Failure::new(Reason::InvalidConfiguration, message));
    }
    let consents = [
        (args.lose_writes, Consent::LoseWrites),
        (args.lose_smaller_cluster, Consent::LoseSmallerCluster),
        (args.reset_acl, Consent::ResetAcl),
    ];
    let flags = [(args.yes, "--yes"), (!args.lost.is_empty(), "--lost")]
        .into_iter()
        .chain(consents.map(|(is_set, consent)| (is_set, consent.flag())))
        .chain([(args.restore.is_some(), "--restore")]);
    // Print each of these flags that an environment variable sets, since the user may have
    // forgotten about the variable.
    for (_, flag) in flags.filter(|(is_set, _)| *is_set) {
        let variable = format!(
            "CONVENE{}",
            flag.replace("--", "-").replace('-', "_").to_uppercase()
        );
        if let Some(value) = env_var(&variable) {
            let notice = format!("{variable}={value} is set, which is equivalent to {flag}.");
            print_line!("{}", fitted(&notice));
        }
    }
    let collector = collector(&args.cluster).await?;
    let request = RescueRequest {
        is_confirmed: args.yes,
        lost: args.lost.iter().cloned().collect(),
        restore: args.restore.clone(),
        allowed: consents
            .into_iter()
            .filter_map(|(is_set, consent)| is_set.then_some(consent))
            .collect(),
        has_token: collector.token().is_some(),
    };
    let code = rescue_cluster(collector, &request, &|line| print_line!("{line}")).await?;
    Ok(code.into())
}
