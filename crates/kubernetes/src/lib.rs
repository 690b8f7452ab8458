//! A Kubernetes API client with a timeout on every request, and helpers for the objects that
//! convene reads or writes.

mod cli;
mod conditions;
mod config;
pub mod events;
pub mod ownership;
pub mod pod;
mod request;
pub mod restart_lock;
pub mod stateful_set;
pub mod this_pod;
mod transport;
mod verbs;
pub mod zones;

use convene_network::dns::Dns;
use convene_report::{Failure, Reason};
use k8s_openapi::NamespaceResourceScope;
use kube::{Client, Resource};
use request::Retry;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use transport::Transport;

pub use cli::{CredentialPlugins, Destination};
pub use config::has_credentials;
pub use verbs::LogLine;

/// The timeout of one API request when convene runs in a Pod. Writes get extra time for admission
/// webhooks: see `request.rs`.
const TIMEOUT: Duration = Duration::from_secs(3);

/// A failed API request. `name` is the object's name, or the selector of a list.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{verb} {kind} {name}: {message}")]
pub struct RequestError {
    verb: &'static str,
    kind: String,
    name: String,
    /// The HTTP status code. `None` if the request timed out or the connection failed.
    status: Option<u16>,
    pub message: String,
}

/// Why a Kubernetes API request failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    #[error("forbidden: {0}")]
    Forbidden(RequestError),
    /// The API server rejected the token, for example because its ServiceAccount was deleted.
    #[error("unauthorized: {0}")]
    Unauthorized(RequestError),
    #[error("{name} was modified concurrently")]
    Conflict { name: String },
    #[error("{name} does not exist")]
    Missing { name: String },
    #[error("the namespace is being deleted")]
    NamespaceTerminating,
    #[error("could not {0}")]
    Failed(RequestError),
    #[error("no access to the Kubernetes API: {0}")]
    NoAccess(String),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::from_error(Reason::KubernetesUnavailable, &error)
    }
}

/// A namespaced Kubernetes resource type.
pub trait Object:
    Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + DeserializeOwned + Serialize
{
}

impl<K> Object for K where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>
        + Clone
        + DeserializeOwned
        + Serialize
{
}

/// A Kubernetes API client for one namespace. Clones share their connections and timeout state.
#[derive(Clone)]
pub struct Kube {
    client: Client,
    /// The API server's URL.
    server: String,
    created_at: Instant,
    retry: Retry,
    /// When a request to each target (the API server, or a Pod behind its proxy) last timed out.
    /// Any response clears the target's entry.
    timed_out_at: Arc<Mutex<BTreeMap<String, Instant>>>,
    pub namespace: String,
    /// The kubeconfig context. `None` in a Pod.
    pub context: Option<String>,
}

impl Error {
    /// Whether RBAC denied the request, or there are no credentials for the API at all.
    pub fn is_forbidden(&self) -> bool {
        matches!(self, Self::Forbidden(_) | Self::NoAccess(_))
    }

    pub fn is_unauthorized(&self) -> bool {
        matches!(self, Self::Unauthorized(_))
    }

    /// Whether the API server is reachable but rejected the request with 429 Too Many Requests.
    pub fn is_throttled(&self) -> bool {
        matches!(self, Self::Failed(request) if request.status == Some(429))
    }

    /// The reason to log while retrying.
    pub fn reason(&self) -> Reason {
        match self {
            Self::Forbidden(_) => Reason::KubernetesForbidden,
            _ => Reason::KubernetesUnavailable,
        }
    }
}

impl Kube {
    /// Creates a client from the default kubeconfig, or else from this Pod's ServiceAccount.
    /// `namespace` overrides the configured namespace.
    ///
    /// With `retry`, responses 429, 503 and 504 are retried within the request's timeout. Do not
    /// set it for requests through the Pod proxy, where 503 can mean that nothing is listening.
    pub async fn new(namespace: Option<&str>, retry: bool) -> Result<Self, Error> {
        let (config, context) = config::infer().await?;
        let destination = Destination {
            server: config.cluster_url.to_string(),
            context,
            namespace: namespace.unwrap_or(&config.default_namespace).to_owned(),
        };
        let retry = if retry { Retry::Backoff } else { Retry::Never };
        Ok(Self::with_transport(
            transport::build(&config, Dns::new)?,
            destination,
            retry,
        ))
    }

    fn with_transport(transport: Transport, destination: Destination, retry: Retry) -> Self {
        Self {
            client: Client::new(transport, &destination.namespace),
            server: destination.server,
            created_at: Instant::now(),
            retry,
            timed_out_at: Arc::default(),
            namespace: destination.namespace,
            context: destination.context,
        }
    }

    /// Describes the API server and the kubeconfig context for error messages, in case the user
    /// meant another cluster.
    pub fn describe_server(&self) -> String {
        let server = self.server.trim_end_matches('/');
        match &self.context {
            Some(context) => format!("{server} (context {context})"),
            None => server.to_owned(),
        }
    }

    pub fn in_namespace(&self, namespace: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            ..self.clone()
        }
    }
}
