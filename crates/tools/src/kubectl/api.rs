//! Reaches the Kubernetes API wherever `kubectl` does.
//!
//! Only `kubectl` itself knows all of its rules for kubeconfig files, proxies and logins. So
//! `kubectl proxy` carries the calls. If that does not work, convene reads the kubeconfig file.

use super::{CONNECT_TIMEOUT, Kubectl, command, failure, finish, kuberc};
use convene_kubernetes::{Destination, Error, Kube};
use serde_json::Value;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader, copy, sink};
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// Runs `kubectl` until standard input ends, also if convene is killed. Whoever reaches the socket
/// has the person's rights, so its directory is closed to other users. `/tmp` comes first, since a
/// socket's path can have only about 100 characters. `kubectl` may be a script with children, so
/// the whole process group ends.
const WHILE_NEEDED: &str = r#"d=$(mktemp -d /tmp/convene.XXXXXXXX || mktemp -d) || exit
kubectl "$@" --unix-socket="$d/api" & exec >&- 2>&-; read -r _; rm -r "$d"; kill 0"#;

/// A `kubectl proxy`, which ends when this is dropped.
struct Proxy {
    socket: PathBuf,
    _shell: Child,
}

impl AsRef<Path> for Proxy {
    fn as_ref(&self) -> &Path {
        &self.socket
    }
}

/// Connects to the cluster that `kubectl` chooses with these flags.
pub async fn connect(kubeconfig: Option<&Path>, context: Option<&str>) -> Result<Kube, Error> {
    let kubectl = Kubectl {
        kubeconfig: kubeconfig.map(Path::to_owned),
        context: context.map(str::to_owned),
        ..Kubectl::default()
    };
    let carried = match through_kubectl(&kubectl).await {
        Ok(kube) if kube.answers().await => return Ok(kube),
        carried => carried,
    };
    let own = Kube::for_person(kubeconfig, context, kuberc::login_plugins()).await;
    match (own, carried) {
        // The first call through `kubectl` says why it fails.
        (Ok(kube), _) | (Err(_), Ok(kube)) => Ok(kube),
        (Err(Error::NoAccess(own)), Err(error)) => {
            Err(Error::NoAccess(format!("{own}. With kubectl: {error}")))
        }
        (Err(error), Err(_)) => Err(error),
    }
}

async fn through_kubectl(kubectl: &Kubectl) -> io::Result<Kube> {
    // This prints only the chosen context with its cluster and user, and hides their secrets.
    let view = arguments(kubectl, &["config", "view", "--minify", "--output=json"]);
    let output = finish(&mut command(&view), CONNECT_TIMEOUT).await?;
    if !output.status.success() {
        return Err(failure(&output));
    }
    let config: Value = serde_json::from_slice(&output.stdout)?;
    let text = |path: &str| Some(config.pointer(path)?.as_str()?.to_owned());
    let required = |path: &str| text(path).ok_or_else(|| io::Error::other(format!("no {path}")));
    let destination = Destination {
        server: required("/clusters/0/cluster/server")?,
        context: Some(required("/contexts/0/name")?),
        namespace: text("/contexts/0/context/namespace").unwrap_or("default".to_owned()),
    };
    if config.pointer("/users/0/user/exec").is_some() {
        log_in(kubectl).await?;
    }
    Ok(Kube::through(start_proxy(kubectl).await?, destination))
}

/// Makes one call at the person's terminal, since a login plugin may show a link or ask for a
/// password there. The plugin then remembers the login for the calls in the background.
async fn log_in(kubectl: &Kubectl) -> io::Result<()> {
    // The timeout does not end the plugin, so the person has time.
    let call = ["get", "--raw=/version", "--request-timeout=10s"];
    Command::new("kubectl")
        .args(arguments(kubectl, &call))
        .stdout(Stdio::null())
        .status()
        .await
        .map(drop)
}

async fn start_proxy(kubectl: &Kubectl) -> io::Result<Proxy> {
    let mut shell = Command::new("sh")
        .args(["-c", WHILE_NEEDED, "sh"])
        .args(arguments(kubectl, &["proxy"]))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()?;
    let stdout = shell.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let mut lines = BufReader::new(stdout).lines();
    while let Some(line) = timeout(CONNECT_TIMEOUT, lines.next_line()).await?? {
        if let Some(socket) = line.strip_prefix("Starting to serve on ") {
            // `kubectl` logs each call that fails, and would stop at a full pipe.
            let mut log = shell.stderr.take().ok_or(io::ErrorKind::BrokenPipe)?;
            tokio::spawn(async move { copy(&mut log, &mut sink()).await });
            return Ok(Proxy {
                socket: socket.into(),
                _shell: shell,
            });
        }
    }
    Err(failure(&shell.wait_with_output().await?))
}

fn arguments(kubectl: &Kubectl, words: &[&str]) -> Vec<String> {
    let mut arguments = kubectl.cluster_flags();
    arguments.extend(words.iter().map(ToString::to_string));
    arguments
}
