//! A Kubernetes API client with a timeout on every request, and helpers for the objects that
//! convene reads or writes.

mod cli;
mod conditions;
mod config;
pub mod events;
pub mod ownership;
pub mod parse;
pub mod pod;
mod request;
pub mod restart_lock;
pub mod stateful_set;
pub mod this_pod;
mod transport;
pub mod zones;

use convene_network::dns::Dns;
use convene_report::{Failure, Reason};
use futures_util::{Stream, TryStreamExt};
use hyper::Request;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{Event, ObjectReference, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ListParams, LogParams, ObjectList, Patch, PatchParams, PostParams};
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Client, Resource, ResourceExt};
use parse::WatchedPod;
use request::{API_SERVER, Retry};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::time::timeout;
use transport::Transport;

pub use cli::{CredentialPlugins, Destination};
pub use config::has_credentials;

/// The timeout of one API request when convene runs in a Pod. Writes get extra time for admission
/// webhooks: see `request.rs`.
const TIMEOUT: Duration = Duration::from_secs(3);
/// For this long after the client is created, a 403 on `/readyz` is treated as a sign that the API
/// server is still starting.
const API_STARTUP_PERIOD: Duration = Duration::from_secs(60);
/// How many seconds a watch lasts before it is renewed. If the API server's host loses power, the
/// watch misses events for up to this long. The load is modest: with one watch per node, 5,000
/// nodes cause 125 watch renewals per second, while their kubelets already renew 500 node leases
/// per second.
const WATCH_TIMEOUT_SECONDS: u32 = 40;
/// The number of objects per page of a list, as in kubectl.
const PAGE_SIZE: u32 = 500;
/// A list with more pages than this fails, so that a faulty proxy cannot keep it going forever.
const MAX_PAGES: usize = 200;
/// How far back to read a container's log, in seconds. `CrashLoopBackOff` can delay a restart by
/// five minutes.
const LOG_SINCE_SECONDS: i64 = 600;
/// The maximum number of log lines to read. Covers two minutes, even if Consul logs ten errors a
/// second.
const LOG_TAIL_LINES: i64 = 1500;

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
        let transport = match retry {
            Retry::Interactive => transport::with_retry_after(transport),
            Retry::Never | Retry::Backoff => transport,
        };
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

    fn api<K: Object>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    /// Sends a namespaced request. An API server that is starting denies everything until it has
    /// loaded its RBAC rules (<https://github.com/kubernetes/kubernetes/issues/121635>). After a
    /// 403, this therefore checks whether the server has started. If so, it retries once, and
    /// reports a second 403 as [`Error::Forbidden`]. If not, it returns [`Error::Failed`].
    async fn namespaced_request<K: Object, T, F: Future<Output = kube::Result<T>>>(
        &self,
        verb: &'static str,
        name: &str,
        call: impl Fn(Api<K>) -> F,
    ) -> Result<T, Error> {
        match self
            .request::<K, _, _>(verb, name, || call(self.api()))
            .await
        {
            Err(Error::Forbidden(_)) if self.api_server_has_started().await => {
                self.request::<K, _, _>(verb, name, || call(self.api()))
                    .await
            }
            Err(Error::Forbidden(mut request_error)) => {
                request_error.message += "; the API server is starting";
                Err(Error::Failed(request_error))
            }
            result => result,
        }
    }

    /// Whether the API server has finished starting. Until then it denies even `/readyz`, which
    /// every ServiceAccount may read by default. A denial after [`API_STARTUP_PERIOD`] is assumed
    /// to be the cluster's policy instead.
    async fn api_server_has_started(&self) -> bool {
        match self.get_text(API_SERVER, "/readyz", "/readyz").await {
            Err(Error::Forbidden(_)) => self.created_at.elapsed() >= API_STARTUP_PERIOD,
            result => result.is_ok(),
        }
    }

    /// Sends a GET request to `url` and returns the body. `target` is [`API_SERVER`] or the name of
    /// the proxied Pod; timeouts are tracked per target (see `request_to`). `name` identifies the
    /// request in errors.
    async fn get_text(&self, target: &str, name: &str, url: &str) -> Result<String, Error> {
        self.request_to::<Pod, _, _>(target, "get", name, || async {
            let request = Request::get(url).body(Vec::new());
            let request = request.map_err(kube::Error::HttpError)?;
            self.client.request_text(request).await
        })
        .await
    }

    pub async fn get<K: Object>(&self, name: &str) -> Result<Option<K>, Error> {
        self.namespaced_request(
            "get",
            name,
            |api: Api<K>| async move { api.get_opt(name).await },
        )
        .await
    }

    /// Gets a cluster-scoped object, such as a Node.
    pub async fn get_cluster_scoped<K>(&self, name: &str) -> Result<K, Error>
    where
        K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned,
    {
        let objects = Api::<K>::all(self.client.clone());
        self.request::<K, _, _>("get", name, || objects.get(name))
            .await
    }

    /// Lists the objects that match both a label selector and a field selector. An empty selector
    /// matches everything. Each page has its own timeout, and the list fails if any page does.
    pub async fn list<K: Object>(&self, labels: &str, fields: &str) -> Result<Vec<K>, Error> {
        let selector = if labels.is_empty() { "objects" } else { labels };
        let params = ListParams::default().labels(labels).fields(fields);
        read_pages(selector, params, Some, |params| async move {
            let params = &params;
            self.namespaced_request("list", selector, |api: Api<K>| async move {
                api.list(params).await
            })
            .await
        })
        .await
    }

    /// Lists the objects of a kind across all namespaces. `keep` drops or trims each object as its
    /// page arrives, so that memory does not grow with the Kubernetes cluster.
    pub async fn list_all_namespaces<K>(&self, keep: fn(K) -> Option<K>) -> Result<Vec<K>, Error>
    where
        K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned,
    {
        let (api, name) = (&Api::<K>::all(self.client.clone()), "in all namespaces");
        read_pages(name, ListParams::default(), keep, |params| async move {
            self.request::<K, _, _>("list", name, || api.list(&params))
                .await
        })
        .await
    }

    /// Whether the namespace has any object of a resource in the core API group, such as
    /// `limitranges`. The response stays untyped to keep that resource's type out of the binary.
    pub async fn has_any(&self, resource: &str) -> Result<bool, Error> {
        let url = format!("/api/v1/namespaces/{}/{resource}?limit=1", self.namespace);
        let list = self.get_text(API_SERVER, resource, &url).await?;
        let list: Value = serde_json::from_str(&list).unwrap_or_default();
        Ok(list.pointer("/items/0").is_some())
    }

    /// Returns a container's log of the last ten minutes. For a container in `CrashLoopBackOff`,
    /// that is the log of its last run.
    pub async fn log(&self, pod: &str, container: &str) -> Result<Vec<LogLine>, Error> {
        let params = LogParams {
            container: Some(container.to_owned()),
            since_seconds: Some(LOG_SINCE_SECONDS),
            tail_lines: Some(LOG_TAIL_LINES),
            timestamps: true,
            ..LogParams::default()
        };
        let api = self.api::<Pod>();
        let log = self
            .request::<Pod, _, _>("read the log of", pod, || api.logs(pod, &params))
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

    /// Sends a GET request to a Pod through the API server's proxy, which works even if Pods are
    /// not directly reachable. `pod` is `NAME:PORT` or `https:NAME:PORT`. No Consul token is sent.
    /// [`Error::Forbidden`] can also come from the Pod itself.
    pub async fn get_from_pod(&self, pod: &str, path: &str) -> Result<String, Error> {
        let url = format!(
            "/api/v1/namespaces/{}/pods/{pod}/proxy{path}",
            self.namespace
        );
        self.get_text(pod, &format!("{pod}{path}"), &url).await
    }

    /// Creates an object, or replaces it if it has a `resourceVersion`. Returns false on a conflict
    /// with another writer.
    pub async fn write<K: Object>(&self, object: &K) -> Result<bool, Error> {
        let (name, params, api) = (object.name_any(), PostParams::default(), self.api::<K>());
        let result = match object.meta().resource_version {
            None => {
                self.request::<K, _, _>("create", &name, || api.create(&params, object))
                    .await
            }
            Some(_) => {
                self.request::<K, _, _>("update", &name, || api.replace(&name, &params, object))
                    .await
            }
        };
        match result {
            Err(Error::Conflict { .. }) => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Whether the namespace is being deleted. Detected by a dry-run create of an Event, which a
    /// terminating namespace rejects.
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
        let dry_run = self.request::<Event, _, _>("create", pod, || api.create(&params, &event));
        // A terminating namespace rejects the request before any admission webhook runs, so the
        // extra time that writes normally get for webhooks is not needed.
        matches!(
            timeout(TIMEOUT, dry_run).await,
            Ok(Err(Error::NamespaceTerminating))
        )
    }

    /// Applies a JSON merge patch to an object.
    pub async fn patch<K: Object>(&self, name: &str, change: &Value) -> Result<(), Error> {
        let (params, patch) = (&PatchParams::default(), &Patch::Merge(change));
        self.namespaced_request("patch", name, |api: Api<K>| async move {
            api.patch(name, params, patch).await
        })
        .await
        .map(drop)
    }

    /// Watches a node's Pods, except completed ones. The stream reconnects with backoff after an
    /// error.
    pub fn watch_pods(
        &self,
        node: &str,
    ) -> impl Stream<Item = watcher::Result<watcher::Event<Pod>>> + use<> {
        let fields = format!("spec.nodeName={node},status.phase!=Succeeded,status.phase!=Failed");
        let pods = Api::<WatchedPod>::all(self.client.clone());
        // Serve the initial list from the watch cache. Otherwise older Kubernetes versions read
        // every Pod of the cluster from etcd for each node.
        let config = watcher::Config::default()
            .fields(&fields)
            .any_semantic()
            .timeout(WATCH_TIMEOUT_SECONDS);
        watcher(pods, config)
            .default_backoff()
            .map_ok(WatchedPod::into_pod_event)
            .modify(|pod| {
                pod.metadata.managed_fields = None;
            })
    }
}

/// Reads every page of a list. `params` must not allow a cached response, for which the API server
/// may ignore the page size.
async fn read_pages<K, F>(
    name: &str,
    params: ListParams,
    keep: fn(K) -> Option<K>,
    read_page: impl Fn(ListParams) -> F,
) -> Result<Vec<K>, Error>
where
    K: Resource<DynamicType = ()> + Clone,
    F: Future<Output = Result<ObjectList<K>, Error>>,
{
    let mut params = params.limit(PAGE_SIZE);
    let mut objects = Vec::new();
    for _ in 0..MAX_PAGES {
        let page = read_page(params.clone()).await?;
        objects.extend(page.items.into_iter().filter_map(keep));
        params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if params.continue_token.is_none() {
            return Ok(objects);
        }
    }
    Err(Error::Failed(RequestError {
        verb: "list",
        kind: K::kind(&()).into_owned(),
        name: name.to_owned(),
        status: None,
        message: format!("the list has more than {MAX_PAGES} pages"),
    }))
}
