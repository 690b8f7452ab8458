//! `convene backup`, `convene replace-disk` and `convene rotate`: run manually from the operator's
//! workstation. A command that lacks `--yes` exits with 1. The reason of a failure determines every
//! other exit code.

use super::doctor::collector_for;
use crate::cli::operations::{BackupCommand, OperationArgs, ReplaceDiskArgs, RotateCommand};
use convene_kubernetes::stateful_set::Ordinal;
use convene_operations::backup::{self, RestoreRequest};
use convene_operations::replace_disk::{self, ReplaceRequest};
use convene_operations::rotate::{self, Credential, RotateRequest, RotationStep};
use convene_operations::{Consent, Operation, until_interrupted};
use convene_report::{Code, Failure, Reason, terminal};
use std::process::ExitCode;

pub(super) async fn backup(command: &BackupCommand) -> Result<ExitCode, Failure> {
    Ok(until_interrupted(run_backup(command)).await?.into())
}

async fn run_backup(command: &BackupCommand) -> Result<Code, Failure> {
    match command {
        BackupCommand::Now { image, operation } => {
            backup::now(begin(operation, None).await?, image.as_deref()).await
        }
        BackupCommand::List { operation } => backup::list(begin(operation, None).await?).await,
        BackupCommand::Restore {
            backup: None,
            yes: true,
            ..
        } => Err(Failure::new(
            Reason::InvalidConfiguration,
            "--yes needs the backup's name, because a newer backup may already have the damage. \
             Run the command without --yes, or choose a name from `convene backup list`",
        )),
        BackupCommand::Restore {
            backup,
            keys,
            yes,
            operation,
        } => {
            let request = RestoreRequest {
                backup: backup.as_deref(),
                keys: keys.as_deref(),
                consent: consent(*yes),
            };
            backup::restore(begin(operation, None).await?, request).await
        }
    }
}

pub(super) async fn replace_disk(args: &ReplaceDiskArgs) -> Result<ExitCode, Failure> {
    let request = ReplaceRequest {
        // Accept `kubectl get -o name` output.
        pod: args.pod.strip_prefix("pod/").unwrap_or(&args.pod),
        starts_over: args.start_over,
        consent: consent(args.yes),
    };
    let stateful_set = Ordinal::of_pod(request.pod).map(|it| it.stateful_set);
    let code = until_interrupted(async {
        let operation = begin(&args.operation, stateful_set.as_deref()).await?;
        replace_disk::replace_disk(operation, request).await
    });
    Ok(code.await?.into())
}

pub(super) async fn rotate(command: &RotateCommand) -> Result<ExitCode, Failure> {
    let (step, args) = match command {
        RotateCommand::GossipKey {
            from_secret: true,
            rotation,
            ..
        } => (RotationStep::UseStoredGossipKey, rotation),
        RotateCommand::GossipKey {
            retire, rotation, ..
        } => (step(Credential::GossipKey, *retire), rotation),
        RotateCommand::ManagementToken { retire, rotation } => {
            (step(Credential::ManagementToken, *retire), rotation)
        }
        RotateCommand::Token {
            token,
            retire,
            rotation,
        } => (step(Credential::AgentToken(token), *retire), rotation),
        RotateCommand::Ca { phase, rotation } => (RotationStep::Ca(*phase), rotation),
    };
    let request = RotateRequest {
        step,
        is_forced: args.force,
        consent: consent(args.yes),
    };
    let code = until_interrupted(async {
        rotate::rotate(begin(&args.operation, None).await?, request).await
    });
    Ok(code.await?.into())
}

fn step(credential: Credential, retire: bool) -> RotationStep {
    if retire {
        RotationStep::Retire(credential)
    } else {
        RotationStep::Add(credential)
    }
}

fn consent(yes: bool) -> Consent {
    if yes {
        Consent::Given
    } else {
        Consent::Missing
    }
}

/// Finds the servers. `stateful_set` applies unless the flags name one.
async fn begin(args: &OperationArgs, stateful_set: Option<&str>) -> Result<Operation, Failure> {
    terminal::wrap_for(std::io::stdout());
    Operation::begin(
        collector_for(&args.cluster, stateful_set).await?,
        args.timeout,
    )
    .await
}
