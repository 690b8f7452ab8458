//! Connects to the same Kubernetes API as `kubectl`.
//!
//! Only `kubectl` implements all of its rules for kubeconfig files, proxies and authentication, so
//! requests go through `kubectl proxy`. If that fails, convene reads the kubeconfig itself.

use super::{CONNECT_TIMEOUT, Kubectl, command, failure, kuberc, run_with_timeout, spawn_script};
use convene_kubernetes::{Destination, Error, Kube};
use serde_json::Value;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::io::{copy, sink};
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// Runs `kubectl` on a Unix socket until stdin is closed, which also happens if convene is killed.
/// Anyone who can open the socket has the user's permissions, so it lives in a private directory.
/// `/tmp` is tried before `$TMPDIR`, because socket paths are limited to about 100 bytes. `kubectl`
/// may be a wrapper script, so the whole process group is killed.
const RUN_UNTIL_EOF: &str = r#"d=$(mktemp -d /tmp/convene.XXXXXXXX || mktemp -d) || exit
kubectl "$@" --unix-socket="$d/api" & exec >&- 2>&-; read -r _; rm -r "$d"; kill 0"#;

/// A running `kubectl proxy`, which exits when this value is dropped.
struct Proxy {
    socket: PathBuf,
    _shell: Child,
}

impl AsRef<Path> for Proxy {
    fn as_ref(&self) -> &Path {
        &self.socket
    }
}

/// Connects to the cluster that `kubectl` selects with these flags.
pub async fn connect(kubeconfig: Option<&Path>, context: Option<&str>) -> Result<Kube, Error> {
    let kubectl = Kubectl {
        kubeconfig: kubeconfig.map(Path::to_owned),
        context: context.map(str::to_owned),
        ..Kubectl::default()
    };
    let proxy_result = match connect_through_proxy(&kubectl).await {
        Ok(kube) if kube.is_reachable().await => return Ok(kube),
        result => result,
    };
    let direct_result = Kube::for_cli(kubeconfig, context, kuberc::credential_plugins()).await;
    match (direct_result, proxy_result) {
        // A `kubectl` such as that of K3s has a kubeconfig of its own.
        (Ok(direct), Ok(proxied)) if direct.context != proxied.context => Ok(proxied),
        // If only the proxy is available, use it although the API was unreachable through it: the
        // first request will report the cause.
        (Ok(kube), _) | (Err(_), Ok(kube)) => Ok(kube),
        (Err(Error::NoAccess(direct_error)), Err(proxy_error)) => Err(Error::NoAccess(format!(
            "{direct_error}. With kubectl: {proxy_error}"
        ))),
        (Err(error), Err(_)) => Err(error),
    }
}

async fn connect_through_proxy(kubectl: &Kubectl) -> io::Result<Kube> {
    // This prints only the selected context, cluster and user, with secrets redacted.
    let view_arguments =
        arguments_without_namespace(kubectl, &["config", "view", "--minify", "--output=json"]);
    let output = run_with_timeout(&mut command(&view_arguments), CONNECT_TIMEOUT).await?;
    if !output.status.success() {
        return Err(failure(&output));
    }
    let config: Value = serde_json::from_slice(&output.stdout)?;
    let optional_field = |path: &str| Some(config.pointer(path)?.as_str()?.to_owned());
    let required_field =
        |path: &str| optional_field(path).ok_or_else(|| io::Error::other(format!("no {path}")));
    let destination = Destination {
        server: required_field("/clusters/0/cluster/server")?,
        context: Some(required_field("/contexts/0/name")?),
        namespace: optional_field("/contexts/0/context/namespace").unwrap_or("default".to_owned()),
    };
    if config.pointer("/users/0/user/exec").is_some() {
        log_in(kubectl).await?;
    }
    Ok(Kube::through_proxy(
        start_proxy(kubectl).await?,
        destination,
    ))
}

/// Sends one request from the user's terminal, where a credential plugin can show a link or prompt
/// for a password. The plugin then caches the credentials for background requests.
async fn log_in(kubectl: &Kubectl) -> io::Result<()> {
    // The timeout does not apply to the plugin, so the user has time to log in.
    let request = ["get", "--raw=/version", "--request-timeout=10s"];
    Command::new("kubectl")
        .args(arguments_without_namespace(kubectl, &request))
        .stdout(Stdio::null())
        .status()
        .await
        .map(drop)
}

async fn start_proxy(kubectl: &Kubectl) -> io::Result<Proxy> {
    let arguments = arguments_without_namespace(kubectl, &["proxy"]);
    let (mut shell, mut lines) = spawn_script(RUN_UNTIL_EOF, &arguments)?;
    while let Some(line) = timeout(CONNECT_TIMEOUT, lines.next_line()).await?? {
        if let Some(socket) = line.strip_prefix("Starting to serve on ") {
            // Drain stderr: `kubectl` logs every failed request, and would block on a full pipe.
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

/// Returns the flags that select the cluster, followed by `words`.
fn arguments_without_namespace(kubectl: &Kubectl, words: &[&str]) -> Vec<String> {
    let mut arguments = kubectl.cluster_flags();
    arguments.extend(words.iter().map(ToString::to_string));
    arguments
}
