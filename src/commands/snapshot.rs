//! `convene snapshot`: run manually from the operator's workstation. A restore without `--yes`
//! exits with 1. The reason of a failure determines every other exit code.

use super::doctor::collector;
use crate::cli::tools::SnapshotCommand;
use convene_operations::snapshot::{
    RestoreOptions, preview_restore, restore, save, until_interrupted, verify,
};
use convene_report::{Code, Failure, Reason, terminal};
use std::fs::Metadata;
use std::io;
use std::path::Path;
use std::process::ExitCode;

pub(super) async fn snapshot(command: &SnapshotCommand) -> Result<ExitCode, Failure> {
    terminal::wrap_for(io::stdout());
    until_interrupted(run(command)).await
}

async fn run(command: &SnapshotCommand) -> Result<ExitCode, Failure> {
    match command {
        SnapshotCommand::Save { file, cluster } => {
            // The rename would replace a symlink itself, even `/dev/stdout`.
            require_regular_file(file, file.symlink_metadata())?;
            save(collector(cluster).await?.without_key_counts(), file).await?;
        }
        SnapshotCommand::Restore {
            file,
            cluster,
            yes,
            allow_other_servers,
            skip_save,
        } => {
            let options = RestoreOptions {
                allows_other_servers: *allow_other_servers,
                skips_save: *skip_save,
            };
            // The file is read twice, which a pipe does not allow.
            require_regular_file(file, file.metadata())?;
            let file = verify(file).await?;
            let collector = collector(cluster).await?.without_key_counts();
            if !yes {
                preview_restore(collector, &file, options).await?;
                return Ok(Code::Negative.into());
            }
            restore(collector, &file, options).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Rejects `-`, and a path that exists but is not a regular file.
fn require_regular_file(file: &Path, metadata: io::Result<Metadata>) -> Result<(), Failure> {
    if file == "-" || metadata.is_ok_and(|metadata| !metadata.is_file()) {
        let message = format!(
            "{} is not a regular file. Pass the path of the snapshot itself, such as backup.snap",
            file.display()
        );
        return Err(Failure::new(Reason::InvalidConfiguration, message));
    }
    Ok(())
}
