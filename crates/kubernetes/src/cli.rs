//! Clients for CLI commands: either through a local `kubectl proxy`, which handles authentication,
//! or directly from the kubeconfig.

use crate::request::{API_SERVER, Retry};
use crate::{Error, Kube, config, transport};
use convene_network::dns::Dns;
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

/// Whether convene may run the exec credential plugin of a kubeconfig.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CredentialPlugins {
    Allowed,
    /// The user's kuberc file restricts credential plugins.
    Restricted,
}

impl Kube {
    /// Creates a client from the kubeconfig and context that these kubectl flags select. If neither
    /// flag is set, uses the default kubeconfig, or without one this Pod's ServiceAccount.
    pub async fn for_cli(
        kubeconfig: Option<&Path>,
        context: Option<&str>,
        plugins: CredentialPlugins,
    ) -> Result<Self, Error> {
        let has_flags = kubeconfig.is_some() || context.is_some();
        let (config, context) = if has_flags || config::may_select_cluster() {
            config::from_kubeconfig(kubeconfig, context)
                .await
                .map_err(Error::NoAccess)?
        } else {
            config::infer().await?
        };
        if plugins == CredentialPlugins::Restricted && config.auth_info.exec.is_some() {
            return Err(Error::NoAccess(
                "your kuberc file restricts credential plugins, so only kubectl may run one"
                    .to_owned(),
            ));
        }
        let transport = transport::build(&config, Dns::for_cli)?;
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

    /// Creates a client that sends all requests to a proxy on a Unix socket. `proxy` provides the
    /// socket's path, and can be a guard that owns the proxy process: it is kept until the last
    /// clone of the client is dropped.
    pub fn through_proxy(
        proxy: impl AsRef<Path> + Send + 'static,
        destination: Destination,
    ) -> Self {
        // `kubectl proxy` drops the path of the server's URL, which Rancher uses to select the
        // cluster, so prepend that path to each request.
        let url = destination.server.parse::<Uri>().unwrap_or_default();
        let path_prefix = url.path().trim_end_matches('/').to_owned();
        let service = service_fn(move |request| {
            send_to_proxy(proxy.as_ref().to_owned(), path_prefix.clone(), request)
        });
        Self::with_transport(service.boxed(), destination, Retry::Interactive)
    }

    /// Whether the API server responds and accepts the credentials.
    pub async fn is_reachable(&self) -> bool {
        let result = self.get_text(API_SERVER, "/version", "/version").await;
        matches!(result, Ok(_) | Err(Error::Forbidden(_)))
    }
}

async fn send_to_proxy(
    socket: PathBuf,
    path_prefix: String,
    mut request: Request<Body>,
) -> Result<Response<Incoming>, BoxError> {
    *request.uri_mut() = format!("{path_prefix}{}", request.uri()).parse()?;
    // `kubectl proxy` rejects other host names.
    let host = HeaderValue::from_static("localhost");
    request.headers_mut().insert(HOST, host);
    let stream = UnixStream::connect(socket).await?;
    let (mut sender, connection) = handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender.send_request(request).await?)
}
