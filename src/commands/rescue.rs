//! `convene rescue`: run manually from the operator's workstation. Exits with 0 if the cluster is
//! healthy, 1 if it is not, 69 if it could not be inspected, 75 if a retry may help, and 78 if the
//! operator has to make a decision.

use super::doctor::collector;
use crate::cli::tools::RescueArgs;
use convene_report::terminal;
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
    let code = rescue_cluster(collector, &request).await?;
    Ok(code.into())
}
