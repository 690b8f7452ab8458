//! Runs the user's `kubectl`, so that the tools get the user's credentials and permissions.

mod api;
mod cause;
mod kuberc;

pub use convene_report::quoted;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::TcpListener;
use tokio::process::{Child, ChildStdout, Command};
use tokio::task::JoinHandle;
use tokio::time::timeout;

pub use api::connect;
pub use cause::FailureCause;

/// How long `kubectl` may take to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// The maximum length of a kubectl error in a message, in bytes.
const MAX_ERROR_LEN: usize = 400;
/// Runs `kubectl` until stdin is closed, so that no port stays open if convene is killed.
const RUN_UNTIL_EOF: &str = r#"kubectl "$@" & exec >&- 2>&-; read -r _; kill $!"#;
/// Connects stdin and stdout to the host `$0` and the TCP port `$1`, with `nc` or else with bash.
const TCP_RELAY: &str = r#"command -v nc >/dev/null && exec nc "$0" "$1"
exec bash -c 'exec 3<>"/dev/tcp/$0/$1"; cat <&3 & cat >&3; kill $!' "$0" "$1""#;

/// The cluster and the namespace to pass to every `kubectl` command.
#[derive(Debug, Clone, Default)]
pub struct Kubectl {
    pub kubeconfig: Option<PathBuf>,
    /// `None` in a Pod, which has no kubeconfig file.
    pub context: Option<String>,
    /// Whether the user selected the cluster with a flag, so that a bare `kubectl` could target a
    /// different one.
    pub has_cluster_flags: bool,
    pub namespace: String,
    /// Whether `kubectl delete` is known to support `--interactive`.
    pub supports_interactive: bool,
}

/// A local port that is forwarded to a Pod until this value is dropped.
pub struct Tunnel {
    pub address: SocketAddr,
    task: JoinHandle<io::Result<()>>,
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Kubectl {
    /// Returns the flags that select the cluster.
    pub fn cluster_flags(&self) -> Vec<String> {
        let file = self.kubeconfig.iter();
        file.map(|file| format!("--kubeconfig={}", file.display()))
            .chain(self.context.iter().map(|name| format!("--context={name}")))
            .collect()
    }

    /// Returns the flags that select the cluster and the namespace, followed by `words`.
    pub fn arguments(&self, words: &[&str]) -> Vec<String> {
        let mut arguments = self.cluster_flags();
        arguments.push(format!("--namespace={}", self.namespace));
        arguments.extend(words.iter().map(ToString::to_string));
        arguments
    }

    /// Formats `kubectl` with [these arguments](Self::arguments) for pasting into a shell.
    pub fn command_line(&self, words: &[&str]) -> String {
        let arguments: Vec<_> = self.arguments(words).iter().map(|it| quoted(it)).collect();
        format!("kubectl {}", arguments.join(" "))
    }

    /// Returns the arguments that run a script in a container.
    pub fn shell(&self, pod: &str, container: &str, script: &str) -> Vec<String> {
        self.arguments(&["exec", pod, "-c", container, "--", "sh", "-c", script])
    }

    /// Like [`Self::shell`], but passes kubectl's stdin to the script.
    pub fn shell_with_input(&self, pod: &str, container: &str, script: &str) -> Vec<String> {
        self.arguments(&["exec", "-i", pod, "-c", container, "--", "sh", "-c", script])
    }

    /// Opens a tunnel with `kubectl port-forward`. It reaches listeners on 127.0.0.1 or on all
    /// addresses, and needs no tools in the container.
    pub async fn forward(&self, pod: &str, port: u16) -> io::Result<Tunnel> {
        let arguments = self.arguments(&[
            "port-forward",
            "--address=127.0.0.1",
            pod,
            &format!(":{port}"),
        ]);
        let (mut child, mut lines) = spawn_script(RUN_UNTIL_EOF, &arguments)?;
        // kubectl's first line has the local address: "Forwarding from 127.0.0.1:40123 -> 8500".
        let line = timeout(CONNECT_TIMEOUT, lines.next_line()).await??;
        let Some(address) =
            line.and_then(|line| line.split(' ').find_map(|word| word.parse().ok()))
        else {
            return Err(failure(&child.wait_with_output().await?));
        };
        let task = tokio::spawn(async move {
            // Drain stdout, where `kubectl` prints a line for each connection.
            while lines.next_line().await?.is_some() {}
            child.wait().await.map(drop)
        });
        Ok(Tunnel { address, task })
    }

    /// Opens a tunnel with one `kubectl exec` per connection, for a listener that is bound only to
    /// the Pod's IP.
    pub async fn pipe(
        &self,
        pod: &str,
        container: &str,
        ip: IpAddr,
        port: u16,
    ) -> io::Result<Tunnel> {
        let mut arguments = self.shell_with_input(pod, container, TCP_RELAY);
        arguments.extend([ip.to_string(), port.to_string()]);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let task = tokio::spawn(async move {
            loop {
                let stream = listener.accept().await?.0.into_std()?;
                stream.set_nonblocking(false)?;
                let socket = OwnedFd::from(stream);
                command(&arguments)
                    .stdin(socket.try_clone()?)
                    .stdout(socket)
                    .stderr(Stdio::null())
                    .kill_on_drop(false)
                    .spawn()?;
            }
        });
        Ok(Tunnel { address, task })
    }
}

/// Starts a shell script in its own process group. Returns the shell and the lines of its stdout.
fn spawn_script(
    script: &str,
    arguments: &[String],
) -> io::Result<(Child, Lines<BufReader<ChildStdout>>)> {
    let mut shell = Command::new("sh")
        .args(["-c", script, "sh"])
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()?;
    let stdout = shell.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    Ok((shell, BufReader::new(stdout).lines()))
}

/// Whether `kubectl delete` supports `--interactive`. Older versions reject the flag.
pub async fn supports_interactive() -> bool {
    let mut help_command = command(&["delete".to_owned(), "--help".to_owned()]);
    let output = run_with_timeout(&mut help_command, CONNECT_TIMEOUT).await;
    output.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).contains("--interactive"))
}

/// Builds a `kubectl` command in its own process group, so that Ctrl-C cannot interrupt it halfway.
pub fn command(arguments: &[String]) -> Command {
    let mut command = Command::new("kubectl");
    command
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true);
    command
}

/// Runs a `kubectl` command to completion with a timeout. A non-zero exit code is not an error.
pub async fn run_with_timeout(command: &mut Command, limit: Duration) -> io::Result<Output> {
    let child = command
        .spawn()
        .map_err(|error| io::Error::other(format!("cannot run kubectl: {error}")))?;
    let timeout_message = format!("kubectl timed out after {} s", limit.as_secs());
    timeout(limit, child.wait_with_output())
        .await
        .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, timeout_message))?
}

/// Converts the output of a failed `kubectl` into a one-line error. Its kind is
/// `ConnectionAborted` if the cause is [`FailureCause::Disconnected`].
pub fn failure(output: &Output) -> io::Error {
    let streams = [&output.stderr, &output.stdout].map(|text| String::from_utf8_lossy(text));
    let text = streams.join(" ");
    let mut line = String::new();
    for word in text.split_whitespace() {
        if line.len() + word.len() > MAX_ERROR_LEN {
            line += "...";
            break;
        }
        line += word;
        line += " ";
    }
    let kind = match FailureCause::of(output) {
        FailureCause::Disconnected => io::ErrorKind::ConnectionAborted,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, line.trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_error_is_truncated_at_a_word_boundary() {
        let output = Output {
            status: std::process::ExitStatus::default(),
            stdout: Vec::new(),
            // The leading "it " shifts the words, so that the limit falls inside one of them.
            stderr: "refused\n".repeat(99).replacen('r', "it r", 1).into(),
        };
        let text = failure(&output).to_string();
        assert!(text.ends_with(" refused ...") && text.len() <= MAX_ERROR_LEN + 4);
    }
}
