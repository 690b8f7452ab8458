//! The two ways to the Kubernetes API for a command that a person runs: through a local proxy that
//! logs in for the person, or by reading the kubeconfig file.

use crate::call::API_SERVER;
use crate::{Error, Kube};
use convene_report::chain;
use hyper::body::Incoming;
use hyper::client::conn::http1::handshake;
use hyper::header::{HOST, HeaderValue};
use hyper::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use kube::client::Body;
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::UnixStream;
use tower::{BoxError, service_fn};

/// How long one call may take in a command that a person runs. That connection may be slow, and
/// such a command reads long logs.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The cluster to which a proxy leads.
#[derive(Debug)]
pub struct Destination {
    /// The API server's URL.
    pub server: String,
    pub context: String,
    pub namespace: String,
}

/// Whether convene may run the login plugin that a kubeconfig file names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoginPlugins {
    Allowed,
    /// The person has limited them in a kuberc file.
    Limited,
}

impl Kube {
    /// Reads the kubeconfig file that these flags of `kubectl` mean, or else uses this Pod's
    /// service account.
    pub async fn for_person(
        kubeconfig: Option<&Path>,
        context: Option<&str>,
        plugins: LoginPlugins,
    ) -> Result<Self, Error> {
        let (config, chosen) = if kubeconfig.is_some() || context.is_some() {
            config_of(kubeconfig, context).await?
        } else {
            let config = Config::infer().await;
            let config = config.map_err(|error| Error::NoAccess(chain(&error)))?;
            (config, None)
        };
        if plugins == LoginPlugins::Limited && config.auth_info.exec.is_some() {
            return Err(Error::NoAccess(
                "your kuberc file limits login plugins, so only kubectl may run one".to_owned(),
            ));
        }
        let kube = Self::of(config, false)?;
        Ok(Self {
            timeout: TIMEOUT,
            context: chosen.or(kube.context),
            ..kube
        })
    }

    /// Sends all calls to a proxy at a Unix socket. `proxy` is dropped with the last copy of the
    /// result.
    pub fn through(proxy: impl AsRef<Path> + Send + 'static, destination: Destination) -> Self {
        // `kubectl proxy` leaves out the path of the server's URL. Rancher names its clusters by
        // it.
        let url = destination.server.parse::<Uri>().unwrap_or_default();
        let prefix = url.path().trim_end_matches('/').to_owned();
        let service =
            service_fn(move |request| send(proxy.as_ref().to_owned(), prefix.clone(), request));
        Self {
            client: Client::new(service, &destination.namespace),
            server: destination.server,
            since: Instant::now(),
            timeout: TIMEOUT,
            retry: false,
            silent_since: Arc::default(),
            namespace: destination.namespace,
            context: Some(destination.context),
        }
    }

    /// Whether the API server answers, and accepts the login.
    pub async fn answers(&self) -> bool {
        let answer = self.get_text(API_SERVER, "/version", "/version").await;
        matches!(answer, Ok(_) | Err(Error::Forbidden(_)))
    }
}

/// Returns the settings that these flags choose, and the name of their context.
async fn config_of(
    kubeconfig: Option<&Path>,
    context: Option<&str>,
) -> Result<(Config, Option<String>), Error> {
    let no_access = |error| Error::NoAccess(chain(&error));
    let file = kubeconfig
        .map_or_else(Kubeconfig::read, Kubeconfig::read_from)
        .map_err(no_access)?;
    let options = KubeConfigOptions {
        context: context.map(str::to_owned).or(file.current_context.clone()),
        ..KubeConfigOptions::default()
    };
    let config = Config::from_custom_kubeconfig(file, &options)
        .await
        .map_err(no_access)?;
    Ok((config, options.context))
}

async fn send(
    socket: PathBuf,
    prefix: String,
    mut request: Request<Body>,
) -> Result<Response<Incoming>, BoxError> {
    *request.uri_mut() = format!("{prefix}{}", request.uri()).parse()?;
    // `kubectl proxy` refuses other names.
    let host = HeaderValue::from_static("localhost");
    request.headers_mut().insert(HOST, host);
    let stream = UnixStream::connect(socket).await?;
    let (mut sender, connection) = handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender.send_request(request).await?)
}
