//! Consul servers in their own namespace. The tests control the servers by `kubectl` and by
//! Consul's HTTP API.
//!
//! Every namespace enforces the Pod Security level `restricted`. If a test fails, the servers' logs
//! stay in `target/tmp`.

use crate::whole_state::{Acls, WholeState};
use convene_kubernetes::Kube;
use futures_util::FutureExt;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Pod, Secret, Service};
use kube::Resource;
use reqwest::{Client, Method, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

#[path = "../support/kustomize.rs"]
mod kustomize;
pub use kustomize::{relative_deploy, run};

/// The management token in tests with ACLs.
pub const TOKEN: &str = "5f2f7a3e-1e0b-4c1c-9d53-0b9f5d1c7a11";
/// The label of the servers' objects.
pub const SERVERS: &str = "app.kubernetes.io/component=server";
/// A condition that takes longer than this fails the test, even on a busy machine.
const HANGS: Duration = Duration::from_secs(300);
const POLL: Duration = Duration::from_millis(500);
/// How long a client waits for an answer before it tries another server.
pub const ANSWERS: Duration = Duration::from_secs(2);
/// An examination by `doctor` needs seconds of CPU time, and a finding can last for a minute.
const EXAMINE_EVERY: Duration = Duration::from_secs(8);
/// A request to a server that is just stopping can hang, while the others accept writes. That wait
/// must stay well below the pause that a test allows.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// 20 writes a second.
const WRITE_EVERY: Duration = Duration::from_millis(50);

/// Consul servers in their own namespace.
pub struct Servers {
    pub namespace: String,
    /// The directory for the test's files, with the test's main kustomization.
    pub directory: tempfile::TempDir,
    /// The components of `deploy/components` for everything that is applied from now on.
    pub components: &'static [&'static str],
    /// The labels of the servers' objects.
    pub selector: &'static str,
    /// How often the client of [`Self::under_writes`] writes.
    pub write_every: Duration,
    /// How long that client waits for one server, before it tries the next one.
    pub write_timeout: Duration,
    client: Client,
    /// The management token of the component `secure`, until a server refuses it.
    token: Mutex<Option<String>>,
    kube: Kube,
    runtime: Runtime,
}

/// A voter of the Raft configuration.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Voter {
    /// The name of the server's node in Consul.
    pub name: String,
    /// The server's node ID.
    pub id: String,
    /// The address that the server advertises.
    pub ip: IpAddr,
}

/// What a client noticed while it wrote.
#[derive(Debug)]
pub struct Writes {
    /// How many writes were acknowledged.
    pub acknowledged: usize,
    /// The acknowledged keys that a server's own data lacks.
    pub lost: Vec<String>,
    /// The longest time without an acknowledged write.
    pub pause: Duration,
    /// The fewest voters in any server's Raft configuration.
    pub fewest_voters: usize,
}

impl Servers {
    /// Creates the namespace. `components` are the components of `deploy/components` that the
    /// servers use.
    pub fn new(components: &'static [&'static str]) -> Self {
        offer_volumes();
        convene_network::tls::choose_provider();
        let namespace = format!("e2e-{}-{}", std::process::id(), new_number());
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let client = Client::builder()
            .no_proxy()
            .tls_certs_only([])
            .tls_danger_accept_invalid_certs(true);
        let servers = Self {
            kube: runtime
                .block_on(Kube::new(Some(&namespace), false))
                .unwrap(),
            namespace,
            directory: tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(),
            components,
            selector: SERVERS,
            write_every: WRITE_EVERY,
            write_timeout: WRITE_TIMEOUT,
            client: client
                .timeout(ANSWERS)
                .pool_max_idle_per_host(0)
                .build()
                .unwrap(),
            token: Mutex::default(),
            runtime,
        };
        servers.kubectl(&format!("create namespace {}", servers.namespace));
        let level = "pod-security.kubernetes.io/enforce=restricted pod-security.kubernetes.io/warn=restricted";
        servers.kubectl(&format!("label namespace {} {level}", servers.namespace));
        servers
    }

    /// Creates three servers that have formed a cluster. Returns their voters too.
    pub fn formed_with(components: &'static [&'static str]) -> (Self, Vec<Voter>) {
        let servers = Self::new(components);
        servers.apply("server", json!([]));
        let voters = servers.formed(3);
        (servers, voters)
    }

    /// Runs `kubectl` in the namespace.
    ///
    /// # Errors
    /// What `kubectl` wrote to stderr.
    pub fn try_kubectl(&self, arguments: &[&str]) -> Result<String, String> {
        run(Command::new("kubectl")
            .args(["-n", &self.namespace])
            .args(arguments))
    }

    /// Runs `kubectl`, which must succeed. No argument may contain a space.
    #[track_caller]
    pub fn kubectl(&self, arguments: &str) -> String {
        let arguments: Vec<&str> = arguments.split_whitespace().collect();
        self.try_kubectl(&arguments)
            .unwrap_or_else(|error| panic!("kubectl {arguments:?}: {error}"))
    }

    /// Returns the Pods with these labels as JSON.
    #[track_caller]
    pub fn pods(&self, labels: &str) -> Vec<Value> {
        self.list::<Pod>(labels)
    }

    /// Returns objects as JSON. `what` is for example `service consul`. Asks again if the Kubernetes
    /// API is too busy to answer.
    #[track_caller]
    pub fn get(&self, what: &str) -> Vec<Value> {
        let arguments = format!("get {what} -o json");
        let arguments: Vec<&str> = arguments.split_whitespace().collect();
        let found = self.repeat(what, || {
            let found = self.try_kubectl(&arguments);
            assert!(
                !matches!(&found, Err(error) if error.contains("NotFound")),
                "{found:?}"
            );
            found
        });
        let found: Value = serde_json::from_str(&found).unwrap();
        found["items"]
            .as_array()
            .cloned()
            .unwrap_or_else(|| vec![found])
    }

    /// Applies a directory of `deploy/` with this test's components and images, and these patches.
    /// Fails if Kubernetes prints a warning.
    #[track_caller]
    pub fn apply(&self, base: &str, patches: Value) {
        self.customize(base, patches);
        self.kubectl(&format!(
            "apply --warnings-as-errors -k {}",
            self.directory.path().display()
        ));
    }

    /// Writes a kustomization for a directory of `deploy/`, with this test's components and images,
    /// and these patches. The test's main kustomization then contains only this one.
    #[track_caller]
    pub fn customize(&self, base: &str, patches: Value) {
        self.customize_with(base, self.components, patches);
    }

    /// Does the same as [`Self::customize`], with other components than the servers have.
    #[track_caller]
    pub fn customize_with(&self, base: &str, components: &[&str], patches: Value) {
        let base = format!("deploy/{base}");
        let directory = self.directory.path().join(&base);
        let deploy = relative_deploy(&directory);
        let components: Vec<String> = components
            .iter()
            .map(|name| format!("{deploy}/components/{name}"))
            .collect();
        let image = |name: &str, variable: &str| {
            let image = std::env::var(variable)
                .unwrap_or_else(|_| panic!("{variable} is not set: run `make e2e`"));
            let (new_name, tag) = image.rsplit_once(':').unwrap();
            json!({"name": name, "newName": new_name, "newTag": tag})
        };
        let kustomization = json!({
            "namespace": self.namespace,
            "resources": [format!("{deploy}/{}", base.trim_start_matches("deploy/"))],
            "components": components,
            "images": [image("convene", "CONVENE_IMAGE"), image("hashicorp/consul", "CONSUL_IMAGE")],
            "patches": patches,
        });
        std::fs::create_dir_all(&directory).unwrap();
        std::fs::write(
            directory.join("kustomization.yaml"),
            kustomization.to_string(),
        )
        .unwrap();
        let own = json!({"resources": [base]});
        std::fs::write(
            self.directory.path().join("kustomization.yaml"),
            own.to_string(),
        )
        .unwrap();
    }

    /// Applies objects that a test has written itself.
    #[track_caller]
    pub fn apply_manifest(&self, manifest: &str) {
        let file = self.directory.path().join("manifest.yaml");
        std::fs::write(&file, manifest).unwrap();
        self.kubectl(&format!("apply -f {}", file.display()));
    }

    /// Deletes the data of a server that runs. Tries again if the server has just created a file.
    #[track_caller]
    pub fn wipe(&self, server: &str) {
        let script = "busybox rm -rf /consul/data/*";
        self.repeat("an empty volume", || {
            self.try_kubectl(&["exec", server, "-c", "consul", "--", "sh", "-c", script])
        });
    }

    /// Waits until Kubernetes has updated all Pods of a workload, such as `deployment/consul`.
    #[track_caller]
    pub fn rolled_out(&self, workload: &str) {
        self.kubectl(&format!(
            "rollout status {workload} --timeout={}s",
            HANGS.as_secs()
        ));
    }

    /// Waits until the rollout is complete, and all `count` servers agree that each of them votes.
    /// Returns the voters, sorted by name.
    #[track_caller]
    pub fn formed(&self, count: usize) -> Vec<Voter> {
        self.wait_for("servers that are ready", || self.are_ready(count));
        self.all_vote(count)
    }

    /// Waits until all `count` servers list the same voters: exactly these servers. Returns the
    /// voters, sorted by name.
    #[track_caller]
    pub fn all_vote(&self, count: usize) -> Vec<Voter> {
        let mut voters = Vec::new();
        self.wait_for("voters", || {
            let views: Vec<Vec<Voter>> = self
                .addresses()
                .into_iter()
                .filter_map(|ip| self.voters(ip))
                .collect();
            voters = views.first().cloned().unwrap_or_default();
            voters.len() == count
                && views.len() == count
                && views.iter().all(|view| *view == voters)
        });
        voters
    }

    /// Returns the objects of one kind with these labels, by a direct call of the Kubernetes API.
    /// Starting `kubectl` each time would take most of the tests' CPU time.
    #[track_caller]
    fn list<K>(&self, labels: &str) -> Vec<Value>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>
            + Clone
            + Debug
            + DeserializeOwned
            + Serialize,
    {
        let found = self.until("the Kubernetes API", || {
            self.runtime.block_on(self.kube.list::<K>(labels, "")).ok()
        });
        found
            .iter()
            .map(|object| serde_json::to_value(object).unwrap())
            .collect()
    }

    fn are_ready(&self, count: usize) -> bool {
        let (sets, pods) = (
            self.list::<StatefulSet>(self.selector),
            self.pods(self.selector),
        );
        let Some(set) = sets.first() else {
            return false;
        };
        let is_updated = |pod: &Value| {
            pod["metadata"]["labels"]["controller-revision-hash"] == set["status"]["updateRevision"]
                && is_ready(pod)
        };
        set["status"]["observedGeneration"] == set["metadata"]["generation"]
            && pods.len() == count
            && pods.iter().all(is_updated)
    }

    /// Returns the addresses of the servers' own Services. If there are no such Services, returns
    /// the addresses of the Pods.
    pub fn addresses(&self) -> Vec<IpAddr> {
        let services = self.list::<Service>(self.selector);
        let services: Vec<IpAddr> = services.iter().filter_map(address).collect();
        if !services.is_empty() {
            return services;
        }
        self.pod_addresses()
    }

    /// Returns the addresses of the servers' Pods, by the Pods' names.
    pub fn pod_addresses(&self) -> Vec<IpAddr> {
        self.pods(self.selector)
            .iter()
            .filter_map(address)
            .collect()
    }

    /// Returns the IDs of the servers' containers. A restart changes them.
    pub fn containers(&self) -> Vec<Value> {
        let pods = self.pods(self.selector);
        let id = |pod: &Value| pod["status"]["containerStatuses"][0]["containerID"].clone();
        pods.iter().map(id).collect()
    }

    /// Sends a request to an agent. Returns `None` if the agent does not answer with success.
    pub fn ask(&self, method: Method, ip: IpAddr, path: &str, body: &str) -> Option<Value> {
        serde_json::from_slice(&self.send(method, ip, path, body)?).ok()
    }

    fn send(&self, method: Method, ip: IpAddr, path: &str, body: &str) -> Option<Vec<u8>> {
        self.send_within(ANSWERS, method, ip, path, body)
    }

    fn send_within(
        &self,
        limit: Duration,
        method: Method,
        ip: IpAddr,
        path: &str,
        body: &str,
    ) -> Option<Vec<u8>> {
        let base = if self.components.contains(&"secure") || self.components.contains(&"tls") {
            format!("https://{}", SocketAddr::new(ip, 8501))
        } else {
            format!("http://{}", SocketAddr::new(ip, 8500))
        };
        let request = self
            .client
            .request(method, base + path)
            .header("X-Consul-Token", self.token())
            .timeout(limit)
            .body(body.to_owned());
        self.runtime.block_on(async {
            let answer = request.send().await.ok()?;
            if answer.status() == StatusCode::FORBIDDEN {
                *self.token.lock().unwrap() = None;
            }
            Some(answer.error_for_status().ok()?.bytes().await.ok()?.to_vec())
        })
    }

    /// Returns the management token. Reads its Secret as rarely as possible, since a slow
    /// Kubernetes API would look like a slow Consul. Clients of open servers send no token.
    fn token(&self) -> String {
        if !["secure", "tls", "acls"]
            .iter()
            .any(|it| self.components.contains(it))
        {
            return String::new();
        }
        let mut token = self.token.lock().unwrap().clone();
        if token.is_none() && self.components.contains(&"secure") {
            token = self.secret("consul-management-acl", "token");
            self.token.lock().unwrap().clone_from(&token);
        }
        token.unwrap_or_else(|| TOKEN.to_owned())
    }

    /// Returns the status code of a GET request, or `None` if there is no answer. `IP` in the URL
    /// stands for the address.
    pub fn status(&self, ip: IpAddr, url: &str, token: Option<&str>) -> Option<u16> {
        let host = match ip {
            IpAddr::V4(ip) => ip.to_string(),
            IpAddr::V6(ip) => format!("[{ip}]"),
        };
        let mut request = self.client.get(url.replace("IP", &host));
        if let Some(token) = token {
            request = request.header("X-Consul-Token", token);
        }
        let answer = self.runtime.block_on(async { request.send().await }).ok()?;
        Some(answer.status().as_u16())
    }

    /// Asserts that a GET request is answered with this status code.
    #[track_caller]
    pub fn answers(&self, code: u16, ip: IpAddr, url: &str, token: Option<&str>) {
        // While the servers elect a leader, they answer with 500 or not at all.
        let answer = || self.status(ip, url, token).filter(|code| *code < 500);
        assert_eq!(self.until(url, answer), code, "{url}");
    }

    /// Returns a value of a Secret, or `None` if there is no such Secret or key.
    pub fn secret(&self, name: &str, key: &str) -> Option<String> {
        let secret = self
            .runtime
            .block_on(self.kube.get::<Secret>(name))
            .ok()??;
        String::from_utf8(secret.data?.remove(key)?.0).ok()
    }

    /// Returns the voters that a server lists, sorted by name. Returns `None` if the server is in
    /// no cluster.
    pub fn voters(&self, ip: IpAddr) -> Option<Vec<Voter>> {
        let configuration =
            self.ask(Method::GET, ip, "/v1/operator/raft/configuration?stale", "")?;
        let voter = |server: &Value| {
            let address: SocketAddr = server["Address"].as_str()?.parse().ok()?;
            let text = |key: &str| server[key].as_str().map(str::to_owned);
            Some(Voter {
                name: text("Node")?,
                id: text("ID")?,
                ip: address.ip(),
            })
        };
        let servers = configuration["Servers"]
            .as_array()?
            .iter()
            .filter(|server| server["Voter"] == true);
        let mut voters: Vec<Voter> = servers.filter_map(voter).collect();
        voters.sort();
        Some(voters).filter(|voters| !voters.is_empty())
    }

    /// Sends a request to each server in turn until one answers with success.
    #[track_caller]
    pub fn ask_any(&self, method: Method, path: &str, body: &str) -> Value {
        self.until(path, || {
            let mut addresses = self.addresses().into_iter();
            addresses.find_map(|ip| self.ask(method.clone(), ip, path, body))
        })
    }

    /// Repeats a GET request to one server until it answers with success.
    #[track_caller]
    pub fn get_from(&self, ip: IpAddr, path: &str) -> Value {
        self.until(path, || self.ask(Method::GET, ip, path, ""))
    }

    /// Stores one object of each kind.
    #[track_caller]
    pub fn store_whole_state(&self, acls: Acls) -> WholeState {
        self.store_whole_state_at(self.pod_addresses()[0], acls)
    }

    /// Does the same through one server.
    #[track_caller]
    pub fn store_whole_state_at(&self, ip: IpAddr, acls: Acls) -> WholeState {
        self.until("the whole state", || {
            WholeState::store(acls, self.sender(ip)).now_or_never()?
        })
    }

    /// Asserts that each server's own data has the whole state.
    #[track_caller]
    pub fn assert_whole(&self, state: &WholeState) {
        let ips = self.pod_addresses();
        assert!(!ips.is_empty());
        for ip in ips {
            self.catch_up(ip);
            // On a busy machine, a single answer can be too late.
            let missing = || state.missing(self.sender(ip)).now_or_never().unwrap();
            if !missing().is_empty() {
                assert_eq!(missing(), [""; 0], "the server at {ip}");
            }
        }
    }

    /// Lets each server put its log into a snapshot, as `limits.md` advises before agents start
    /// without `convene run`. Consul itself could drop entries of the log then.
    #[track_caller]
    pub fn snapshot_logs(&self) {
        for ip in self.pod_addresses() {
            self.until("a snapshot", || {
                self.catch_up(ip);
                self.send(Method::GET, ip, "/v1/snapshot?stale", "")
            });
        }
    }

    /// Waits until a server has applied everything that was committed before.
    #[track_caller]
    fn catch_up(&self, ip: IpAddr) {
        let path = format!("/v1/kv/whole/applied/{}", new_number());
        self.until(&path, || self.ask(Method::PUT, ip, &path, "x"));
        self.get_from(ip, &format!("{path}?stale"));
    }

    /// Returns the function that sends the requests of [`WholeState`] to one server.
    fn sender(&self, ip: IpAddr) -> impl AsyncFn(Method, &str, &Value) -> Option<Value> {
        async move |method, path, body| {
            let body = if body.is_null() {
                String::new()
            } else {
                body.to_string()
            };
            self.ask(method, ip, path, &body)
        }
    }

    /// Runs `disturb` while a client writes. Returns what the client noticed.
    #[track_caller]
    pub fn under_writes(&self, disturb: impl FnOnce() + Send) -> Writes {
        std::thread::scope(|scope| {
            let disturbance = scope.spawn(disturb);
            let writes = self.write_until(|| disturbance.is_finished());
            disturbance.join().unwrap();
            writes
        })
    }

    fn write_until(&self, is_over: impl Fn() -> bool) -> Writes {
        let (prefix, mut addresses) = (format!("writes/{}/", new_number()), self.addresses());
        let (mut acknowledged, mut failed, mut fewest_voters) = (BTreeSet::new(), 0, usize::MAX);
        let (mut last, mut pause) = (Instant::now(), Duration::ZERO);
        while !is_over() {
            let begun = Instant::now();
            let ip = addresses[failed % addresses.len()];
            let key = format!("{prefix}{}", acknowledged.len());
            let path = format!("/v1/kv/{key}");
            let answer = self.send_within(self.write_timeout, Method::PUT, ip, &path, "x");
            if answer.is_some_and(|answer| answer.trim_ascii() == b"true") {
                acknowledged.insert(key);
                pause = pause.max(last.elapsed());
                fewest_voters = self
                    .voters(ip)
                    .map_or(fewest_voters, |voters| fewest_voters.min(voters.len()));
                last = Instant::now();
            } else {
                failed += 1;
                // Read the addresses again, since servers without their own Services have new
                // addresses after a restart.
                if failed % addresses.len() == 0 {
                    let now = self.addresses();
                    addresses = if now.is_empty() { addresses } else { now };
                }
            }
            std::thread::sleep(self.write_every.saturating_sub(begun.elapsed()));
        }
        let pause = pause.max(last.elapsed());
        let mut lost = BTreeSet::new();
        for ip in self.pod_addresses() {
            self.catch_up(ip);
            let kept = self.get_from(ip, &format!("/v1/kv/{prefix}?keys&stale"));
            let kept: BTreeSet<String> = serde_json::from_value(kept).unwrap();
            lost.extend(acknowledged.difference(&kept).cloned());
        }
        Writes {
            acknowledged: acknowledged.len(),
            lost: lost.into_iter().collect(),
            pause,
            fewest_voters,
        }
    }

    /// Waits for a condition.
    #[track_caller]
    pub fn wait_for(&self, what: &str, mut is_so: impl FnMut() -> bool) {
        self.until(what, || is_so().then_some(()));
    }

    /// Waits for a value.
    #[track_caller]
    pub fn until<T>(&self, what: &str, mut find: impl FnMut() -> Option<T>) -> T {
        let begun = Instant::now();
        loop {
            if let Some(found) = find() {
                return found;
            }
            assert!(begun.elapsed() < HANGS, "waited for {what}");
            std::thread::sleep(POLL);
        }
    }

    /// Repeats a step until it succeeds. Prints each error.
    #[track_caller]
    pub fn repeat<T>(&self, what: &str, mut step: impl FnMut() -> Result<T, String>) -> T {
        self.until(what, || step().map_err(|error| eprintln!("{error}")).ok())
    }

    /// Waits until `convene doctor` has no finding. It also names what lasts only for a moment, such
    /// as an election. `WritesFail` does not count: it is a fault of some versions of Consul.
    #[track_caller]
    pub fn assert_no_findings(&self, token: &str) {
        self.until("an examination without findings", || {
            let output = Command::new(env!("CARGO_BIN_EXE_convene"))
                .args(["doctor", "--output=json", "--namespace", &self.namespace])
                .env("CONSUL_HTTP_TOKEN", token)
                .output()
                .unwrap();
            let report: Value = serde_json::from_slice(&output.stdout).ok()?;
            eprintln!("{:#}", report["findings"]);
            let findings = report["findings"].as_array()?;
            assert_eq!(output.status.success(), findings.is_empty());
            let mut reasons = findings.iter().map(|finding| &finding["reason"]);
            let is_well = reasons.all(|reason| reason == "WritesFail");
            if !is_well {
                std::thread::sleep(EXAMINE_EVERY);
            }
            is_well.then_some(())
        });
    }

    /// Returns the logs and Events of all Pods.
    pub fn logs_and_events(&self) -> String {
        let mut text = self.kubectl("get events -o yaml");
        for pod in self.pods("") {
            let name = pod["metadata"]["name"].as_str().unwrap();
            // A container that has not started must not hide the logs of those before it.
            let logs = [
                "logs",
                name,
                "--all-containers",
                "--prefix",
                "--ignore-errors",
            ];
            text += &self.try_kubectl(&logs).unwrap_or_else(|error| error);
            text += &self
                .try_kubectl(&[&logs[..], &["--previous"]].concat())
                .unwrap_or_default();
        }
        text
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let file =
                Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{}.log", self.namespace));
            let state = self
                .try_kubectl(&["get", "all,pvc,configmaps,leases", "-o", "wide"])
                .unwrap_or_else(|error| error);
            let _ = std::fs::write(&file, state + &self.logs_and_events());
            eprintln!("logs and Events are in {}", file.display());
        }
        let _ = self.try_kubectl(&["delete", "namespace", &self.namespace, "--wait=false"]);
    }
}

impl Writes {
    /// Asserts that no acknowledged write is lost.
    #[track_caller]
    pub fn assert_kept(&self) {
        eprintln!("{self:?}");
        assert!(self.acknowledged > 0 && self.lost.is_empty());
    }

    /// Asserts that clients noticed nothing: no write is lost, three servers always vote, and
    /// writes never pause for long.
    #[track_caller]
    pub fn assert_steady(&self) {
        self.assert_kept();
        assert_eq!(self.fewest_voters, 3);
        // The limit is high, since the machine may be busy. On an idle machine, writes pause for a
        // tenth of this time.
        assert!(self.pause < Duration::from_secs(3));
    }
}

/// Returns the address of a Pod or a Service in the family that convene uses: IPv4, if there is one.
pub fn address(object: &Value) -> Option<IpAddr> {
    addresses(object).into_iter().min()
}

/// Returns the addresses of a Pod or a Service, one for each IP family.
pub fn addresses(object: &Value) -> Vec<IpAddr> {
    let all = |list: &Value| list.as_array().cloned().unwrap_or_default().into_iter();
    let of_pod = all(&object["status"]["podIPs"]).map(|mut entry| entry["ip"].take());
    of_pod
        .chain(all(&object["spec"]["clusterIPs"]))
        .filter_map(|ip| ip.as_str()?.parse().ok())
        .collect()
}

/// Returns whether a Pod is Ready and is not being deleted.
pub fn is_ready(pod: &Value) -> bool {
    let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    let ready =
        conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
    ready && pod["metadata"]["deletionTimestamp"].is_null()
}

/// Returns the last upgrade of `CONSUL_UPGRADES`: the old image, and the new one. Secure servers
/// need Consul 1.17, so without such an old image, both are the new one.
pub fn consul_upgrade() -> (String, String) {
    let images = std::env::var("CONSUL_UPGRADES").expect("CONSUL_UPGRADES is set by `make e2e`");
    let mut images = images.rsplit(' ');
    let new = images.next().unwrap();
    let old = images
        .next()
        .filter(|old| !old.contains(":1.15") && !old.contains(":1.16"));
    (old.unwrap_or(new).to_owned(), new.to_owned())
}

/// Returns a number that this process has not used yet.
fn new_number() -> usize {
    static NUMBER: AtomicUsize = AtomicUsize::new(1);
    NUMBER.fetch_add(1, Ordering::Relaxed)
}

/// Makes the volumes of earlier tests available again, without their data.
fn offer_volumes() {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _guard = ONE_AT_A_TIME.lock();
    let cluster = std::env::var("CLUSTER").expect("CLUSTER is set by `make e2e`");
    // Ignore an error: the command can fail if another program runs it at the same moment.
    let _ = run(Command::new(cluster).arg("volumes"));
}
