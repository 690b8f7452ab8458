//! Reads, lists, writes, deletes and watches objects.

use crate::request::Call;
use crate::{Error, Kube, Object, TIMEOUT};
use futures_util::Stream;
use k8s_openapi::api::core::v1::{Event, Pod};
use k8s_openapi::jiff::Timestamp;
use kube::api::{
    DeleteParams, GetParams, ListParams, LogParams, ObjectList, Patch, PatchParams, PostParams,
    Preconditions,
};
use kube::core::request::Error::SerializeBody;
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Resource, ResourceExt};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use tokio::time::timeout;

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

#[derive(Debug, Clone)]
pub struct LogLine {
    pub time: Timestamp,
    pub text: String,
}

impl Kube {
    pub async fn get<K: Object>(&self, name: &str) -> Result<Option<K>, Error> {
        let call = Call {
            may_be_missing: true,
            ..Call::new::<K>("get", name, Some(&self.namespace), |api| {
                api.get(name, &GetParams::default())
            })
        };
        match self.send_and_confirm_denial(&call).await {
            Err(Error::Missing { .. }) => Ok(None),
            response => call.parse(&response?).map(Some),
        }
    }

    /// Gets a cluster-scoped object, such as a Node.
    pub async fn get_cluster_scoped<K>(&self, name: &str) -> Result<K, Error>
    where
        K: Resource<DynamicType = ()> + Clone + DeserializeOwned,
    {
        let call = Call::new::<K>("get", name, None, |api| {
            api.get(name, &GetParams::default())
        });
        call.parse(&self.send(&call).await?)
    }

    /// Lists the objects that match both a label selector and a field selector. An empty selector
    /// matches everything. Each page has its own timeout, and the list fails if any page does.
    pub async fn list<K: Object>(&self, labels: &str, fields: &str) -> Result<Vec<K>, Error> {
        let selector = if labels.is_empty() { "objects" } else { labels };
        let params = ListParams::default().labels(labels).fields(fields);
        self.read_pages(selector, Some(&self.namespace), params, Some)
            .await
    }

    /// Lists the objects of a kind across all namespaces. `keep` drops or trims each object as its
    /// page arrives, so that memory does not grow with the Kubernetes cluster.
    pub async fn list_all_namespaces<K>(&self, keep: fn(K) -> Option<K>) -> Result<Vec<K>, Error>
    where
        K: Resource<DynamicType = ()> + Clone + DeserializeOwned,
    {
        self.read_pages("in all namespaces", None, ListParams::default(), keep)
            .await
    }

    /// Reads every page of a list. `params` must not allow a cached response, for which the API
    /// server may ignore the page size.
    async fn read_pages<K>(
        &self,
        name: &str,
        namespace: Option<&str>,
        params: ListParams,
        keep: fn(K) -> Option<K>,
    ) -> Result<Vec<K>, Error>
    where
        K: Resource<DynamicType = ()> + Clone + DeserializeOwned,
    {
        let mut params = params.limit(PAGE_SIZE);
        let (mut objects, mut page_count) = (Vec::new(), 0);
        loop {
            let call = Call::new::<K>("list", name, namespace, |api| api.list(&params));
            let text = match namespace {
                Some(_) => self.send_and_confirm_denial(&call).await?,
                None => self.send(&call).await?,
            };
            let page: ObjectList<K> = call.parse(&text)?;
            objects.extend(page.items.into_iter().filter_map(keep));
            params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if params.continue_token.is_none() {
                return Ok(objects);
            }
            page_count += 1;
            if page_count == MAX_PAGES {
                return Err(call.failure(format!("the list has more than {MAX_PAGES} pages")));
            }
        }
    }

    /// Returns a container's log of the last ten minutes. For a container in `CrashLoopBackOff`,
    /// that is the log of its last run.
    pub async fn log(&self, pod: &str, container: &str) -> Result<Vec<LogLine>, Error> {
        let limits = LogParams {
            since_seconds: Some(LOG_SINCE_SECONDS),
            tail_lines: Some(LOG_TAIL_LINES),
            ..LogParams::default()
        };
        self.read_log(pod, container, limits).await
    }

    /// Like [`Self::log`], without a limit.
    pub async fn whole_log(&self, pod: &str, container: &str) -> Result<Vec<LogLine>, Error> {
        self.read_log(pod, container, LogParams::default()).await
    }

    async fn read_log(
        &self,
        pod: &str,
        container: &str,
        limits: LogParams,
    ) -> Result<Vec<LogLine>, Error> {
        let params = LogParams {
            container: Some(container.to_owned()),
            timestamps: true,
            ..limits
        };
        let call = Call::new::<Pod>("read the log of", pod, Some(&self.namespace), |api| {
            api.logs(pod, &params)
        });
        let log = self.send(&call).await?;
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
        let (name, params) = (object.name_any(), PostParams::default());
        let namespace = Some(self.namespace.as_str());
        let body = serde_json::to_vec(object).map_err(SerializeBody);
        let call = match object.meta().resource_version {
            None => Call::new::<K>("create", &name, namespace, |api| api.create(&params, body?)),
            Some(_) => Call::new::<K>("update", &name, namespace, |api| {
                api.replace(&name, &params, body?)
            }),
        };
        match self.send(&call).await {
            Err(Error::Conflict { .. }) => Ok(false),
            response => call.parse(&response?).map(|IgnoredAny| true),
        }
    }

    /// Whether the namespace is being deleted. Detected by a dry-run create of an Event, which a
    /// terminating namespace rejects.
    pub async fn namespace_is_terminating(&self, pod: &str) -> bool {
        let event = json!({
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {"name": format!("{pod}.convene")},
            "involvedObject": {"namespace": self.namespace},
        });
        let params = PostParams {
            dry_run: true,
            ..PostParams::default()
        };
        let dry_run = Call::new::<Event>("create", pod, Some(&self.namespace), |api| {
            api.create(&params, event.to_string().into())
        });
        // A terminating namespace rejects the request before any admission webhook runs, so the
        // extra time that writes normally get for webhooks is not needed.
        matches!(
            timeout(TIMEOUT, self.send(&dry_run)).await,
            Ok(Err(Error::NamespaceTerminating))
        )
    }

    /// Applies a JSON merge patch to an object.
    pub async fn patch<K: Object>(&self, name: &str, change: &Value) -> Result<(), Error> {
        let call = Call::new::<K>("patch", name, Some(&self.namespace), |api| {
            api.patch(name, &PatchParams::default(), &Patch::Merge(change))
        });
        call.parse::<IgnoredAny>(&self.send_and_confirm_denial(&call).await?)
            .map(drop)
    }

    /// Deletes an object with its usual grace period, but never a successor of the same name. An
    /// object that is already gone is no error. Only the operator's tools call this.
    pub async fn delete<K: Object>(&self, object: &K) -> Result<(), Error> {
        let name = object.name_any();
        let params = DeleteParams::background().preconditions(Preconditions {
            uid: object.uid(),
            resource_version: None,
        });
        let call = Call {
            may_be_missing: true,
            ..Call::new::<K>("delete", &name, Some(&self.namespace), |api| {
                api.delete(&name, &params)
            })
        };
        match self.send(&call).await {
            Ok(_) | Err(Error::Missing { .. } | Error::Conflict { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Watches a node's Pods, except completed ones. The stream reconnects with backoff after an
    /// error.
    pub fn watch_pods(
        &self,
        node: &str,
    ) -> impl Stream<Item = watcher::Result<watcher::Event<Pod>>> + use<> {
        let fields = format!("spec.nodeName={node},status.phase!=Succeeded,status.phase!=Failed");
        let pods = Api::<Pod>::all(self.client.clone());
        // Serve the initial list from the watch cache. Otherwise older Kubernetes versions read
        // every Pod of the cluster from etcd for each node.
        let mut config = watcher::Config::default()
            .fields(&fields)
            .any_semantic()
            .timeout(WATCH_TIMEOUT_SECONDS);
        // With a page size, kube omits the `resourceVersion=0` that selects the cache.
        config.page_size = None;
        watcher(pods, config).default_backoff().modify(|pod| {
            pod.metadata.managed_fields = None;
        })
    }
}
