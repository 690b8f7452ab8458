//! Consul servers in their own namespace.

use super::disk::Disk;
use super::volumes::Volumes;
use super::{Result, cluster, run};
use convene_kubernetes::pod;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams};
use kube::{Client, ResourceExt};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};
use tokio::time::{sleep, timeout};

const NAME: &str = "consul-server";
/// The label selector of the servers' Pods in all manifests of this repository.
pub const SELECTOR: &str = "app.kubernetes.io/component=server";
/// How often a request is repeated.
const POLL: Duration = Duration::from_millis(200);
/// The timeout for an answer of Kubernetes or Consul.
const ANSWER: Duration = Duration::from_secs(2);
/// How long a healthy server may take until it answers with success.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// The objects of a setup.
#[derive(Clone, Copy)]
pub struct Manifest {
    /// A file or a kustomization, relative to the repository's root.
    pub resource: &'static str,
    /// The components of `deploy/components` that are added.
    pub components: &'static [&'static str],
}

/// Consul servers in their own namespace.
pub struct Servers {
    pub namespace: String,
    /// The StatefulSet's name.
    pub name: String,
    /// The label selector of the servers' Pods.
    pub selector: String,
    /// Consul's management token, if it needs one.
    pub token: RefCell<Option<String>>,
    /// How often the Pods are listed. No measured time is more exact than this.
    pub list_every: Duration,
    /// Set if the servers have disks that can hang and fill.
    pub volumes: Option<Volumes>,
    manifest: RefCell<String>,
    kubernetes: Client,
    consul: reqwest::Client,
    /// The Pods, as Kubernetes listed them last.
    pods: RefCell<Vec<Pod>>,
}

impl Manifest {
    /// Returns the objects as YAML.
    pub async fn render(&self, namespace: &str) -> Result<String> {
        self.render_with(namespace, &[]).await
    }

    /// Returns the objects as YAML, after kustomize has applied these patches.
    pub async fn render_with(&self, namespace: &str, patches: &[Value]) -> Result<String> {
        let directory = tempfile::tempdir()?;
        // kustomize accepts only relative paths.
        let up = "../".repeat(directory.path().canonicalize()?.components().count() - 1);
        let root = format!("{up}{}", env!("CARGO_MANIFEST_DIR").trim_start_matches('/'));
        let components: Vec<_> = self
            .components
            .iter()
            .map(|name| format!("{root}/deploy/components/{name}"))
            .collect();
        let kustomization = json!({
            "namespace": namespace,
            "resources": [format!("{root}/{}", self.resource)],
            "components": components,
            "patches": patches,
            "images": [
                image("convene", "CONVENE_IMAGE", "localhost/convene:dev"),
                image("hashicorp/consul", "CONSUL_IMAGE", "localhost/consul:dev"),
            ],
        });
        std::fs::write(
            directory.path().join("kustomization.yaml"),
            kustomization.to_string(),
        )?;
        let path = directory.path().to_string_lossy();
        run(
            "kubectl",
            &["kustomize", "--load-restrictor=LoadRestrictionsNone", &path],
            "",
        )
        .await
    }
}

fn image(name: &str, variable: &str, default: &str) -> Value {
    let image = std::env::var(variable).unwrap_or_else(|_| default.to_owned());
    let (new_name, tag) = image.rsplit_once(':').unwrap_or((&image, "latest"));
    json!({"name": name, "newName": new_name, "newTag": tag})
}

impl Servers {
    /// Creates an empty namespace. If an earlier run has left a namespace of this name, deletes
    /// that one first.
    pub async fn new(namespace: &str, manifest: &Manifest) -> Result<Self> {
        let manifest = manifest.render(namespace).await?;
        Self::of(namespace, NAME, SELECTOR, manifest).await
    }

    /// Does the same for a StatefulSet with any name.
    pub async fn of(namespace: &str, name: &str, selector: &str, manifest: String) -> Result<Self> {
        convene_network::tls::choose_provider();
        let consul = reqwest::Client::builder()
            .no_proxy()
            .tls_certs_only([])
            .pool_max_idle_per_host(0);
        let servers = Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            selector: selector.to_owned(),
            token: RefCell::default(),
            list_every: POLL,
            volumes: None,
            manifest: RefCell::new(manifest),
            kubernetes: Client::try_default().await?,
            consul: consul.timeout(ANSWER).build()?,
            pods: RefCell::default(),
        };
        servers.remove().await?;
        run("kubectl", &["create", "namespace", namespace], "").await?;
        Ok(servers)
    }

    /// Deletes the namespace, and makes its volumes available again.
    pub async fn remove(&self) -> Result<()> {
        run(
            "kubectl",
            &["delete", "namespace", &self.namespace, "--ignore-not-found"],
            "",
        )
        .await?;
        // Ignore an error: the command can fail if another program runs it at the same moment.
        let _ = cluster(&["volumes"]).await;
        if let Some(volumes) = &self.volumes {
            volumes.remove().await?;
        }
        Ok(())
    }

    /// Makes sure that `count` new claims can get a volume.
    pub async fn provide_volumes(&self, count: usize) -> Result<()> {
        match &self.volumes {
            Some(volumes) => volumes.provide(count).await,
            None => Ok(()),
        }
    }

    /// Returns a server's disk, which can hang and fill.
    pub async fn disk(&self, ordinal: usize) -> Result<Rc<Disk>> {
        let volumes = self
            .volumes
            .as_ref()
            .ok_or("the servers have no own disks")?;
        volumes.disk(&self.name, ordinal).await
    }

    /// Returns what a server's container has logged within this time.
    pub async fn log(&self, ordinal: usize, time: Duration) -> Result<String> {
        let pod = format!("{}-{ordinal}", self.name);
        let since = format!("--since={}ms", time.as_millis());
        let logs = ["-n", &self.namespace, "logs", &pod, "-c", "consul", &since];
        run("kubectl", &logs, "").await
    }

    pub async fn apply(&self) -> Result<()> {
        self.with_manifest("apply").await
    }

    async fn with_manifest(&self, command: &str) -> Result<()> {
        let manifest = self.manifest.borrow().clone();
        let arguments = [command, "-n", &self.namespace, "-f", "-"];
        run("kubectl", &arguments, &manifest).await.map(drop)
    }

    /// Replaces the manifest that is applied or deleted from now on.
    pub fn change(&self, manifest: String) {
        self.manifest.replace(manifest);
    }

    /// Deletes all objects that this bench applied, and the volumes of the servers.
    pub async fn delete_with_volumes(&self) -> Result<()> {
        self.uninstall().await?;
        run(
            "kubectl",
            &[
                "-n",
                &self.namespace,
                "delete",
                "persistentvolumeclaims",
                "--all",
            ],
            "",
        )
        .await
        .map(drop)
    }

    /// Restarts the servers one at a time.
    pub async fn restart(&self) -> Result<()> {
        self.api::<StatefulSet>().restart(&self.name).await?;
        Ok(())
    }

    /// Restarts the servers one at a time. Each new Pod starts its containers only after `delay`,
    /// as when an image is pulled or a disk moves.
    pub async fn restart_slowly(&self, delay: Duration) -> Result<()> {
        let image = std::env::var("CONSUL_IMAGE").unwrap_or_default();
        let wait = json!({"name": "slow", "image": image, "command": ["sleep", delay.as_secs().to_string()]});
        self.patch(json!({"template": {"spec": {"initContainers": [wait]}}}))
            .await
    }

    /// Changes the specification of the StatefulSet.
    async fn patch(&self, spec: Value) -> Result<()> {
        let change = Patch::Strategic(json!({ "spec": spec }));
        self.api::<StatefulSet>()
            .patch(&self.name, &PatchParams::default(), &change)
            .await?;
        Ok(())
    }

    /// Drains the node of one server, and lets Pods start there again after `delay`.
    pub async fn drain(&self, ordinal: usize, delay: Duration) -> Result<()> {
        let node = self
            .pod(ordinal)
            .and_then(|pod| pod.spec?.node_name)
            .ok_or("the server's Pod has no node")?;
        let drain = [
            "drain",
            &node,
            "--ignore-daemonsets",
            "--delete-emptydir-data",
            "--force",
        ];
        run("kubectl", &drain, "").await?;
        sleep(delay).await;
        run("kubectl", &["uncordon", &node], "").await.map(drop)
    }

    /// Deletes all objects that this bench applied, but not the volumes. Waits until the Pods are
    /// gone: a new StatefulSet that meets an old Pod can back off for minutes.
    pub async fn uninstall(&self) -> Result<()> {
        self.with_manifest("delete").await?;
        let params = ListParams::default().labels(&self.selector);
        while !self.api::<Pod>().list(&params).await?.items.is_empty() {
            sleep(self.list_every).await;
        }
        Ok(())
    }

    /// Changes the number of servers.
    pub async fn scale(&self, count: usize) -> Result<()> {
        self.patch(json!({ "replicas": count })).await
    }

    /// Changes the number of servers and their Pods in one step, as `kubectl apply` can.
    pub async fn scale_and_restart(&self, count: usize) -> Result<()> {
        let now = humantime::format_rfc3339(SystemTime::now()).to_string();
        let annotations = json!({"kubectl.kubernetes.io/restartedAt": now});
        let template = json!({"metadata": {"annotations": annotations}});
        self.patch(json!({"replicas": count, "template": template}))
            .await
    }

    /// Deletes the Pods with these ordinals. With `kill`, they get no grace period.
    pub async fn delete(&self, ordinals: &[usize], kill: bool) -> Result<()> {
        let params = DeleteParams {
            grace_period_seconds: kill.then_some(0),
            ..DeleteParams::default()
        };
        for ordinal in ordinals {
            self.api::<Pod>()
                .delete(&format!("{}-{ordinal}", self.name), &params)
                .await?;
        }
        Ok(())
    }

    /// Deletes a Pod and its volume.
    pub async fn wipe(&self, ordinal: usize) -> Result<()> {
        self.delete_claim(ordinal, "--wait=false").await?;
        self.delete(&[ordinal], false).await
    }

    /// Deletes a server's volume. `wait` is that flag of `kubectl`.
    pub async fn delete_claim(&self, ordinal: usize, wait: &str) -> Result<()> {
        let claim = format!("persistentvolumeclaim/data-{}-{ordinal}", self.name);
        run(
            "kubectl",
            &["-n", &self.namespace, "delete", &claim, wait],
            "",
        )
        .await?;
        // Ignore an error: the command can fail if another program runs it at the same moment.
        let _ = cluster(&["volumes"]).await;
        Ok(())
    }

    /// Stops a server's agent for some time. That needs `shareProcessNamespace`, since the first
    /// process of a container ignores the signal.
    pub async fn pause(&self, ordinal: usize, time: Duration) -> Result<()> {
        let pod = format!("{}-{ordinal}", self.name);
        let send = async |signal: &str| {
            let exec = ["-n", &self.namespace, "exec", &pod, "-c", "consul", "--"];
            let kill = ["killall", signal, "consul"];
            run("kubectl", &[&exec[..], &kill].concat(), "").await
        };
        send("-STOP").await?;
        sleep(time).await;
        // Ignore an error: a liveness probe may be restarting the container.
        let _ = send("-CONT").await;
        Ok(())
    }

    fn api<K>(&self) -> Api<K>
    where
        K: kube::Resource<Scope = k8s_openapi::NamespaceResourceScope, DynamicType = ()>,
    {
        Api::namespaced(self.kubernetes.clone(), &self.namespace)
    }

    /// Lists the Pods. If Kubernetes does not answer, the last list stays.
    pub async fn list(&self) {
        let params = ListParams::default().labels(&self.selector);
        if let Ok(Ok(found)) = timeout(ANSWER, self.api::<Pod>().list(&params)).await {
            *self.pods.borrow_mut() = found.items;
        }
    }

    /// The UIDs of the Pods with these ordinals.
    pub fn uids(&self, ordinals: &[usize]) -> BTreeSet<String> {
        ordinals
            .iter()
            .filter_map(|ordinal| self.pod(*ordinal)?.uid())
            .collect()
    }

    fn pod(&self, ordinal: usize) -> Option<Pod> {
        let name = format!("{}-{ordinal}", self.name);
        self.pods
            .borrow()
            .iter()
            .find(|pod| pod.name_any() == name)
            .cloned()
    }

    /// Waits until the cluster has `count` servers that are all Ready and vote, and until all Pods
    /// in `gone` are replaced. Returns the time at which that was true.
    pub async fn wait_until_well(
        &self,
        count: usize,
        gone: &BTreeSet<String>,
        limit: Duration,
    ) -> Result<Instant> {
        let begun = Instant::now();
        loop {
            self.list().await;
            match self.is_well(count, gone).await {
                Ok(()) => return Ok(Instant::now()),
                Err(reason) if begun.elapsed() > limit => {
                    return Err(format!("not well after {} s: {reason}", limit.as_secs()).into());
                }
                Err(_) => sleep(self.list_every).await,
            }
        }
    }

    async fn is_well(&self, count: usize, gone: &BTreeSet<String>) -> Result<()> {
        let pods = self.pods.borrow().clone();
        let is_ready = |pod: &Pod| pod::is_ready(pod) && !pod::is_terminating(pod);
        let not_ready = pods
            .iter()
            .find(|pod| !is_ready(pod) || pod.uid().is_some_and(|uid| gone.contains(&uid)));
        if let Some(pod) = not_ready {
            return Err(format!("{} is not Ready, or not replaced yet", pod.name_any()).into());
        }
        if pods.len() != count {
            return Err(format!("{} Pods instead of {count}", pods.len()).into());
        }
        // A server advertises the address of its Pod, or that of the Service with the Pod's name.
        let services =
            timeout(ANSWER, self.api::<Service>().list(&ListParams::default())).await??;
        let service_ips = services.iter().map(|service| {
            (
                service.name_any(),
                service
                    .spec
                    .as_ref()
                    .and_then(|spec| spec.cluster_ip.clone()),
            )
        });
        let service_ips: BTreeMap<_, _> = service_ips.collect();
        for (ordinal, asked) in pods.iter().enumerate() {
            let voters = self
                .voters(ordinal)
                .await
                .ok_or_else(|| format!("{} knows no voters", asked.name_any()))?;
            let votes = |pod: &Pod| {
                let service_ip = service_ips.get(&pod.name_any()).cloned().flatten();
                [address(pod).map(|ip| ip.to_string()), service_ip]
                    .iter()
                    .flatten()
                    .any(|ip| voters.contains(ip))
            };
            if voters.len() != count || !pods.iter().all(votes) {
                return Err(format!("the voters of {} are {voters:?}", asked.name_any()).into());
            }
        }
        Ok(())
    }

    /// Returns the addresses of the voters in the leader's Raft configuration. The request goes to
    /// one server.
    pub async fn voters(&self, ordinal: usize) -> Option<BTreeSet<String>> {
        let configuration = self.get(ordinal, "/v1/operator/raft/configuration").await?;
        let voters = configuration["Servers"]
            .as_array()?
            .iter()
            .filter(|server| server["Voter"] == true);
        Some(
            voters
                .filter_map(|server| {
                    Some(server["Address"].as_str()?.rsplit_once(':')?.0.to_owned())
                })
                .collect(),
        )
    }

    /// Repeats a GET request to one server until it answers with success.
    pub async fn wait_for(&self, ordinal: usize, path: &str) -> Result<Value> {
        self.repeat(ordinal, reqwest::Method::GET, path).await
    }

    /// Repeats a request to one server until it answers with success.
    pub async fn repeat(
        &self,
        ordinal: usize,
        method: reqwest::Method,
        path: &str,
    ) -> Result<Value> {
        let begun = Instant::now();
        while begun.elapsed() < ANSWER_WITHIN {
            if let Some(answer) = self.ask(ordinal, method.clone(), path).await {
                return Ok(answer);
            }
            sleep(POLL).await;
        }
        Err(format!("{}-{ordinal} does not answer {path}", self.name).into())
    }

    /// Sends a GET request to one server. Returns `None` if it does not answer with success.
    async fn get(&self, ordinal: usize, path: &str) -> Option<Value> {
        self.ask(ordinal, reqwest::Method::GET, path).await
    }

    /// Sends a request to one server. Returns `None` if it does not answer with success.
    pub async fn ask(&self, ordinal: usize, method: reqwest::Method, path: &str) -> Option<Value> {
        self.send(ordinal, method, path, &Value::Null).await
    }

    /// Sends a request with a body to one server. Returns `None` if it does not answer with
    /// success.
    pub async fn send(
        &self,
        ordinal: usize,
        method: reqwest::Method,
        path: &str,
        body: &Value,
    ) -> Option<Value> {
        let ip = address(&self.pod(ordinal)?)?;
        let mut request = self
            .consul
            .request(method, format!("http://{ip}:8500{path}"));
        if let Some(token) = self.token.borrow().as_ref() {
            request = request.header("X-Consul-Token", token);
        }
        if !body.is_null() {
            request = request.body(body.to_string());
        }
        let answer = request.send().await.ok()?;
        serde_json::from_slice(&answer.error_for_status().ok()?.bytes().await.ok()?).ok()
    }

    /// Writes an empty value to a URL, and returns whether Consul has acknowledged that.
    pub async fn put(&self, url: &str) -> bool {
        match self.consul.put(url).send().await {
            Ok(answer) => answer.text().await.is_ok_and(|text| text.trim() == "true"),
            Err(_) => false,
        }
    }

    /// Returns the names of all keys.
    pub async fn keys(&self) -> Result<BTreeSet<String>> {
        let keys = self.wait_for(0, "/v1/kv/?keys&consistent").await?;
        Ok(serde_json::from_value(keys)?)
    }

    /// Returns the URL of the Service `consul`, which selects the servers that are ready.
    pub async fn service(&self) -> Result<String> {
        let service = self.api::<Service>().get("consul").await?;
        let ip = service.spec.and_then(|spec| spec.cluster_ip);
        Ok(format!("http://{}:8500", ip.ok_or("no ClusterIP")?))
    }

    /// How many Pods were Ready in the last list.
    pub fn ready(&self) -> usize {
        let pods = self.pods.borrow();
        pods.iter().filter(|pod| pod::is_ready(pod)).count()
    }

    /// Returns the number of the server that leads.
    pub async fn leader(&self) -> Result<usize> {
        let configuration = self.wait_for(0, "/v1/operator/raft/configuration").await?;
        let mut servers = configuration["Servers"].as_array().into_iter().flatten();
        let leader = servers.find(|server| server["Leader"] == true);
        let number = leader.and_then(|leader| leader["Node"].as_str()?.rsplit('-').next());
        Ok(number.ok_or("no server leads")?.parse()?)
    }

    /// Makes the server on the node with this number the leader.
    pub async fn move_leader_to(&self, node: usize) -> Result<()> {
        let node = format!("node{node}");
        let pods = self.pods.borrow().clone();
        let pod = pods
            .iter()
            .find(|pod| {
                pod.spec
                    .iter()
                    .any(|spec| spec.node_name == Some(node.clone()))
            })
            .ok_or_else(|| format!("{} has no server on {node}", self.namespace))?;
        self.make_leader(&pod.name_any()).await
    }

    /// Makes the server in the Pod with this name the leader.
    pub async fn make_leader(&self, pod: &str) -> Result<()> {
        let begun = Instant::now();
        while begun.elapsed() < ANSWER_WITHIN {
            let configuration = self.wait_for(0, "/v1/operator/raft/configuration").await?;
            let mut servers = configuration["Servers"].as_array().into_iter().flatten();
            if let Some(server) = servers.find(|server| server["Node"] == pod) {
                if server["Leader"] == true {
                    return Ok(());
                }
                let id = server["ID"].as_str().unwrap_or_default();
                let path = format!("/v1/operator/raft/transfer-leader?id={id}");
                self.ask(0, reqwest::Method::POST, &path).await;
            }
            // A new leader needs a moment until it serves requests.
            sleep(ANSWER).await;
        }
        Err(format!("{pod} does not become the leader").into())
    }

    /// Returns a line with the versions of convene, Consul and Kubernetes, and today's date.
    pub async fn versions(&self) -> Result<String> {
        let kubernetes = self.kubernetes.apiserver_version().await?.git_version;
        let agent = self.wait_for(0, "/v1/agent/self").await?;
        let consul = agent["Config"]["Version"].as_str().unwrap_or("unknown");
        let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        let date = now.split('T').next().unwrap_or_default();
        let convene = env!("CARGO_PKG_VERSION");
        Ok(format!(
            "convene {convene}, Consul {consul}, Kubernetes {kubernetes}, {date}"
        ))
    }

    /// Writes the servers' logs, Pods and Events to a file.
    pub async fn save_logs(&self, file: &Path) -> Result<()> {
        let logs = "logs --all-containers --prefix --timestamps --tail=-1 --ignore-errors -l";
        let mut text = String::new();
        for arguments in [
            "get pods,leases,configmaps -o yaml",
            "get events --sort-by=.lastTimestamp",
            &format!("{logs} {}", self.selector),
        ] {
            let arguments: Vec<_> = ["-n", &self.namespace]
                .into_iter()
                .chain(arguments.split(' '))
                .collect();
            text += &run("kubectl", &arguments, "")
                .await
                .unwrap_or_else(|error| error.to_string());
        }
        Ok(std::fs::write(file, text)?)
    }
}

fn address(pod: &Pod) -> Option<IpAddr> {
    pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok()
}
