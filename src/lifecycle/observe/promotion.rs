//! Times the [wait for a promotion](convene_rules::start::promotion) that convene cannot observe.
//!
//! The wait is stored on the volume, because each `convene check ready` is a new process. Its file
//! is empty until the server is a Raft peer, and then holds that moment's Unix time. If the file
//! cannot be written or read, the server does not wait.

use crate::volume::{DataDir, PROMOTION, unix_time};
use convene_report::{Reason, error_chain};
use convene_rules::monitor::check_error::{VoterCheckError, failed};
use convene_rules::start::promotion::PROMOTION_TIME;
use tracing::warn;

/// Records whether the agent that is about to start must wait.
pub fn record_start(data: &DataDir, must_wait: bool) {
    let _ = data.delete_file(PROMOTION);
    if must_wait && let Err(error) = data.write_without_fsync(PROMOTION, "") {
        warn!(
            reason = %Reason::VolumeNotWritable,
            "{}. Without an ACL token, this server becomes ready before it votes",
            error_chain(&error)
        );
    }
}

/// Ends the wait, because the server is known to vote. Otherwise it would begin whenever convene
/// loses its token.
pub(super) fn record_vote(data: &DataDir) {
    // Deleting blocks on a frozen file system, even if there is no such file.
    if data.path.join(PROMOTION).exists() {
        let _ = data.delete_file(PROMOTION);
    }
}

/// Fails until the wait is over. Call it only while the server is a Raft peer.
pub(super) fn check(data: &DataDir) -> Result<(), VoterCheckError> {
    let Ok(Some(stored)) = data.read(PROMOTION) else {
        return Ok(());
    };
    let now = unix_time();
    let is_waiting = match stored.trim().parse() {
        Ok(peer_since) => now.abs_diff(peer_since) < PROMOTION_TIME.as_secs(),
        Err(_) => data
            .write_without_fsync(PROMOTION, &now.to_string())
            .is_ok(),
    };
    if !is_waiting {
        let _ = data.delete_file(PROMOTION);
        return Ok(());
    }
    let message = format!(
        "this server has just joined, and convene has no token to read whether it votes, so it \
         allows {} s for the promotion",
        PROMOTION_TIME.as_secs()
    );
    failed(Reason::NotAVoter, &message)
}
