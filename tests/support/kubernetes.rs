//! A simulated Kubernetes API. It keeps objects in memory, and rejects an update if the object has
//! changed in the meantime. Tests can make calls fail.

use super::http::{Request, accept, serve};
use json_patch::merge;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The namespace of all objects.
pub const NAMESPACE: &str = "demo";

/// How long a watch without changes stays open.
const WATCH_PAUSE: Duration = Duration::from_millis(10);

/// The API server. Tests use it to read and change objects.
#[derive(Clone)]
pub struct Kubernetes {
    pub address: SocketAddr,
    store: Arc<Mutex<Store>>,
}

#[derive(Default)]
struct Store {
    /// The objects by resource and name, such as `pods/consul-server-0`.
    objects: BTreeMap<String, Value>,
    /// All changes and deletions: for each, the resource, and the event that a watch returns.
    history: Vec<(String, Value)>,
    version: u64,
    /// The calls that fail: method, resource and status code.
    failures: Vec<(&'static str, &'static str, u16)>,
    /// How many calls have failed.
    failed: usize,
    /// How often a client has asked whether it has a right.
    access_reviews: usize,
    /// The only right of which the answer is yes.
    allowed: Value,
}

impl Kubernetes {
    /// Starts an API server without objects.
    pub fn start(address: SocketAddr) -> Self {
        let this = Self {
            address,
            store: Arc::default(),
        };
        this.at(address, |api, request| Some(api.answer(request)))
    }

    /// Serves the same objects at an address, where `answer` can watch, change or answer each call.
    pub fn at(
        &self,
        address: SocketAddr,
        answer: impl Fn(&Self, &Request) -> Option<(u16, Value)> + Send + Sync + 'static,
    ) -> Self {
        let api = self.clone();
        serve(address, move |request| answer(&api, request));
        let store = Arc::clone(&self.store);
        Self { address, store }
    }

    pub fn answer(&self, request: &Request) -> (u16, Value) {
        let answer = self.lock().answer(request);
        // Wait before an answer without changes, since the client starts the next watch at once.
        if answer.1["type"] == "BOOKMARK" {
            std::thread::sleep(WATCH_PAUSE);
        }
        answer
    }

    /// Starts an API server that accepts connections, but never answers.
    pub fn hang(address: SocketAddr) -> Self {
        accept(address, std::mem::forget);
        Self {
            address,
            store: Arc::default(),
        }
    }

    pub fn kubeconfig(&self) -> String {
        let cluster =
            json!({"name": "test", "cluster": {"server": format!("http://{}", self.address)}});
        let context = json!({"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}});
        let user = json!({"name": "test", "user": {}});
        json!({"current-context": "test", "clusters": [cluster], "contexts": [context], "users": [user]}).to_string()
    }

    /// Applies a merge patch to an object, or creates the object.
    pub fn apply(&self, name: &str, change: Value) {
        self.lock().change(name, &change);
    }

    pub fn delete(&self, name: &str) {
        self.lock().delete(name);
    }

    /// Returns an object, or null if it does not exist.
    pub fn get(&self, name: &str) -> Value {
        self.lock().objects.get(name).cloned().unwrap_or_default()
    }

    /// Returns the reasons of all Events.
    pub fn events(&self) -> Vec<String> {
        let store = self.lock();
        let events = store
            .objects
            .iter()
            .filter(|(name, _)| name.starts_with("events/"));
        events
            .map(|(_, event)| event["reason"].as_str().unwrap_or_default().to_owned())
            .collect()
    }

    /// From now on, calls with this method and resource fail with this status code. If `resource`
    /// is empty, calls for all resources fail.
    pub fn fail(&self, method: &'static str, resource: &'static str, status: u16) {
        self.lock().failures.push((method, resource, status));
    }

    /// Rejects all calls with 403, as an API server does while it starts.
    pub fn starts(&self) {
        ["GET", "POST", "PUT", "PATCH"]
            .into_iter()
            .for_each(|method| self.fail(method, "", 403));
        self.fail("GET", "readyz", 403);
    }

    /// From now on, a client that asks whether it has this right gets the answer yes.
    pub fn allow(&self, right: &Value) {
        self.lock().allowed = right.clone();
    }

    pub fn access_reviews(&self) -> usize {
        self.lock().access_reviews
    }

    pub fn failed(&self) -> usize {
        self.lock().failed
    }

    /// Creates a new PersistentVolumeClaim for a server of a StatefulSet. The server mounts the
    /// claim at the directory `data`.
    pub fn claim(&self, server: &str, data: &Path) {
        let path = format!("statefulsets/{}", server.rsplit_once('-').unwrap().0);
        let container = &self.get(&path)["spec"]["template"]["spec"]["containers"][0];
        let mut mounts = container["volumeMounts"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        mounts.push(json!({"name": "data", "mountPath": data}));
        let pods = json!({"spec": {"containers": [{"name": "consul", "volumeMounts": mounts}]}});
        let templates = json!([{"metadata": {"name": "data"}}]);
        self.apply(
            &path,
            json!({"spec": {"template": pods, "volumeClaimTemplates": templates}}),
        );
        let uid = self.lock().version.to_string();
        self.apply(
            &format!("persistentvolumeclaims/data-{server}"),
            json!({"metadata": {"uid": uid}}),
        );
    }

    /// Ends all failures that a test has caused.
    pub fn recover(&self) {
        self.lock().failures.clear();
    }

    /// Creates a StatefulSet with Pods at these addresses. Each Pod has its own Service, which has
    /// the same address.
    pub fn stateful_set(&self, name: &str, ips: &[IpAddr]) {
        self.apply(
            &format!("statefulsets/{name}"),
            json!({"metadata": {"uid": "set"}, "spec": {"replicas": ips.len()}}),
        );
        for (number, ip) in ips.iter().enumerate() {
            self.pod(&format!("{name}-{number}"), *ip);
            self.apply(
                &format!("services/{name}-{number}"),
                json!({"spec": {"clusterIPs": [ip]}}),
            );
        }
    }

    /// Creates a new Pod that replaces the old one of this name.
    pub fn pod(&self, name: &str, ip: IpAddr) {
        let path = format!("pods/{name}");
        let spec = self.get(&path)["spec"].clone();
        self.delete(&path);
        let status = json!({"phase": "Running", "hostIP": ip, "podIPs": [{"ip": ip}]});
        self.apply(
            &path,
            json!({"metadata": {"uid": name}, "spec": spec, "status": status}),
        );
    }

    /// Marks a Pod as being deleted.
    pub fn terminate(&self, name: &str) {
        self.apply(
            &format!("pods/{name}"),
            json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
        );
    }

    fn lock(&self) -> MutexGuard<'_, Store> {
        self.store.lock().unwrap()
    }
}

impl Store {
    fn answer(&mut self, request: &Request) -> (u16, Value) {
        if request.path == "/readyz" {
            let starts = self
                .failures
                .iter()
                .any(|(_, resource, _)| *resource == "readyz");
            return if starts {
                failed(403, "Forbidden")
            } else {
                (200, json!("ok"))
            };
        }
        if request.path.ends_with("/selfsubjectaccessreviews") {
            self.access_reviews += 1;
            let review: Value = serde_json::from_str(&request.body).unwrap();
            let allowed = review["spec"]["resourceAttributes"] == self.allowed;
            return (201, json!({"status": {"allowed": allowed}}));
        }
        // Paths: /api/v1/namespaces/demo/pods/NAME,
        // /apis/apps/v1/namespaces/demo/statefulsets/NAME, and /api/v1/pods for all namespaces.
        let in_namespace = request
            .path
            .split_once(&format!("/namespaces/{NAMESPACE}/"))
            .map(|(_, name)| name);
        let name = in_namespace
            .or(request.path.strip_prefix("/api/v1/"))
            .unwrap_or_default();
        let failure = self
            .failures
            .iter()
            .find(|(method, resource, _)| *method == request.method && name.starts_with(resource));
        if let Some((_, _, status)) = failure {
            self.failed += 1;
            return match status {
                403 => failed(403, "Forbidden"),
                _ => failed(*status, "InternalError"),
            };
        }
        if let Some((_, after)) = request
            .query
            .split_once("watch=true")
            .and(request.query.split_once("resourceVersion="))
        {
            let version = after.split('&').next().unwrap().parse().unwrap();
            return (200, self.next_event(name, version, &request.query));
        }
        let mut body: Value = serde_json::from_str(&request.body).unwrap_or_default();
        let name = name
            .strip_suffix("/status")
            .inspect(|name| self.keep_conditions(name, &mut body))
            .unwrap_or(name);
        let old = self.objects.get(name).cloned();
        match (request.method.as_str(), old) {
            ("GET", Some(object)) => (200, object),
            ("GET", None) if !name.contains('/') => {
                let prefix = format!("{name}/");
                let items: Vec<&Value> = self
                    .objects
                    .iter()
                    .filter(|(name, object)| {
                        name.starts_with(&prefix) && is_selected(object, &request.query)
                    })
                    .map(|(_, object)| object)
                    .collect();
                (
                    200,
                    json!({"metadata": {"resourceVersion": self.version.to_string()}, "items": items}),
                )
            }
            ("POST", _) => {
                let name = format!(
                    "{name}/{}",
                    body["metadata"]["name"].as_str().unwrap_or_default()
                );
                match self.objects.contains_key(&name) {
                    true => failed(409, "AlreadyExists"),
                    false if request.query.contains("dryRun") => (201, body),
                    false => (201, self.change(&name, &body)),
                }
            }
            (_, None) => failed(404, "NotFound"),
            ("PUT" | "PATCH", Some(old))
                if (request.method == "PUT" || !body["metadata"]["resourceVersion"].is_null())
                    && old["metadata"]["resourceVersion"]
                        != body["metadata"]["resourceVersion"] =>
            {
                failed(409, "Conflict")
            }
            ("PUT", Some(_)) => {
                self.objects.remove(name);
                (200, self.change(name, &body))
            }
            (_, Some(_)) => (200, self.change(name, &body)),
        }
    }

    /// Returns the first change of a resource after a version, in the format of a watch.
    fn next_event(&self, resource: &str, after: u64, query: &str) -> Value {
        let version = |event: &Value| {
            event["object"]["metadata"]["resourceVersion"]
                .as_str()?
                .parse::<u64>()
                .ok()
        };
        let is_next = |(changed, event): &&(String, Value)| {
            changed == resource
                && version(event) > Some(after)
                && is_selected(&event["object"], query)
        };
        let none = || {
            let object = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"resourceVersion": after.to_string()}});
            json!({"type": "BOOKMARK", "object": object})
        };
        self.history
            .iter()
            .find(is_next)
            .map_or_else(none, |(_, event)| event.clone())
    }

    /// Adds the old conditions that a patch of the status does not mention, since Kubernetes keeps
    /// them.
    fn keep_conditions(&self, name: &str, change: &mut Value) {
        let Some(new) = change["status"]["conditions"].as_array_mut() else {
            return;
        };
        let old = self
            .objects
            .get(name)
            .and_then(|object| object["status"]["conditions"].as_array());
        let names: Vec<Value> = new
            .iter()
            .map(|condition| condition["type"].clone())
            .collect();
        new.extend(
            old.into_iter()
                .flatten()
                .filter(|condition| !names.contains(&condition["type"]))
                .cloned(),
        );
    }

    fn delete(&mut self, name: &str) {
        let Some(mut object) = self.objects.remove(name) else {
            return;
        };
        self.version += 1;
        object["metadata"]["resourceVersion"] = json!(self.version.to_string());
        self.remember("DELETED", name, object);
    }

    fn remember(&mut self, kind: &str, name: &str, object: Value) {
        let resource = name.split('/').next().unwrap().to_owned();
        self.history
            .push((resource, json!({"type": kind, "object": object})));
    }

    fn change(&mut self, name: &str, change: &Value) -> Value {
        self.version += 1;
        let object = self.objects.entry(name.to_owned()).or_default();
        merge(object, change);
        if name.starts_with("secrets/") {
            object["kind"] = json!("Secret");
        }
        let own_name = name.split_once('/').map(|(_, name)| name);
        merge(
            object,
            &json!({"metadata": {"name": own_name, "namespace": NAMESPACE, "resourceVersion": self.version.to_string()}}),
        );
        let object = object.clone();
        self.remember("MODIFIED", name, object.clone());
        object
    }
}

/// Returns whether an object is on the node that the query's field selector names. Without such a
/// selector, returns true.
fn is_selected(object: &Value, query: &str) -> bool {
    let node = object["spec"]["nodeName"].as_str().unwrap_or_default();
    query
        .split_once("spec.nodeName%3D")
        .is_none_or(|(_, after)| after.split(['%', '&']).next() == Some(node))
}

fn failed(code: u16, reason: &str) -> (u16, Value) {
    (
        code,
        json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code, "reason": reason, "message": reason}),
    )
}
