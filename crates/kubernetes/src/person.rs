//! The two ways to the Kubernetes API for a command that a person runs: through a local proxy that
//! logs in for the person, or by reading the kubeconfig file.

use crate::call::{API_SERVER, Retry};
use crate::{Error, Kube, config, transport};
use convene_report::chain;
use hyper::body::Incoming;
use hyper::client::conn::http1::handshake;
use hyper::header::{HOST, HeaderValue};
use hyper::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use kube::client::Body;
use std::path::{Path, PathBuf};
use tokio::net::UnixStream;
use tower::{BoxError, ServiceExt, service_fn};

/// The cluster and the namespace that a client connects to.
#[derive(Debug)]
pub struct Destination {
    /// The API server's URL.
    pub server: String,
    /// The kubeconfig context. `None` in a Pod.
    pub context: Option<String>,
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
        let (config, context) = if kubeconfig.is_some() || context.is_some() {
            config::from_kubeconfig(kubeconfig, context)
                .await
                .map_err(|error| Error::NoAccess(chain(&error)))?
        } else {
            config::infer().await?
        };
        if plugins == LoginPlugins::Limited && config.auth_info.exec.is_some() {
            return Err(Error::NoAccess(
                "your kuberc file limits login plugins, so only kubectl may run one".to_owned(),
            ));
        }
        let transport = transport::build(&config)?;
        let destination = Destination {
            server: config.cluster_url.to_string(),
            context,
            namespace: config.default_namespace,
        };
        Ok(Self::with_transport(
            transport,
            destination,
            Retry::Interactive,
        ))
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
        Self::with_transport(service.boxed(), destination, Retry::Interactive)
    }

    /// Whether the API server answers, and accepts the login.
    pub async fn answers(&self) -> bool {
        let answer = self.get_text(API_SERVER, "/version", "/version").await;
        matches!(answer, Ok(_) | Err(Error::Forbidden(_)))
    }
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
