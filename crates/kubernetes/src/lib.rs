//! Access to the Kubernetes API, with a deadline for each call. The modules below handle the
//! objects that convene reads or writes there.

mod call;
mod conditions;
mod config;
pub mod events;
mod person;
pub mod pod;
pub mod restart_lock;
pub mod stateful_set;
pub mod this_pod;
mod transport;

use call::{API_SERVER, Retry};
use convene_report::{Failure, Reason};
use futures_util::Stream;
use hyper::Request;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{Event, ObjectReference, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ListParams, LogParams, Patch, PatchParams, PostParams};
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Client, Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::time::timeout;
use transport::Transport;

pub use person::{Destination, LoginPlugins};

/// How long one call to the Kubernetes API may take. A write gets more time: see `call.rs`.
const TIMEOUT: Duration = Duration::from_secs(3);
/// For this long, convene assumes that an API server that refuses every call is still starting.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How many seconds a watch lasts before it is renewed. If the API server loses power, the watch is
/// deaf for this long. 5,000 nodes renew 125 watches a second, but 500 leases.
const WATCH_S: u32 = 40;
/// The number of objects per page of a list, as in kubectl.
const PAGE_SIZE: u32 = 500;
/// A list with more pages than this fails, so that a faulty proxy cannot keep it going forever.
const MAX_PAGES: usize = 200;
/// The age of the oldest log lines to read, in seconds. A container that crashes can wait five
/// minutes for its next start.
const LOG_AGE_S: i64 = 600;
/// Enough for two minutes, even if Consul logs ten errors a second.
const LOG_LINES: i64 = 1500;

/// A call that has failed. `name` is the object's name, or the selector of a list.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{verb} {kind} {name}: {message}")]
pub struct FailedCall {
    verb: &'static str,
    kind: String,
    name: String,
    /// The HTTP status code. `None` if the request timed out or the connection failed.
    status: Option<u16>,
    pub message: String,
}

/// Why a call to the Kubernetes API failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    #[error("forbidden: {0}")]
    Forbidden(FailedCall),
    /// The API server does not know the token. It refuses the token of a ServiceAccount that was
    /// deleted.
    #[error("unauthorized: {0}")]
    Unauthorized(FailedCall),
    #[error("another program changed {name}")]
    Conflict { name: String },
    #[error("{name} does not exist")]
    Missing { name: String },
    #[error("the namespace is being deleted")]
    NamespaceTerminating,
    #[error("could not {0}")]
    Failed(FailedCall),
    #[error("no access to the Kubernetes API: {0}")]
    NoAccess(String),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::from_error(Reason::KubernetesUnavailable, &error)
    }
}

/// A kind of Kubernetes objects that belong to a namespace.
pub trait Object:
    Resource<Scope = NamespaceResourceScope, DynamicType = ()>
    + Clone
    + Debug
    + DeserializeOwned
    + Serialize
{
}

impl<K> Object for K where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>
        + Clone
        + Debug
        + DeserializeOwned
        + Serialize
{
}

#[derive(Debug, Clone)]
pub struct LogLine {
    pub time: Timestamp,
    pub text: String,
}

#[derive(Clone)]
pub struct Kube {
    client: Client,
    /// The API server's URL.
    server: String,
    since: Instant,
    retry: Retry,
    /// For the API server and each agent behind it: when a call last waited in vain, unless another
    /// one was answered since.
    silent_since: Arc<Mutex<BTreeMap<String, Instant>>>,
    pub namespace: String,
    /// The context of the kubeconfig file. `None` in a Pod.
    pub context: Option<String>,
}

impl Error {
    /// Whether the right for this call is missing, or any access to the API.
    pub fn is_forbidden(&self) -> bool {
        matches!(self, Self::Forbidden(_) | Self::NoAccess(_))
    }

    pub fn is_unauthorized(&self) -> bool {
        matches!(self, Self::Unauthorized(_))
    }

    /// Whether the API server is reachable but rejected the request with 429 Too Many Requests.
    pub fn is_throttled(&self) -> bool {
        matches!(self, Self::Failed(call) if call.status == Some(429))
    }

    /// The reason to log while convene tries again.
    pub fn reason(&self) -> Reason {
        match self {
            Self::Forbidden(_) => Reason::KubernetesForbidden,
            _ => Reason::KubernetesUnavailable,
        }
    }
}

impl Kube {
    /// Uses the kubeconfig file of `kubectl`, or else this Pod's service account. `namespace`
    /// overrides their namespace. `retry` repeats a call if the API server is overloaded or
    /// restarts. Do not use this for requests to a Pod: there, the same answer can mean that no
    /// process listens.
    pub async fn new(namespace: Option<&str>, retry: bool) -> Result<Self, Error> {
        let (config, context) = config::infer().await?;
        let destination = Destination {
            server: config.cluster_url.to_string(),
            context,
            namespace: namespace.unwrap_or(&config.default_namespace).to_owned(),
        };
        let retry = if retry { Retry::Backoff } else { Retry::Never };
        Ok(Self::with_transport(
            transport::build(&config)?,
            destination,
            retry,
        ))
    }

    fn with_transport(transport: Transport, destination: Destination, retry: Retry) -> Self {
        let transport = match retry {
            Retry::Interactive => transport::with_retry_after(transport),
            Retry::Never | Retry::Backoff => transport,
        };
        Self {
            client: Client::new(transport, &destination.namespace),
            server: destination.server,
            since: Instant::now(),
            retry,
            silent_since: Arc::default(),
            namespace: destination.namespace,
            context: destination.context,
        }
    }

    /// Names the API server and the context of the kubeconfig file, for messages: a person may have
    /// meant another cluster.
    pub fn asked(&self) -> String {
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

    fn api<K: Object>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    /// Makes a call, and repeats it once if it was forbidden: an API server that is starting
    /// refuses every call, since it has not loaded any rights yet
    /// (<https://github.com/kubernetes/kubernetes/issues/121635>). So only a refusal after that
    /// start counts.
    async fn call<K: Object, T, F: Future<Output = kube::Result<T>>>(
        &self,
        verb: &'static str,
        name: &str,
        call: impl Fn(Api<K>) -> F,
    ) -> Result<T, Error> {
        match self
            .within::<K, _, _>(verb, name, || call(self.api()))
            .await
        {
            Err(Error::Forbidden(_)) if self.has_started().await => {
                self.within::<K, _, _>(verb, name, || call(self.api()))
                    .await
            }
            Err(Error::Forbidden(mut call)) => {
                call.message += "; the API server is starting";
                Err(Error::Failed(call))
            }
            answer => answer,
        }
    }

    /// Whether the API server has started. Before that, it refuses even `/readyz`, which every
    /// service account may read by default.
    async fn has_started(&self) -> bool {
        match self.get_text(API_SERVER, "/readyz", "/readyz").await {
            Err(Error::Forbidden(_)) => self.since.elapsed() >= START_TIMEOUT,
            answer => answer.is_ok(),
        }
    }

    async fn get_text(&self, target: &str, name: &str, url: &str) -> Result<String, Error> {
        self.ask::<Pod, _, _>(target, "get", name, || async {
            let request = Request::get(url).body(Vec::new());
            let request = request.map_err(kube::Error::HttpError)?;
            self.client.request_text(request).await
        })
        .await
    }

    pub async fn get<K: Object>(&self, name: &str) -> Result<Option<K>, Error> {
        self.call(
            "get",
            name,
            |api: Api<K>| async move { api.get_opt(name).await },
        )
        .await
    }

    /// Returns an object that belongs to no namespace, such as a node.
    pub async fn get_global<K>(&self, name: &str) -> Result<K, Error>
    where
        K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned,
    {
        let objects = Api::<K>::all(self.client.clone());
        self.within::<K, _, _>("get", name, || objects.get(name))
            .await
    }

    /// Lists the objects that match both a label selector and a field selector. An empty selector
    /// matches everything. Each page has its own timeout, and the list fails if any page does.
    pub async fn list<K: Object>(&self, labels: &str, fields: &str) -> Result<Vec<K>, Error> {
        let selector = if labels.is_empty() { "objects" } else { labels };
        let mut params = ListParams::default()
            .labels(labels)
            .fields(fields)
            .limit(PAGE_SIZE);
        let mut objects = Vec::new();
        for _ in 0..MAX_PAGES {
            let request = &params;
            let page = self
                .call("list", selector, |api: Api<K>| async move {
                    api.list(request).await
                })
                .await?;
            objects.extend(page.items);
            params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if params.continue_token.is_none() {
                return Ok(objects);
            }
        }
        Err(Error::Failed(FailedCall {
            verb: "list",
            kind: K::kind(&()).into_owned(),
            name: selector.to_owned(),
            status: None,
            message: format!("the list has more than {MAX_PAGES} pages"),
        }))
    }

    /// Returns all objects of a kind, from all namespaces. Fails if there are so many that the
    /// answer takes too long.
    pub async fn all<K>(&self) -> Result<Vec<K>, Error>
    where
        K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned,
    {
        // Let the API server answer from its cache, which is faster in a large cluster.
        let (objects, params) = (
            Api::<K>::all(self.client.clone()),
            ListParams::default().match_any(),
        );
        Ok(self
            .within::<K, _, _>("list", "in all namespaces", || objects.list(&params))
            .await?
            .items)
    }

    /// Whether the namespace has an object of a core resource, such as `limitranges`. This needs no
    /// type for these objects, which would enlarge the program.
    pub async fn has_any(&self, resource: &str) -> Result<bool, Error> {
        let url = format!("/api/v1/namespaces/{}/{resource}?limit=1", self.namespace);
        let list = self.get_text(API_SERVER, resource, &url).await?;
        let list: Value = serde_json::from_str(&list).unwrap_or_default();
        Ok(list.pointer("/items/0").is_some())
    }

    /// Returns what a container logged in the last ten minutes, or in its last run if it waits for
    /// its next start after a crash.
    pub async fn log(&self, pod: &str, container: &str) -> Result<Vec<LogLine>, Error> {
        let params = LogParams {
            container: Some(container.to_owned()),
            since_seconds: Some(LOG_AGE_S),
            tail_lines: Some(LOG_LINES),
            timestamps: true,
            ..LogParams::default()
        };
        let api = self.api::<Pod>();
        let log = self
            .within::<Pod, _, _>("read the log of", pod, || api.logs(pod, &params))
            .await?;
        let parse = |line: &str| {
            let (time, text) = line.split_once(' ')?;
            Some(LogLine {
                time: time.parse().ok()?,
                text: text.to_owned(),
            })
        };
        Ok(log.lines().filter_map(parse).collect())
    }

    /// Sends a GET request to a Pod through the API server, and returns the answer. This works even
    /// where Pods cannot be reached directly. `pod` is `NAME:PORT`, or `https:NAME:PORT`. No Consul
    /// token is sent. [`Error::Forbidden`] can also be the answer of the Pod itself.
    pub async fn get_from_pod(&self, pod: &str, path: &str) -> Result<String, Error> {
        let url = format!(
            "/api/v1/namespaces/{}/pods/{pod}/proxy{path}",
            self.namespace
        );
        self.get_text(pod, &format!("{pod}{path}"), &url).await
    }

    /// Creates an object, or replaces one that was read before. Returns false if another program
    /// has changed it meanwhile.
    pub async fn write<K: Object>(&self, object: &K) -> Result<bool, Error> {
        let (name, params, api) = (object.name_any(), PostParams::default(), self.api::<K>());
        let written = match object.meta().resource_version {
            None => {
                self.within::<K, _, _>("create", &name, || api.create(&params, object))
                    .await
            }
            Some(_) => {
                self.within::<K, _, _>("update", &name, || api.replace(&name, &params, object))
                    .await
            }
        };
        match written {
            Err(Error::Conflict { .. }) => Ok(false),
            written => written.map(|_| true),
        }
    }

    /// Whether the namespace is being deleted, and so refuses new objects. Tries to create an Event
    /// as a dry run.
    pub async fn namespace_is_terminating(&self, pod: &str) -> bool {
        let event = Event {
            metadata: ObjectMeta {
                name: Some(format!("{pod}.convene")),
                ..ObjectMeta::default()
            },
            involved_object: ObjectReference {
                namespace: Some(self.namespace.clone()),
                ..ObjectReference::default()
            },
            ..Event::default()
        };
        let params = PostParams {
            dry_run: true,
            ..PostParams::default()
        };
        let api = self.api::<Event>();
        let tried = self.within::<Event, _, _>("create", pod, || api.create(&params, &event));
        // The API server refuses before it calls any webhook.
        matches!(
            timeout(TIMEOUT, tried).await,
            Ok(Err(Error::NamespaceTerminating))
        )
    }

    /// Changes an object by a JSON merge patch.
    pub async fn patch<K: Object>(&self, name: &str, change: &Value) -> Result<(), Error> {
        let (params, patch) = (&PatchParams::default(), &Patch::Merge(change));
        self.call("patch", name, |api: Api<K>| async move {
            api.patch(name, params, patch).await
        })
        .await
        .map(drop)
    }

    /// Watches the Pods of a node, except those that have completed. After a failure, the stream
    /// connects again by itself.
    pub fn watch_pods(
        &self,
        node: &str,
    ) -> impl Stream<Item = watcher::Result<watcher::Event<Pod>>> + use<> {
        let fields = format!("spec.nodeName={node},status.phase!=Succeeded,status.phase!=Failed");
        let pods = Api::<Pod>::all(self.client.clone());
        // Let the API server answer from its cache. Otherwise older versions of Kubernetes read all
        // Pods of the cluster for each node.
        let config = watcher::Config::default()
            .fields(&fields)
            .any_semantic()
            .timeout(WATCH_S);
        watcher(pods, config).default_backoff().modify(|pod| {
            pod.metadata.managed_fields = None;
        })
    }
}
