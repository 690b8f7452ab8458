//! A mock Kubernetes API server. It stores objects in memory, enforces optimistic concurrency
//! through `resourceVersion`, and lets tests inject failures.

use super::http::{MockRequest, accept, serve};
use json_patch::merge;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The namespace of all objects.
pub const NAMESPACE: &str = "demo";

/// How long a watch stays open when there are no changes.
const EMPTY_WATCH_DELAY: Duration = Duration::from_millis(10);

/// A handle to the mock API server, through which tests read and modify its objects.
#[derive(Clone)]
pub struct Kubernetes {
    pub address: SocketAddr,
    store: Arc<Mutex<MockObjects>>,
}

#[derive(Default)]
struct MockObjects {
    /// The objects by resource and name, such as `pods/consul-server-0`.
    objects: BTreeMap<String, Value>,
    /// Every change as a watch event, along with its resource type.
    history: Vec<(String, Value)>,
    /// The latest `resourceVersion`.
    version: u64,
    /// Injected failures: method, resource prefix and status code.
    failures: Vec<(&'static str, &'static str, u16)>,
    /// How many requests have hit an injected failure.
    failed_requests: usize,
    /// How many SelfSubjectAccessReviews have been received.
    access_reviews: usize,
    /// The only resource attributes that an access review allows.
    allowed_attributes: Value,
}

impl Kubernetes {
    /// Starts an API server without objects.
    pub fn start(address: SocketAddr) -> Self {
        let api = Self {
            address,
            store: Arc::default(),
        };
        api.serve_with_handler(address, |api, request| Some(api.handle(request)))
    }

    /// Serves the same objects at `address` through `handler`, which can observe, modify or
    /// override each request. If `handler` returns `None`, the connection is closed without a
    /// response.
    pub fn serve_with_handler(
        &self,
        address: SocketAddr,
        handler: impl Fn(&Self, &MockRequest) -> Option<(u16, Value)> + Send + Sync + 'static,
    ) -> Self {
        let api = self.clone();
        serve(address, move |request| handler(&api, request));
        let store = Arc::clone(&self.store);
        Self { address, store }
    }

    /// Returns the mock's default response to a request.
    pub fn handle(&self, request: &MockRequest) -> (u16, Value) {
        let response = self.lock().respond(request);
        // Delay empty watch responses, because the client reconnects immediately.
        if response.1["type"] == "BOOKMARK" {
            std::thread::sleep(EMPTY_WATCH_DELAY);
        }
        response
    }

    /// Starts an API server that accepts connections but never responds.
    pub fn hang(address: SocketAddr) -> Self {
        accept(address, std::mem::forget);
        Self {
            address,
            store: Arc::default(),
        }
    }

    pub fn kubeconfig(&self) -> String {
        // Without the empty CA, every convene process would parse the system's root certificates.
        let server = format!("http://{}", self.address);
        let cluster = json!({"name": "test", "cluster": {"server": server, "certificate-authority-data": ""}});
        let context = json!({"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}});
        let user = json!({"name": "test", "user": {}});
        json!({"current-context": "test", "clusters": [cluster], "contexts": [context], "users": [user]}).to_string()
    }

    /// Applies a merge patch to an object, or creates the object. `key` is the resource and the
    /// object's name, as in `pods/consul-server-0`.
    pub fn apply(&self, key: &str, change: Value) {
        self.lock().change(key, &change);
    }

    pub fn delete(&self, key: &str) {
        self.lock().delete(key);
    }

    /// Returns an object, or null if it does not exist.
    pub fn get(&self, key: &str) -> Value {
        self.lock().objects.get(key).cloned().unwrap_or_default()
    }

    /// Returns the reasons of all Events.
    pub fn events(&self) -> Vec<String> {
        let store = self.lock();
        let events = store
            .objects
            .iter()
            .filter(|(key, _)| key.starts_with("events/"));
        events
            .map(|(_, event)| event["reason"].as_str().unwrap_or_default().to_owned())
            .collect()
    }

    /// Makes requests with this method and resource fail with `status` until
    /// [`Self::clear_failures`]. An empty `resource` matches all resources.
    pub fn fail(&self, method: &'static str, resource: &'static str, status: u16) {
        self.lock().failures.push((method, resource, status));
    }

    /// Rejects all requests with 403, like an API server that is still starting.
    pub fn simulate_startup(&self) {
        ["GET", "POST", "PUT", "PATCH"]
            .into_iter()
            .for_each(|method| self.fail(method, "", 403));
        self.fail("GET", "readyz", 403);
    }

    /// Makes access reviews for these resource attributes succeed.
    pub fn allow(&self, attributes: &Value) {
        self.lock().allowed_attributes = attributes.clone();
    }

    /// Returns how many SelfSubjectAccessReviews have been received.
    pub fn access_reviews(&self) -> usize {
        self.lock().access_reviews
    }

    /// Returns how many requests have hit an injected failure.
    pub fn failed_request_count(&self) -> usize {
        self.lock().failed_requests
    }

    /// Creates a PVC with a new UID for a StatefulSet's server, and mounts it at `mount_path` in
    /// the StatefulSet's Pod template.
    pub fn create_pvc(&self, server: &str, mount_path: &Path) {
        let key = format!("statefulsets/{}", server.rsplit_once('-').unwrap().0);
        let container = &self.get(&key)["spec"]["template"]["spec"]["containers"][0];
        let mut mounts = container["volumeMounts"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        mounts.push(json!({"name": "data", "mountPath": mount_path}));
        let pod_template =
            json!({"spec": {"containers": [{"name": "consul", "volumeMounts": mounts}]}});
        let claim_templates = json!([{"metadata": {"name": "data"}}]);
        self.apply(
            &key,
            json!({"spec": {"template": pod_template, "volumeClaimTemplates": claim_templates}}),
        );
        let uid = self.lock().version.to_string();
        self.apply(
            &format!("persistentvolumeclaims/data-{server}"),
            json!({"metadata": {"uid": uid}}),
        );
    }

    /// Clears all injected failures.
    pub fn clear_failures(&self) {
        self.lock().failures.clear();
    }

    /// Creates a StatefulSet with Pods at these addresses. Each Pod gets a per-Pod Service whose
    /// ClusterIP equals the Pod IP.
    pub fn create_stateful_set(&self, name: &str, ips: &[IpAddr]) {
        self.apply(
            &format!("statefulsets/{name}"),
            json!({"metadata": {"uid": "set"}, "spec": {"replicas": ips.len()}}),
        );
        for (number, ip) in ips.iter().enumerate() {
            self.create_or_replace_pod(&format!("{name}-{number}"), *ip);
            self.apply(
                &format!("services/{name}-{number}"),
                json!({"spec": {"clusterIPs": [ip]}}),
            );
        }
    }

    /// Creates a Pod, replacing any existing Pod with this name.
    pub fn create_or_replace_pod(&self, name: &str, ip: IpAddr) {
        let key = format!("pods/{name}");
        let spec = self.get(&key)["spec"].clone();
        self.delete(&key);
        let status = json!({"phase": "Running", "hostIP": ip, "podIPs": [{"ip": ip}]});
        self.apply(
            &key,
            json!({"metadata": {"uid": name}, "spec": spec, "status": status}),
        );
    }

    /// Sets a Pod's deletion timestamp.
    pub fn terminate(&self, name: &str) {
        self.apply(
            &format!("pods/{name}"),
            json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
        );
    }

    fn lock(&self) -> MutexGuard<'_, MockObjects> {
        self.store.lock().unwrap()
    }
}

impl MockObjects {
    fn respond(&mut self, request: &MockRequest) -> (u16, Value) {
        if request.path == "/readyz" {
            let is_starting = self
                .failures
                .iter()
                .any(|(_, resource, _)| *resource == "readyz");
            return if is_starting {
                error_status(403, "Forbidden")
            } else {
                (200, json!("ok"))
            };
        }
        if request.path.ends_with("/selfsubjectaccessreviews") {
            self.access_reviews += 1;
            let review: Value = serde_json::from_str(&request.body).unwrap();
            let allowed = review["spec"]["resourceAttributes"] == self.allowed_attributes;
            return (201, json!({"status": {"allowed": allowed}}));
        }
        // Paths: /api/v1/namespaces/demo/pods/NAME,
        // /apis/apps/v1/namespaces/demo/statefulsets/NAME, and /api/v1/pods for all namespaces.
        // `key` is `pods/NAME` for one object, or just `pods` for a list, watch or creation.
        let namespaced_key = request
            .path
            .split_once(&format!("/namespaces/{NAMESPACE}/"))
            .map(|(_, key)| key);
        let key = namespaced_key
            .or(request.path.strip_prefix("/api/v1/"))
            .unwrap_or_default();
        let failure = self
            .failures
            .iter()
            .find(|(method, resource, _)| *method == request.method && key.starts_with(resource));
        if let Some((_, _, status)) = failure {
            self.failed_requests += 1;
            return match status {
                403 => error_status(403, "Forbidden"),
                _ => error_status(*status, "InternalError"),
            };
        }
        if let Some((_, rest)) = request
            .query
            .split_once("watch=true")
            .and(request.query.split_once("resourceVersion="))
        {
            let version = rest.split('&').next().unwrap().parse().unwrap();
            return (200, self.next_event(key, version, &request.query));
        }
        let mut body: Value = serde_json::from_str(&request.body).unwrap_or_default();
        let key = key
            .strip_suffix("/status")
            .inspect(|key| self.add_omitted_conditions(key, &mut body))
            .unwrap_or(key);
        let existing_object = self.objects.get(key).cloned();
        match (request.method.as_str(), existing_object) {
            ("GET", Some(object)) => (200, object),
            ("GET", None) if !key.contains('/') => {
                let prefix = format!("{key}/");
                let items: Vec<&Value> = self
                    .objects
                    .iter()
                    .filter(|(key, object)| {
                        key.starts_with(&prefix) && is_selected(object, &request.query)
                    })
                    .map(|(_, object)| object)
                    .collect();
                (
                    200,
                    json!({"metadata": {"resourceVersion": self.version.to_string()}, "items": items}),
                )
            }
            ("POST", _) => {
                let key = format!(
                    "{key}/{}",
                    body["metadata"]["name"].as_str().unwrap_or_default()
                );
                match self.objects.contains_key(&key) {
                    true => error_status(409, "AlreadyExists"),
                    false if request.query.contains("dryRun") => (201, body),
                    false => (201, self.change(&key, &body)),
                }
            }
            (_, None) => error_status(404, "NotFound"),
            // A PUT needs the current `resourceVersion`. A PATCH may omit it.
            ("PUT" | "PATCH", Some(old))
                if (request.method == "PUT" || !body["metadata"]["resourceVersion"].is_null())
                    && old["metadata"]["resourceVersion"]
                        != body["metadata"]["resourceVersion"] =>
            {
                error_status(409, "Conflict")
            }
            ("PATCH", Some(old))
                if body["metadata"]["uid"].is_string()
                    && old["metadata"]["uid"] != body["metadata"]["uid"] =>
            {
                error_status(422, "Invalid")
            }
            ("DELETE", Some(object)) => {
                self.delete(key);
                (200, object)
            }
            ("PUT", Some(_)) => {
                self.objects.remove(key);
                (200, self.change(key, &body))
            }
            (_, Some(_)) => (200, self.change(key, &body)),
        }
    }

    /// Returns the first watch event for `resource` after the version `after`, or a bookmark.
    fn next_event(&self, resource: &str, after: u64, query: &str) -> Value {
        let version = |event: &Value| {
            event["object"]["metadata"]["resourceVersion"]
                .as_str()?
                .parse::<u64>()
                .ok()
        };
        let is_next = |(event_resource, event): &&(String, Value)| {
            event_resource == resource
                && version(event) > Some(after)
                && is_selected(&event["object"], query)
        };
        let bookmark = || {
            let object = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"resourceVersion": after.to_string()}});
            json!({"type": "BOOKMARK", "object": object})
        };
        self.history
            .iter()
            .find(is_next)
            .map_or_else(bookmark, |(_, event)| event.clone())
    }

    /// Adds the existing conditions that a status patch omits, as a strategic merge patch would
    /// keep them.
    fn add_omitted_conditions(&self, key: &str, change: &mut Value) {
        let Some(patch_conditions) = change["status"]["conditions"].as_array_mut() else {
            return;
        };
        let existing = self
            .objects
            .get(key)
            .and_then(|object| object["status"]["conditions"].as_array());
        let patched_types: Vec<Value> = patch_conditions
            .iter()
            .map(|condition| condition["type"].clone())
            .collect();
        patch_conditions.extend(
            existing
                .into_iter()
                .flatten()
                .filter(|condition| !patched_types.contains(&condition["type"]))
                .cloned(),
        );
    }

    fn delete(&mut self, key: &str) {
        let Some(mut object) = self.objects.remove(key) else {
            return;
        };
        self.version += 1;
        object["metadata"]["resourceVersion"] = json!(self.version.to_string());
        self.record_event("DELETED", key, object);
    }

    fn record_event(&mut self, kind: &str, key: &str, object: Value) {
        let resource = key.split('/').next().unwrap().to_owned();
        self.history
            .push((resource, json!({"type": kind, "object": object})));
    }

    /// Merges `change` into an object, creating it if necessary. Returns the updated object.
    fn change(&mut self, key: &str, change: &Value) -> Value {
        self.version += 1;
        let object = self.objects.entry(key.to_owned()).or_default();
        merge(object, change);
        if key.starts_with("secrets/") {
            object["kind"] = json!("Secret");
        }
        let name = key.split_once('/').map(|(_, name)| name);
        merge(
            object,
            &json!({"metadata": {"name": name, "namespace": NAMESPACE, "resourceVersion": self.version.to_string()}}),
        );
        let object = object.clone();
        self.record_event("MODIFIED", key, object.clone());
        object
    }
}

/// Whether an object matches the query's `spec.nodeName` field selector, if there is one.
fn is_selected(object: &Value, query: &str) -> bool {
    let node = object["spec"]["nodeName"].as_str().unwrap_or_default();
    query
        .split_once("spec.nodeName%3D")
        .is_none_or(|(_, rest)| rest.split(['%', '&']).next() == Some(node))
}

fn error_status(code: u16, reason: &str) -> (u16, Value) {
    (
        code,
        json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code, "reason": reason, "message": reason}),
    )
}
