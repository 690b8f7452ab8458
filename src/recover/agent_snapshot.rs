//! Takes a snapshot through the running agent's API and saves it on the volume.
//!
//! Consul also keeps the snapshot internally, and never again replays the entries that it covers.
//! The snapshot contains only committed entries, so nothing needs undoing if the recovery is
//! cancelled.

use crate::lifecycle::context::Context;
use crate::lifecycle::process::STAND_IN_ENV_VAR;
use crate::volume::RecoverySpace;
use convene_consul as consul;
use convene_consul::config::command::RunningAgent;
use convene_consul::http::Consistency;
use convene_consul::raft_files::Replay;
use convene_report::error_chain;
use convene_rules::recover::facts::ThisServer;
use std::error::Error;
use std::fs;
use std::io::Write;
use std::time::Duration;

/// The timeout for saving a snapshot, which is at most a few hundred MB.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Saves a best-effort backup snapshot if that is safe, and returns a status message. The recovery
/// does not depend on it.
pub async fn save_backup(context: &Context, this_server: &ThisServer, log: &Replay) -> String {
    let may_have_dropped = log.has_droppable().is_some_and(|has| has || log.is_damaged);
    let skip_reason = if this_server.last_log.is_none() {
        "the agent reports no Raft log"
    } else if RecoverySpace::of(&context.data).is_some_and(|space| !space.has_room_for_copy()) {
        "the recovery may need the disk space"
    } else if may_have_dropped && !has_stand_in_api(context) {
        "the agent's state may lack intentions that are in its log"
    } else {
        return save(context, this_server).await;
    };
    format!("skipped the backup snapshot, because {skip_reason}")
}

/// Saves a snapshot, and returns a message with its path or the reason for the failure.
pub async fn save(context: &Context, this_server: &ThisServer) -> String {
    let (term, index) = this_server.last_log.unwrap_or_default();
    let data = &context.data;
    let name = format!("recovery-{term}-{index}.snap");
    let temporary_name = format!("{name}.incomplete");
    let download_result = download(context, &temporary_name).await;
    let Err(error) = download_result.and_then(|()| Ok(data.rename(&temporary_name, &name)?)) else {
        return format!("saved a snapshot: {}", data.path.join(name).display());
    };
    let _ = data.delete_file(&temporary_name);
    if error.downcast_ref().is_some_and(consul::Error::is_denied) {
        return "could not save a snapshot: a management token is required".to_owned();
    }
    format!("could not save a snapshot: {}", error_chain(&*error))
}

/// Streams the snapshot to a file instead of buffering it, because this process shares the
/// container's memory limit with the agent.
async fn download(context: &Context, name: &str) -> Result<(), Box<dyn Error>> {
    let mut snapshot = context.consul.snapshot(Consistency::Stale, TIMEOUT).await?;
    // Snapshots contain secrets, so only the owner may read the file.
    let mut file = context.data.create_private(name)?;
    while let Some(chunk) = snapshot.chunk().await? {
        file.write_all(&chunk)?;
    }
    Ok(file.sync_all()?)
}

/// Whether the agent was started with the stand-in API (`lifecycle::run::stand_in`), which keeps
/// Consul from dropping entries while it replays its log at startup.
fn has_stand_in_api(context: &Context) -> bool {
    RunningAgent::find(&context.data.path)
        .and_then(|agent| fs::read(format!("/proc/{}/environ", agent.pid)).ok())
        .is_some_and(|variables| {
            variables
                .split(|byte| *byte == 0)
                .any(|variable| variable.starts_with(STAND_IN_ENV_VAR.as_bytes()))
        })
}
