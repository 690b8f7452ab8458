//! Saves a snapshot of the most up-to-date server that can provide one.

use super::{api, describe, failed_test_write, no_server_responds, rejection};
use convene_cluster::collect::Collector;
use convene_cluster::invocation::rescue_command;
use convene_cluster::model::{Server, View, WriteAvailability};
use convene_cluster::status;
use convene_cluster::transfer::{DATA_TIMEOUT, DownloadError, download_snapshot};
use convene_consul::http::Consistency;
use convene_report::terminal::{fitted, print};
use convene_report::{Failure, Reason};
use std::path::Path;
use std::time::Duration;
use tracing::warn;

const MAX_ATTEMPTS: usize = 3;
/// How long a leader may take for a snapshot if nothing shows that its disk works.
const UNPROVEN_LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// Saves a snapshot as `file`. After any failure, an earlier file is unchanged.
///
/// Each attempt collects a new view, which follows a new leader and replaces a broken tunnel. The
/// view's test write, which deletes a key that does not exist, also ends "cannot take snapshot
/// now": Raft refuses a snapshot until it has applied an entry after a change of the voters.
pub async fn save(mut collector: Collector, file: &Path) -> Result<(), Failure> {
    let mut attempts = 1;
    loop {
        let view = collector.collect().await?;
        if attempts == 1 {
            print(status::header(&view));
        }
        match save_from_any(&collector, &view, file).await {
            Err(Failure {
                reason: Reason::SnapshotFailed | Reason::SnapshotInterrupted,
                ..
            }) if attempts < MAX_ATTEMPTS => attempts += 1,
            result => return result,
        }
    }
}

/// Returns the servers from the most to the least up to date. A leader whose writes hang comes last,
/// because its snapshot would hang too, and a follower has every write that it has acknowledged.
fn sources(view: &View) -> impl Iterator<Item = &Server> {
    let mut servers = Vec::from_iter(view.most_current_servers());
    servers.sort_by_key(|(_, agent)| agent.are_writes_hung);
    servers.into_iter().map(|(server, _)| server)
}

/// Limits the wait for a leader that ACLs kept from committing the test write, because its disk may
/// hang. The limit applies only if another server can provide the snapshot instead.
fn response_timeout(view: &View, consistency: Consistency) -> Duration {
    let is_proven = view.agents().any(|(_, agent)| agent.has_committed_write());
    if consistency == Consistency::Leader && !is_proven && sources(view).count() > 1 {
        UNPROVEN_LEADER_TIMEOUT
    } else {
        DATA_TIMEOUT
    }
}

/// Tries each of the [`sources`]. If all fail, returns the first failure.
async fn save_from_any(collector: &Collector, view: &View, file: &Path) -> Result<(), Failure> {
    let mut first_failure = None;
    for server in sources(view) {
        // A follower would fetch a consistent snapshot from the leader, and with TLS that transfer
        // can break off: https://github.com/hashicorp/consul/issues/6893
        let consistency = match view.leader() {
            Some(leader) if leader.name == server.name => Consistency::Leader,
            _ => Consistency::Stale,
        };
        match save_from(collector, view, &server.name, consistency, file).await {
            Ok(()) => {
                if consistency == Consistency::Stale {
                    warn_of_stale_data(view, &server.name, first_failure);
                }
                return Ok(());
            }
            Err(
                failure @ Failure {
                    reason: Reason::SnapshotDenied | Reason::SnapshotNotWritten,
                    ..
                },
            ) => return Err(failure),
            Err(failure) => first_failure = first_failure.or(Some(failure)),
        }
    }
    Err(first_failure.unwrap_or_else(|| no_server_responds(view)))
}

async fn save_from(
    collector: &Collector,
    view: &View,
    server: &str,
    consistency: Consistency,
    file: &Path,
) -> Result<(), Failure> {
    let timeout = response_timeout(view, consistency);
    let snapshot = download_snapshot(&api(collector, server)?, consistency, timeout, file)
        .await
        .map_err(|error| failure(view, server, file, &error))?;
    print(fitted(&format!(
        "Saved {} ({}) from {server} in namespace {}.",
        file.display(),
        describe(&snapshot),
        view.kubectl.namespace
    )));
    Ok(())
}

fn warn_of_stale_data(view: &View, server: &str, first_failure: Option<Failure>) {
    let why = match view.writes() {
        WriteAvailability::Accepted => "the leader provided none".to_owned(),
        WriteAvailability::SeveralLeaders => "the servers have several leaders. To save each \
            server, see docs/recovery.md#the-servers-have-different-data"
            .to_owned(),
        WriteAvailability::Refused | WriteAvailability::Unknown => {
            failed_test_write(view).unwrap_or_else(|| "no leader was found".to_owned())
        }
    };
    let first_failure = first_failure.map_or_default(|it| format!(". The first failure was: {it}"));
    warn!(
        reason = %Reason::SnapshotStale,
        "the snapshot has the data of {server} and may lack recent writes, because \
         {why}{first_failure}"
    );
}

fn failure(view: &View, server: &str, file: &Path, error: &DownloadError) -> Failure {
    let file = file.display();
    match error {
        DownloadError::File(error) => Failure::new(
            Reason::SnapshotNotWritten,
            format!("cannot write {file}: {error}. Free up space, or choose another directory"),
        ),
        DownloadError::Incomplete(_) => Failure::new(
            Reason::SnapshotInterrupted,
            format!(
                "no snapshot of {server} was saved: {error}. If the connection keeps dropping, \
                 run the command from a machine closer to the cluster"
            ),
        ),
        DownloadError::Consul(error) => {
            rejection(view, server, &error.cause).unwrap_or_else(|| {
                let fix = if let Some(why) = failed_test_write(view) {
                    format!("Before that, {why}")
                } else if !view.accepts_writes() {
                    let rescue = rescue_command(view);
                    format!(
                        "Consul needs a leader. `{rescue}` saves the disks before it repairs that"
                    )
                } else if error.cause.needs_write_before_snapshot() {
                    "Write any KV entry or wait a minute, and try again".to_owned()
                } else {
                    "Read that server's log".to_owned()
                };
                let message = format!("{server} returned no snapshot: {error}. {fix}");
                Failure::new(Reason::SnapshotFailed, message)
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Consistency, DATA_TIMEOUT, response_timeout, sources};
    use crate::fixtures::{View, agent, healthy, names};

    #[test]
    fn only_an_unproven_leader_with_followers_has_a_short_timeout() {
        for (size, is_denied, consistency, is_short) in [
            (3, true, Consistency::Leader, true),
            (3, false, Consistency::Leader, false),
            (3, true, Consistency::Stale, false),
            (1, true, Consistency::Leader, false),
        ] {
            let mut view = healthy(size);
            for number in 0..size {
                agent(&mut view, number).is_write_denied = is_denied;
            }
            let timeout = response_timeout(&view, consistency);
            assert_eq!(timeout < DATA_TIMEOUT, is_short, "{size} {consistency:?}");
        }
    }

    #[test]
    fn leader_comes_first_unless_its_writes_hang() {
        let order = |view: &View| Vec::from_iter(sources(view).map(|it| it.name.clone()));
        let mut view = healthy(3);
        for (number, index) in [(0, 102), (1, 101), (2, 100)] {
            agent(&mut view, number).last_log = Some((2, index));
        }
        assert_eq!(order(&view), names(&[0, 1, 2]));
        for number in 0..3 {
            agent(&mut view, number).commits_writes = None;
        }
        assert_eq!(order(&view), names(&[0, 1, 2]));
        agent(&mut view, 0).are_writes_hung = true;
        assert_eq!(order(&view), names(&[1, 2, 0]));
    }
}
