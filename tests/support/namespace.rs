//! Runs Consul servers in a dedicated Kubernetes namespace. Requires the environment variables that
//! `tests/e2e/images` prints.
//!
//! Every namespace enforces the `restricted` Pod Security Standard. If a test panics, the servers'
//! logs are saved in `target/tmp`.

mod claims;
mod consul;
mod disturb;
pub mod doc_commands;
mod doctor;
mod volumes;

pub use disturb::{NODES, partition_nodes, power_off_node};
pub use volumes::Volumes;

use crate::agent::{ListedVoter, SharedToken};
use crate::command::{run, scratch_directory, variable};
use crate::wait::{DEADLINE, runtime, within};
use crate::writer::WRITE_INTERVAL;
use crate::{kustomize, unique_number};
use convene_kubernetes::{Kube, Object};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Pod, Secret};
use serde_json::{Value, json};
use std::fs;
use std::net::IpAddr;
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::runtime::Runtime;

/// The management token of tests that enable ACLs without the `secure` component.
pub const TOKEN: &str = "5f2f7a3e-1e0b-4c1c-9d53-0b9f5d1c7a11";
/// The label selector for the servers' objects.
pub const SERVERS: &str = "app.kubernetes.io/component=server";

/// A test's namespace and the Consul servers in it. Dropping it deletes the namespace.
pub struct TestNamespace {
    pub namespace: String,
    /// The test's scratch directory, which holds its top-level kustomization.
    pub directory: tempfile::TempDir,
    /// The components from `deploy/components` that later calls to [`Self::apply`] include.
    pub components: &'static [&'static str],
    /// The environment variable with the Consul image that later manifests use.
    pub consul_image: &'static str,
    /// The name of the StatefulSet.
    pub stateful_set: String,
    /// The label selector for the server Pods.
    pub selector: String,
    /// The port of the servers' API, unless it uses TLS.
    pub http_port: u16,
    /// The interval between the writes of [`Self::under_write_load`].
    pub write_interval: Duration,
    /// The polling interval, which is also the resolution of all measured times.
    pub poll_interval: Duration,
    /// The timeout for every wait.
    pub deadline: Duration,
    /// Set if the servers use disks that can be frozen or filled.
    pub volumes: Option<Volumes>,
    token: Mutex<Arc<SharedToken>>,
    kube: Kube,
    runtime: Runtime,
}

impl TestNamespace {
    /// Creates the namespace. `components` names directories in `deploy/components`.
    pub fn new(components: &'static [&'static str]) -> Self {
        recycle_volumes();
        convene_network::tls::install_provider();
        let namespace = format!("e2e-{}-{}", std::process::id(), unique_number());
        let runtime = runtime();
        let kube = runtime.block_on(Kube::new(Some(&namespace), false));
        let test_namespace = Self {
            namespace,
            directory: tempfile::tempdir_in(scratch_directory()).unwrap(),
            components,
            consul_image: "CONSUL_IMAGE",
            stateful_set: "consul-server".to_owned(),
            selector: SERVERS.to_owned(),
            http_port: 8500,
            write_interval: WRITE_INTERVAL,
            poll_interval: Duration::from_millis(500),
            deadline: DEADLINE,
            volumes: None,
            token: Mutex::default(),
            kube: kube.unwrap(),
            runtime,
        };
        test_namespace.kubectl(&format!("create namespace {}", test_namespace.namespace));
        test_namespace.set_pod_security("restricted");
        test_namespace
    }

    /// Starts three servers and waits for them to form a cluster. Also returns the voters.
    pub fn with_running_cluster(components: &'static [&'static str]) -> (Self, Vec<ListedVoter>) {
        let test_namespace = Self::new(components);
        test_namespace.apply("server", json!([]));
        let voters = test_namespace.wait_for_cluster(3);
        (test_namespace, voters)
    }

    /// Allows containers to run as root and to use host ports, as most third-party manifests do.
    pub fn allow_root(&self) {
        self.set_pod_security("privileged");
    }

    fn set_pod_security(&self, level: &str) {
        self.kubectl(&format!(
            "label --overwrite namespace {} pod-security.kubernetes.io/enforce={level} \
             pod-security.kubernetes.io/warn={level}",
            self.namespace
        ));
    }

    /// Deletes the namespace, and waits until it is gone.
    pub fn remove(self) {
        self.kubectl(&format!("delete namespace {}", self.namespace));
    }

    /// Runs `kubectl` in the namespace.
    ///
    /// # Errors
    /// Returns the stderr of `kubectl`.
    pub fn try_kubectl(&self, arguments: &[&str]) -> Result<String, String> {
        run(Command::new("kubectl")
            .args(["-n", &self.namespace])
            .args(arguments))
    }

    /// Runs `kubectl` and panics if it fails. `arguments` is split at whitespace.
    #[track_caller]
    pub fn kubectl(&self, arguments: &str) -> String {
        let arguments: Vec<&str> = arguments.split_whitespace().collect();
        self.try_kubectl(&arguments)
            .unwrap_or_else(|error| panic!("kubectl {arguments:?}: {error}"))
    }

    /// Runs a shell script in a Pod's `consul` container.
    ///
    /// # Errors
    /// Returns the stderr of `kubectl`.
    pub fn exec(&self, pod: &str, script: &str) -> Result<String, String> {
        self.try_kubectl(&["exec", pod, "-c", "consul", "--", "sh", "-c", script])
    }

    /// Returns the Pods with these labels as JSON.
    #[track_caller]
    pub fn pods(&self, labels: &str) -> Vec<Value> {
        self.list::<Pod>(labels)
    }

    /// Runs `kubectl get` with arguments such as `service consul` and returns the objects as JSON.
    /// Retries on every error except NotFound.
    #[track_caller]
    pub fn get(&self, what: &str) -> Vec<Value> {
        let arguments = format!("get {what} -o json");
        let arguments: Vec<&str> = arguments.split_whitespace().collect();
        let output = self.retry(what, || {
            let result = self.try_kubectl(&arguments);
            assert!(
                !matches!(&result, Err(error) if error.contains("NotFound")),
                "{result:?}"
            );
            result
        });
        let response: Value = serde_json::from_str(&output).unwrap();
        response["items"]
            .as_array()
            .cloned()
            .unwrap_or_else(|| vec![response])
    }

    /// Lists objects by label through the API client. Spawning `kubectl` for every poll would
    /// dominate the tests' CPU time.
    #[track_caller]
    fn list<K: Object>(&self, labels: &str) -> Vec<Value> {
        let objects = self.until("the Kubernetes API", || {
            self.runtime.block_on(self.kube.list::<K>(labels, "")).ok()
        });
        objects.iter().map(|object| json!(object)).collect()
    }

    /// Returns a value of a Secret, or `None` if there is no such Secret or key.
    pub fn secret(&self, name: &str, key: &str) -> Option<String> {
        let secret = self.runtime.block_on(self.kube.get::<Secret>(name));
        String::from_utf8(secret.ok()??.data?.remove(key)?.0).ok()
    }

    /// Applies a directory of `deploy/` with this test's components and images, and these patches.
    /// Fails if Kubernetes prints a warning.
    #[track_caller]
    pub fn apply(&self, base: &str, patches: Value) {
        self.customize(base, self.components, patches);
        self.kubectl(&format!(
            "apply --warnings-as-errors -k {}",
            self.directory.path().display()
        ));
    }

    /// Writes a kustomization for a directory of `deploy/` with this test's images, and makes it
    /// the only resource of the top-level kustomization.
    pub fn customize(&self, base: &str, components: &[&str], patches: Value) {
        let base = format!("deploy/{base}");
        let directory = self.directory.path().join(&base);
        kustomize::write(
            &directory,
            &self.namespace,
            self.consul_image,
            &base,
            components,
            patches,
        );
        self.write_file(
            "kustomization.yaml",
            &json!({"resources": [base]}).to_string(),
        );
    }

    /// Renders a manifest or kustomization from the repository with this test's images.
    pub fn render(&self, resource: &str, components: &[&str], patches: Value) -> String {
        let directory = self.directory.path().join("rendered");
        kustomize::write(
            &directory,
            &self.namespace,
            self.consul_image,
            resource,
            components,
            patches,
        );
        self.kubectl(&format!(
            "kustomize --load-restrictor=LoadRestrictionsNone {}",
            directory.display()
        ))
    }

    /// Writes a file into the test's directory, and returns its path.
    pub fn write_file(&self, name: &str, content: &str) -> String {
        let file = self.directory.path().join(name);
        fs::write(&file, content).unwrap();
        file.display().to_string()
    }

    /// Applies a YAML manifest after substituting the placeholder `CONSUL_IMAGE`.
    #[track_caller]
    pub fn apply_manifest(&self, manifest: &str) {
        self.kubectl_with_manifest("apply", manifest);
    }

    /// Deletes a manifest's objects but keeps the PVCs. Waits until the server Pods are gone,
    /// because a new StatefulSet that finds an old Pod can back off for minutes.
    #[track_caller]
    pub fn delete_manifest(&self, manifest: &str) {
        self.kubectl_with_manifest("delete", manifest);
        self.wait_for_cluster(0);
    }

    #[track_caller]
    fn kubectl_with_manifest(&self, command: &str, manifest: &str) {
        let manifest = manifest.replace("CONSUL_IMAGE", &variable(self.consul_image));
        let file = self.write_file("manifest.yaml", &manifest);
        self.kubectl(&format!("{command} -f {file}"));
    }

    /// Waits until Kubernetes has updated all Pods of a workload, such as `deployment/consul`.
    #[track_caller]
    pub fn wait_for_rollout(&self, workload: &str) {
        let seconds = self.deadline.as_secs();
        self.kubectl(&format!("rollout status {workload} --timeout={seconds}s"));
    }

    /// Waits until the rollout is complete and all `count` servers agree that all of them are
    /// voters. Returns the voters, sorted by name.
    #[track_caller]
    pub fn wait_for_cluster(&self, count: usize) -> Vec<ListedVoter> {
        self.wait_for_server_pods(count);
        self.wait_for_voters(count)
    }

    /// Waits until there are exactly `count` server Pods, all ready and updated. A rollout replaces
    /// one Pod after the other, so the deadline applies to each Pod.
    #[track_caller]
    pub fn wait_for_server_pods(&self, count: usize) {
        for done in 1..count {
            let what = format!("{done} of {count} server Pods to be ready and updated");
            self.wait_for(&what, || self.rollout_status().0 >= done);
        }
        let what = format!("exactly {count} server Pods, all ready and updated");
        self.wait_for(&what, || self.rollout_status() == (count, count));
    }

    /// Returns how many server Pods are ready and updated, and how many exist.
    fn rollout_status(&self) -> (usize, usize) {
        let (stateful_sets, pods) = (self.list::<StatefulSet>(""), self.pods(&self.selector));
        let is_updated = |pod: &Value| {
            let revision = &pod["metadata"]["labels"]["controller-revision-hash"];
            stateful_sets.iter().any(|set| {
                set["status"]["observedGeneration"] == set["metadata"]["generation"]
                    && set["status"]["updateRevision"] == *revision
            })
        };
        let done = pods.iter().filter(|pod| is_ready(pod) && is_updated(pod));
        (done.count(), pods.len())
    }

    /// Returns the IPs of the server Pods, sorted by Pod name.
    pub fn addresses(&self) -> Vec<IpAddr> {
        let pods = self.pods(&self.selector);
        pods.iter().filter_map(address).collect()
    }

    /// Returns the servers' container IDs, which change on every restart.
    pub fn containers(&self) -> Vec<Value> {
        let pods = self.pods(&self.selector);
        let id = |pod: &Value| pod["status"]["containerStatuses"][0]["containerID"].clone();
        pods.iter().map(id).collect()
    }

    /// Polls until `condition` holds.
    #[track_caller]
    pub fn wait_for(&self, what: &str, mut condition: impl FnMut() -> bool) {
        self.until(what, || condition().then_some(()));
    }

    /// Polls until `find` returns a value.
    #[track_caller]
    pub fn until<T>(&self, what: &str, find: impl FnMut() -> Option<T>) -> T {
        match within(self.deadline, self.poll_interval, find) {
            Some(value) => value,
            None => panic!("timed out after {:?} waiting for: {what}", self.deadline),
        }
    }

    /// Retries `step` until it succeeds, printing each error.
    #[track_caller]
    pub fn retry<T>(&self, what: &str, mut step: impl FnMut() -> Result<T, String>) -> T {
        self.until(what, || step().map_err(|error| eprintln!("{error}")).ok())
    }

    /// Returns the logs and Events of all Pods.
    pub fn logs_and_events(&self) -> String {
        let mut text = self.kubectl("get events -o yaml");
        for pod in self.pods("") {
            let name = pod["metadata"]["name"].as_str().unwrap();
            // Without `--ignore-errors`, a container that has not started would hide the logs of
            // the Pod's other containers.
            let logs_command = [
                "logs",
                name,
                "--all-containers",
                "--prefix",
                "--ignore-errors",
            ];
            text += &self
                .try_kubectl(&logs_command)
                .unwrap_or_else(|error| error);
            text += &self
                .try_kubectl(&[&logs_command[..], &["--previous"]].concat())
                .unwrap_or_default();
        }
        text
    }
}

impl Drop for TestNamespace {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let file = scratch_directory().join(format!("{}.log", self.namespace));
            let state = self
                .try_kubectl(&["get", "all,pvc,configmaps,leases", "-o", "wide"])
                .unwrap_or_else(|error| error);
            let _ = fs::write(&file, state + &self.logs_and_events());
            eprintln!("logs and Events are in {}", file.display());
        }
        let _ = self.try_kubectl(&["delete", "namespace", &self.namespace, "--wait=false"]);
    }
}

/// Returns the IP of a Pod or Service in the family that convene prefers: IPv4 if available.
pub fn address(object: &Value) -> Option<IpAddr> {
    // `IpAddr` sorts IPv4 before IPv6.
    addresses(object).into_iter().min()
}

/// Returns the IPs of a Pod or Service, one per IP family.
pub fn addresses(object: &Value) -> Vec<IpAddr> {
    let pod_ips = items(&object["status"]["podIPs"]).map(|entry| &entry["ip"]);
    pod_ips
        .chain(items(&object["spec"]["clusterIPs"]))
        .filter_map(|ip| ip.as_str()?.parse().ok())
        .collect()
}

/// Iterates over a JSON array, treating a missing one as empty.
pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns whether a Pod is Ready and is not being deleted.
pub fn is_ready(pod: &Value) -> bool {
    let ready = items(&pod["status"]["conditions"])
        .any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
    ready && pod["metadata"]["deletionTimestamp"].is_null()
}

/// Returns the old and the new image of the last upgrade in `CONSUL_UPGRADES`. If that lists only
/// one image, returns it for both.
pub fn consul_upgrade() -> (String, String) {
    let images = variable("CONSUL_UPGRADES");
    let mut images = images.rsplit(' ');
    let new = images.next().unwrap();
    (images.next().unwrap_or(new).to_owned(), new.to_owned())
}

/// Keeps the other tests of this process from wiping `Released` volumes, until the guard is dropped.
pub fn pause_volume_recycling() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Wipes the PersistentVolumes of deleted PVCs and makes them available again.
pub fn recycle_volumes() {
    let _paused = pause_volume_recycling();
    // `CLUSTER` is the path of the program that manages the test cluster (see `tests/e2e/images`).
    // The command can fail if another process runs it concurrently, so errors are ignored.
    let _ = run(Command::new(variable("CLUSTER")).arg("volumes"));
}
