//! Moves a snapshot between a local file and a server, for both `rescue` and `snapshot`.

pub mod archive;
pub mod packaging;
mod snapshot_files;

pub use snapshot_files::Snapshot;

use crate::progress::{self, with_status};
use archive::{ArchiveContent, content};
use convene_consul::http::Consistency;
use convene_consul::{self as consul, AgentClient};
use convene_report::error_chain;
use convene_report::terminal::{print, wrapped};
use reqwest::Response;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::path::Path;
use std::pin::pin;
use std::time::{Duration, Instant};
use tempfile::TempPath;
use tokio::time::timeout;

/// The timeout for commands that transfer a server's data.
pub const DATA_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long to wait for more data before ending a download. Without this limit, a command would
/// keep waiting for the end marker of a corrupt archive.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a restore may take before the operator is told how to recognize a deadlock.
const SLOW_RESTORE: Duration = Duration::from_secs(60);
pub const RESTORE_HINT: &str = "To turn it into a snapshot, see docs/recovery.md#use-saved-data";
const SLOW_RESTORE_HINT: &str = "   The restore is still running. Look for \"snapshot restore \
    progress\" in the servers' logs. While the percentage grows, wait. If a server keeps logging \
    100%, it is deadlocked: see docs/recovery.md#a-restore-deadlocks-a-server";
/// The shortest default of Consul's timeouts for an HTTP request, which is that of 1.22.4.
const SHORTEST_HTTP_TIMEOUT: Duration = Duration::from_secs(30);
const HTTP_TIMEOUT_HINT: &str = ". From 1.22.4 on, Consul ends a request after \
    http_config.read_timeout or http_config.write_timeout, which are 30 s in that version and 15 \
    minutes in later ones. Raise both, or use `kubectl exec` as in \
    docs/backups.md#without-the-convene-cli";

/// A failed request to save or restore a snapshot.
#[derive(Debug, thiserror::Error)]
#[error("{cause}{hint}")]
pub struct RequestError {
    pub cause: consul::Error,
    /// The sentences that follow the cause. May be empty.
    pub hint: &'static str,
}

#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    #[error(transparent)]
    Consul(#[from] RequestError),
    /// The download is not a valid snapshot, for the given cause.
    #[error("the download {0}")]
    Incomplete(String),
    /// The local file cannot be written or read back.
    #[error(transparent)]
    File(#[from] io::Error),
}

/// A snapshot file on its way to a server.
pub struct Upload {
    /// Shares its offset with the handle that the request reads.
    file: File,
    size: u64,
}

impl RequestError {
    fn new(cause: consul::Error, elapsed: Duration) -> Self {
        let hint = if cause.is_cut_off() {
            http_timeout_hint(elapsed)
        } else {
            ""
        };
        Self { cause, hint }
    }
}

/// Names Consul's timeouts if they can have broken a transfer after `elapsed`.
fn http_timeout_hint(elapsed: Duration) -> &'static str {
    if elapsed >= SHORTEST_HTTP_TIMEOUT {
        HTTP_TIMEOUT_HINT
    } else {
        ""
    }
}

/// Saves a snapshot as `file`, which only its owner can read. An existing file is replaced only
/// once the new one is verified. A partial download is deleted, also if the future is dropped.
/// Consul has `response_timeout` to take the snapshot.
pub async fn download_snapshot(
    api: &AgentClient,
    consistency: Consistency,
    response_timeout: Duration,
    file: &Path,
) -> Result<Snapshot, DownloadError> {
    let partial_file = tempfile::Builder::new()
        .prefix(&format!(
            "{}.",
            file.file_name().unwrap_or_default().display()
        ))
        .suffix(".incomplete")
        .tempfile_in(directory_of(file))?;
    let started = Instant::now();
    let request = timeout(response_timeout, api.snapshot(consistency, DATA_TIMEOUT));
    let status = || "Waiting for Consul to take the snapshot".to_owned();
    let response = with_status(status, request)
        .await
        .map_err(|_| {
            let seconds = response_timeout.as_secs();
            DownloadError::Incomplete(format!("did not start within {seconds} s"))
        })?
        .map_err(|error| RequestError::new(error, started.elapsed()))?;
    let output = partial_file.as_file();
    let status = || progress::line(offset(output).unwrap_or(0), None);
    let cause = with_status(status, receive(response, output, started)).await?;
    let snapshot = match verify(partial_file.path()).await {
        Ok(ArchiveContent::Snapshot(snapshot)) => snapshot,
        Err(error) if error.raw_os_error().is_some() => return Err(error.into()),
        _ => return Err(DownloadError::Incomplete(cause)),
    };
    persist(partial_file.into_temp_path(), file)?;
    Ok(snapshot)
}

/// Writes the body to `file` until it ends, breaks off or stalls, and returns the cause to report
/// if the file is invalid. Only the checksums can tell whether it is complete, because Consul
/// reports a late error with the status 200.
async fn receive(mut response: Response, mut file: &File, started: Instant) -> io::Result<String> {
    loop {
        let chunk = timeout(STALL_TIMEOUT, response.chunk()).await;
        let hint = http_timeout_hint(started.elapsed());
        match chunk {
            Ok(Ok(Some(chunk))) => file.write_all(&chunk)?,
            Ok(Ok(None)) => return Ok(format!("is truncated or damaged{hint}")),
            Ok(Err(error)) => return Ok(format!("broke off: {}{hint}", error_chain(&error))),
            Err(_) => return Ok(format!("stalled for {} s", STALL_TIMEOUT.as_secs())),
        }
    }
}

async fn verify(file: &Path) -> io::Result<ArchiveContent> {
    with_status(|| "Verifying the snapshot".to_owned(), content(file)).await
}

/// Gives a download its final name, and flushes it to disk, because a later step may destroy the
/// original.
pub fn persist(download: TempPath, file: &Path) -> io::Result<()> {
    File::open(&download)?.sync_all()?;
    download.persist(file)?;
    // Some file systems cannot sync a directory.
    let _ = File::open(directory_of(file)).and_then(|directory| directory.sync_all());
    Ok(())
}

fn directory_of(file: &Path) -> &Path {
    let parent = file.parent().filter(|parent| !parent.is_empty());
    parent.unwrap_or(Path::new("."))
}

fn offset(mut file: &File) -> io::Result<u64> {
    file.stream_position()
}

/// Verifies `file`, or returns why it cannot be restored. A corrupt snapshot can crash the leader.
pub async fn check_snapshot(file: &Path) -> Result<Snapshot, String> {
    let why = match verify(file).await {
        Ok(ArchiveContent::Snapshot(snapshot)) => return Ok(snapshot),
        Ok(ArchiveContent::Mispacked(packaging)) => return Err(packaging.explain(file)),
        Ok(ArchiveContent::SavedData) => {
            format!("It contains a server's saved data. {RESTORE_HINT}")
        }
        Ok(ArchiveContent::Other) => "Create one with `convene snapshot save FILE`.".to_owned(),
        // Omit the error, because it can quote secrets from the file.
        Err(_) => "It is truncated or damaged, or has another format.".to_owned(),
    };
    let file = file.display();
    Err(format!(
        "{file} is not a Consul snapshot, so nothing was changed. {why}"
    ))
}

impl Upload {
    pub fn open(file: &Path) -> io::Result<Self> {
        let file = File::open(file)?;
        let size = file.metadata()?.len();
        Ok(Self { file, size })
    }

    /// Sends the snapshot, and waits until Consul has restored it.
    pub async fn restore(&self, api: &AgentClient) -> Result<(), RequestError> {
        let started = Instant::now();
        let result = self.send(api).await;
        result.map_err(|error| RequestError::new(error, started.elapsed()))
    }

    async fn send(&self, api: &AgentClient) -> Result<(), consul::Error> {
        let file = self.file.try_clone().map_err(|error| consul::Error::File {
            path: "the snapshot".into(),
            reason: error.to_string(),
        })?;
        let status = || match offset(&self.file) {
            Ok(sent) if sent < self.size => progress::line(sent, Some(self.size)),
            _ => "Waiting for Consul to load the snapshot".to_owned(),
        };
        let mut request = pin!(api.restore_snapshot(file, DATA_TIMEOUT));
        if let Ok(result) = timeout(SLOW_RESTORE, with_status(status, &mut request)).await {
            return result;
        }
        print(wrapped(SLOW_RESTORE_HINT, "   "));
        with_status(status, request).await
    }

    /// Whether Consul may have received the whole file. It changes nothing until it has.
    pub fn may_have_arrived(&self) -> bool {
        !offset(&self.file).is_ok_and(|sent| sent < self.size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_transfer_that_breaks_late_names_consuls_timeouts() {
        let closed = || consul::Error::Closed { url: String::new() };
        let response = |message: &str| consul::Error::Status {
            url: String::new(),
            status: 500,
            message: message.to_owned(),
        };
        for (error, seconds, expected) in [
            (closed(), 29, false),
            (closed(), 30, true),
            (
                response("failed to read snapshot file: i/o timeout"),
                30,
                true,
            ),
            (
                response("Raft error when restoring snapshot: leadership lost"),
                30,
                false,
            ),
        ] {
            let text = RequestError::new(error, Duration::from_secs(seconds)).to_string();
            assert_eq!(
                text.contains("http_config.read_timeout"),
                expected,
                "{text}"
            );
        }
    }
}
