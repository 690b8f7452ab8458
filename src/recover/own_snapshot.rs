//! Lets the running agent make a snapshot, and saves it on the volume.
//!
//! Consul also keeps that snapshot as one of its own, and never applies the log up to there again.
//! It has only committed entries, so it stays if the recovery is cancelled.

use super::this_server::ThisServer;
use crate::server::context::Context;
use crate::server::run::process::HAS_STAND_IN;
use crate::volume::Space;
use convene_consul as consul;
use convene_consul::agent_command::RunningAgent;
use convene_consul::raft_files::Replay;
use convene_report::chain;
use std::error::Error;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

/// How long it may take to save a snapshot. A snapshot has a few hundred MB at most.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Saves a snapshot as a backup, and returns a line about it. The recovery does not need it.
pub async fn save_if_harmless(context: &Context, this: &ThisServer, log: &Replay) -> String {
    let why = if this.log_end.is_none() {
        "the agent does not answer"
    } else if Space::of(&context.data).is_some_and(|space| !space.has_room_for_copy()) {
        "the recovery may need that space"
    } else if log.has_droppable() == Some(true) && !has_stand_in(context) {
        "the agent can lack intentions that its log has"
    } else {
        return save(context, this).await;
    };
    format!("saved no snapshot, since {why}")
}

/// Returns a line that says where the snapshot is, or why there is none.
pub async fn save(context: &Context, this: &ThisServer) -> String {
    let (term, index) = this.log_end.unwrap_or_default();
    let path = context
        .data
        .path
        .join(format!("recovery-{term}-{index}.snap"));
    let incomplete = path.with_added_extension("incomplete");
    let saved = download(context, &incomplete).await;
    let Err(error) = saved.and_then(|()| Ok(fs::rename(&incomplete, &path)?)) else {
        return format!("saved a snapshot: {}", path.display());
    };
    let _ = fs::remove_file(incomplete);
    if error.downcast_ref().is_some_and(consul::Error::is_denied) {
        return "saved no snapshot, since that needs a management token".to_owned();
    }
    format!("saved no snapshot: {}", chain(&*error))
}

/// Holds only one piece at a time, since this process shares its memory limit with the agent.
async fn download(context: &Context, path: &Path) -> Result<(), Box<dyn Error>> {
    let mut snapshot = context.config.agent_client.snapshot(TIMEOUT).await?;
    // Let only the owner read the file, since a snapshot contains secrets.
    let mut file = File::options()
        .create(true)
        .write(true)
        .truncate(true)
        .mode(0o600)
        .open(path)?;
    while let Some(piece) = snapshot.chunk().await? {
        file.write_all(&piece)?;
    }
    Ok(())
}

/// Whether the agent is known to have dropped no entries at its start.
fn has_stand_in(context: &Context) -> bool {
    RunningAgent::find(&context.data.path)
        .and_then(|agent| fs::read(format!("/proc/{}/environ", agent.pid)).ok())
        .is_some_and(|variables| {
            variables
                .split(|byte| *byte == 0)
                .any(|variable| variable.starts_with(HAS_STAND_IN.as_bytes()))
        })
}
