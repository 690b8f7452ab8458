//! Executes an action's commands exactly as the plan printed them.

use super::commands::{Archive, StepCommand};
use super::history::{ActionError, ActionErrorKind};
use convene_cluster::collect::Collector;
use convene_cluster::kubectl::{self, FailureCause};
use convene_cluster::model::slow::SLOW_POD_TIMEOUT;
use convene_cluster::progress::{self, with_status};
use convene_cluster::transfer::archive::content;
use convene_cluster::transfer::{
    DATA_TIMEOUT, DownloadError, RequestError, STALL_TIMEOUT, Upload, download_snapshot, persist,
};
use convene_consul as consul;
use convene_consul::http::acl::AclBootstrap;
use futures_util::future::join_all;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::pin::pin;
use std::process::Output;
use std::time::{Duration, Instant};
use tempfile::TempPath;
use tokio::time::sleep;

/// The timeout for commands that transfer no data. It must outlast a `kubectl wait` for a slow Pod.
const TIMEOUT: Duration = Duration::from_secs(SLOW_POD_TIMEOUT.unsigned_abs().as_secs() + 60);
/// The timeout for mutating requests. A join can take as long as Serf's 10 s timeout.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of attempts to download an archive that arrives truncated.
const MAX_ATTEMPTS: usize = 5;
/// The exit code of `kubectl exec` when the container terminates. Unless the command has killed the
/// agent, it was cut short, for example by an OOM kill.
const EXIT_KILLED: i32 = 137;
/// The exit code of `snapshot-log.sh` when it could not start an additional agent, and so never
/// tried to recover its copy of the server's Raft log.
const EXIT_NO_SECOND_AGENT: i32 = 69;
const POLL_INTERVAL: Duration = Duration::from_millis(25);

impl From<io::Error> for ActionError {
    fn from(error: io::Error) -> Self {
        Self {
            message: error.to_string(),
            kind: match error.kind() {
                io::ErrorKind::ConnectionAborted | io::ErrorKind::TimedOut => {
                    ActionErrorKind::Disconnected
                }
                _ => ActionErrorKind::Other,
            },
        }
    }
}

impl From<consul::Error> for ActionError {
    fn from(error: consul::Error) -> Self {
        let hint = if error.is_denied() {
            ". Set CONSUL_HTTP_TOKEN to a management token"
        } else {
            ""
        };
        Self {
            message: format!("{error}{hint}"),
            kind: if error.is_denied() {
                ActionErrorKind::Denied
            } else if error.is_gossip_key_mismatch() {
                ActionErrorKind::GossipKey
            } else if error.is_unresponsive() {
                ActionErrorKind::NoResponse
            } else {
                ActionErrorKind::Other
            },
        }
    }
}

impl From<RequestError> for ActionError {
    fn from(error: RequestError) -> Self {
        let mut this = Self::from(error.cause);
        this.message += error.hint;
        this
    }
}

pub async fn execute(command: &StepCommand, collector: &mut Collector) -> Result<(), ActionError> {
    match command {
        StepCommand::Save(archives) => save_all(archives).await?,
        StepCommand::Kubectl { arguments, input } => {
            run_kubectl(arguments, input.as_deref()).await?
        }
        StepCommand::KillAgent(arguments) => {
            let output = kubectl_output(arguments, None).await?;
            if output.status.code() != Some(EXIT_KILLED) {
                require_success(&output)?;
            }
        }
        StepCommand::PauseGitOps(arguments) | StepCommand::CleanUp(arguments) => {
            run_kubectl(arguments, None).await?
        }
        StepCommand::PrepareHelper(arguments) => prepare_helper(arguments).await?,
        StepCommand::Hint(_) => {}
        StepCommand::Write { file, content, .. } => write!(create_private(file)?, "{content:#}")?,
        StepCommand::Call {
            server,
            method,
            path,
            body,
        } => {
            collector
                .require_api(server)?
                .send(method.clone(), path, body.as_str(), WRITE_TIMEOUT)
                .await?;
        }
        StepCommand::Snapshot {
            server,
            consistency,
            file,
        } => {
            create_directory_of(file)?;
            download_snapshot(
                &collector.require_api(server)?,
                *consistency,
                DATA_TIMEOUT,
                file,
            )
            .await
            .map_err(|error| match error {
                DownloadError::Consul(error) => ActionError::from(error),
                _ => io::Error::other(format!("cannot save {}: {error}", file.display())).into(),
            })?;
        }
        StepCommand::Restore { server, file } => {
            let upload = Upload::open(file)?;
            upload
                .restore(&collector.require_api(server)?)
                .await
                .map_err(|error| ActionError {
                    kind: if upload.may_have_arrived() && !error.cause.is_snapshot_unread() {
                        ActionErrorKind::RestoreSent
                    } else {
                        ActionErrorKind::RestoreNotApplied
                    },
                    ..error.into()
                })?;
        }
        StepCommand::CopyKeys { from, to } => {
            collector
                .require_api(from)?
                .copy_gossip_keys_to(&collector.require_api(to)?, WRITE_TIMEOUT)
                .await?
        }
        StepCommand::BootstrapAcls { server } => {
            let token = collector
                .token()
                .ok_or(io::Error::other("no ACL token is set"))?;
            collector
                .require_api(server)?
                .bootstrap_acls_with(token)
                .await?
        }
        StepCommand::NewToken {
            server,
            reset,
            file,
        } => {
            let api = collector.require_api(server)?;
            let mut response = api.bootstrap_acls(WRITE_TIMEOUT).await?;
            if let AclBootstrap::ResetIndex(index) = response {
                run_kubectl(&[reset.as_slice(), &[index.to_string()]].concat(), None).await?;
                response = api.bootstrap_acls(WRITE_TIMEOUT).await?;
            }
            let AclBootstrap::Token(token) = response else {
                return Err(io::Error::other("Consul rejected the ACL bootstrap reset").into());
            };
            create_private(file)?.write_all(token.0.as_bytes())?;
            collector.set_token(token);
        }
    }
    Ok(())
}

async fn run_kubectl(arguments: &[String], input: Option<&Path>) -> Result<(), ActionError> {
    require_success(&kubectl_output(arguments, input).await?)
}

async fn kubectl_output(arguments: &[String], input: Option<&Path>) -> io::Result<Output> {
    let mut command = kubectl::command(arguments);
    if let Some(file) = input {
        command.stdin(File::open(file)?);
    }
    kubectl::run_with_timeout(&mut command, input.map_or(TIMEOUT, |_| DATA_TIMEOUT)).await
}

fn require_success(output: &Output) -> Result<(), ActionError> {
    match output.status.code() {
        Some(0) => Ok(()),
        Some(EXIT_NO_SECOND_AGENT) => Err(ActionError {
            kind: ActionErrorKind::NoSecondAgent,
            ..kubectl::failure(output).into()
        }),
        _ if FailureCause::of(output) == FailureCause::NotStarted => Err(ActionError {
            kind: ActionErrorKind::NotStarted,
            ..kubectl::failure(output).into()
        }),
        _ => Err(kubectl::failure(output).into()),
    }
}

/// Runs a command that sets up or checks a helper Pod. Only an answer of the cluster shows that the
/// volume cannot be mounted, which lets its server start unsaved.
async fn prepare_helper(arguments: &[String]) -> Result<(), ActionError> {
    let output = kubectl_output(arguments, None).await?;
    if output.status.success() {
        return Ok(());
    }
    let mut error = ActionError::from(kubectl::failure(&output));
    if FailureCause::of(&output) == FailureCause::Answered {
        error.kind = ActionErrorKind::NotMounted;
    }
    Err(error)
}

/// Streams the output of `kubectl` to a file. Its stdin stays open until the whole archive has
/// arrived, which keeps the remote command running.
async fn download(arguments: &[String], file: &Path) -> io::Result<()> {
    let (stdin_reader, stdin_writer) = io::pipe()?;
    let mut command = kubectl::command(arguments);
    command.stdin(stdin_reader).stdout(create_private(file)?);
    let mut process = pin!(kubectl::run_with_timeout(&mut command, DATA_TIMEOUT));
    let output = tokio::select! {
        output = &mut process => output?,
        () = wait_for_download(file) => {
            drop(stdin_writer);
            process.await?
        }
    };
    match output.status.code() {
        Some(0) => Ok(()),
        _ => Err(kubectl::failure(&output)),
    }
}

/// Waits until the archive is complete or the download stalls.
async fn wait_for_download(file: &Path) {
    let (mut size, mut last_growth) = (0, Instant::now());
    while last_growth.elapsed() < STALL_TIMEOUT {
        sleep(POLL_INTERVAL).await;
        let new_size = file_size(file);
        if new_size > size {
            (size, last_growth) = (new_size, Instant::now());
        } else if content(file).await.is_ok() {
            return;
        }
    }
}

/// Returns a file's size in bytes, or 0 if it does not exist yet.
fn file_size(file: &Path) -> u64 {
    fs::metadata(file).map_or(0, |file| file.len())
}

/// Downloads all archives concurrently, after checking for free space on the local disk.
async fn save_all(archives: &[Archive]) -> io::Result<()> {
    let needed_bytes: u64 = archives.iter().filter_map(|archive| archive.size).sum();
    if let Some(free_bytes) = free_space().filter(|free_bytes| *free_bytes < needed_bytes) {
        return Err(io::Error::other(format!(
            "saving the data needs {} MB, but the current directory has only {} MB free. Run the \
             rescue in another directory",
            needed_bytes / 1_000_000,
            free_bytes / 1_000_000
        )));
    }
    let total = archives.iter().map(|archive| archive.size).sum();
    let status = || progress::line(archives.iter().map(saved_bytes).sum(), total);
    with_status(status, join_all(archives.iter().map(save)))
        .await
        .into_iter()
        .collect()
}

fn saved_bytes(archive: &Archive) -> u64 {
    file_size(&archive.incomplete_path()).max(file_size(&archive.file))
}

/// Fails unless the current directory is writable.
pub fn require_writable() -> io::Result<()> {
    Ok(nix::unistd::access(".", nix::unistd::AccessFlags::W_OK)?)
}

/// Returns the free space in the current directory, in bytes.
fn free_space() -> Option<u64> {
    let disk = nix::sys::statvfs::statvfs(".").ok()?;
    // The integer types of both values vary by platform.
    let bytes = u128::from(disk.blocks_available()) * u128::from(disk.fragment_size());
    bytes.try_into().ok()
}

/// Downloads an archive, and retries if it is incomplete. The archive itself is checked, because
/// `kubectl exec` does not always report a dropped connection. A partial download is deleted, also
/// after Ctrl-C.
async fn save(archive: &Archive) -> io::Result<()> {
    let partial_file = TempPath::try_from_path(archive.incomplete_path())?;
    let mut error_suffix = String::new();
    for _ in 0..MAX_ATTEMPTS {
        match download(&archive.arguments, &partial_file).await {
            Ok(()) if content(&partial_file).await.is_ok() => {
                return persist(partial_file, &archive.file);
            }
            Ok(()) => {}
            Err(error)
                if error.kind() != io::ErrorKind::TimedOut && file_size(&partial_file) > 0 =>
            {
                // The transfer broke off after it had started, so retry.
                error_suffix = format!(" ({error})");
            }
            Err(error) => return Err(error),
        }
    }
    Err(io::Error::other(format!(
        "the download of {} is incomplete{error_suffix}. If the connection keeps dropping, run the \
         rescue from a machine closer to the cluster",
        archive.file.display()
    )))
}

/// Creates a file that only its owner can read, because saved data and tokens are secrets.
fn create_private(file: &Path) -> io::Result<File> {
    create_directory_of(file)?;
    File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(file)
}

fn create_directory_of(file: &Path) -> io::Result<()> {
    let Some(directory) = file.parent() else {
        return Ok(());
    };
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
        .map_err(|error| {
            let directory = directory.display();
            io::Error::other(format!(
                "cannot create {directory}: {error}. Run the rescue in another directory"
            ))
        })
}
