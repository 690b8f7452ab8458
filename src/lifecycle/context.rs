//! The state shared by startup, monitor and shutdown: the agent's config, its data directory, and
//! access to its Kubernetes objects.
//!
//! Kubernetes objects are read on demand, so an API outage at startup is not permanent.

mod pvc;

use crate::lifecycle::kubernetes::KubeApi;
use crate::lifecycle::own_pod::OwnPod;
use crate::settings::{Advertise, Config, Resolved};
use crate::volume::{DataDir, create};
use convene_consul::AgentClient;
use convene_consul::config::command::RunningAgent;
use convene_consul::credentials::{self, SharedToken, TokenSource};
use convene_kubernetes::events::Events;
use convene_kubernetes::{Error, Kube, pod};
use convene_network::dns::Dns;
use convene_report::log::LogRateLimiter;
use convene_report::{Failure, Reason, error_chain};
use convene_rules::volume::PersistedState;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::{OnceCell, watch};
use tokio::time::timeout;
use tracing::{info, warn};

/// How long the test of the bootstrap token may delay a shutdown if the agent hangs.
const TOKEN_TEST_TIMEOUT: Duration = Duration::from_secs(1);

/// A [`Context`] whose data directory is hidden, for code that must not block on a hung disk. Every
/// context coerces to this type.
pub type DisklessContext = Context<dyn Send + Sync>;

/// Everything that convene needs to manage one agent. It lives as long as the process.
pub struct Context<Volume: ?Sized = DataDir> {
    pub config: Config,
    pub kube: KubeApi,
    pub dns: Dns,
    /// Reaches the local agent's HTTP API, and the servers' RPC ports.
    pub consul: AgentClient,
    pub pod: OwnPod,
    pub events: Events,
    /// What currently blocks the agent's start. Set during startup, and reported by the probes.
    pub start_blocker: watch::Sender<Option<Failure>>,
    /// Set just before convene tells the agent to leave or to stop. A further signal would abort a
    /// leave, so the read limit is then no longer lifted.
    pub is_agent_stopping: AtomicBool,
    /// The PVC that holds the agent's data. `None` for any other volume, such as an emptyDir, whose
    /// data is meant to be deleted with the Pod.
    pvc: OnceCell<Option<OwnerReference>>,
    /// The settings with which this process last started a server, which a full volume may lack.
    start_settings: watch::Sender<Option<PersistedState>>,
    /// Rate-limits the log messages about retried calls.
    log_limit: Mutex<LogRateLimiter>,
    pub data: Volume,
}

impl Context {
    /// Opens the agent's data directory, and creates a Kubernetes client if credentials exist.
    pub async fn new(resolved: Resolved) -> Result<Self, Failure> {
        let kube = KubeApi::new(resolved.config.namespace()).await;
        Self::with_kube(resolved, kube).await
    }

    pub async fn with_kube(resolved: Resolved, kube: KubeApi) -> Result<Self, Failure> {
        let config = &resolved.config;
        let create_result = if config.create_data_dir() {
            create(config.data_dir(), config.is_started_indirectly())
        } else {
            Ok(())
        };
        let data = create_result
            .and_then(|()| DataDir::open(config.data_dir()))
            .map_err(|error| {
                let fix = "mount a volume there, or set --create-data-dir";
                Failure::new(
                    Reason::DataDirUnusable,
                    format!("{}; {fix}", error_chain(&error)),
                )
            })?;
        let dns = Dns::new(resolved.config.nameservers());
        Ok(Self::with_volume(resolved, kube, dns, data).await)
    }

    /// Returns the contents of the state file, `convene/state.json`, with the settings of this
    /// process's own start, if any. Otherwise, if the file was corrupted or deleted, the advertised
    /// address is recovered from the running agent's command line.
    pub fn state(&self) -> PersistedState {
        let state = self.data.state().ok().flatten().unwrap_or_default();
        if let Some(settings) = &*self.start_settings.borrow() {
            return PersistedState {
                restarting: state.restarting,
                ..state.with_settings_of(settings)
            };
        }
        if state.node_name.is_some() {
            return state;
        }
        let settings = RunningAgent::find(&self.data.path)
            .and_then(|agent| agent.all_settings())
            .unwrap_or_default();
        let advertised = settings
            .text("advertise_addr")
            .and_then(|ip| ip.parse().ok());
        // If convene chose the address and it is not a Pod IP, it is that of the per-Pod Service.
        let is_service_address = self.config.advertise() == Advertise::Auto
            && advertised.is_some_and(|ip| !self.config.pod_ips().contains(&ip));
        PersistedState {
            node_name: Some(self.config.node_name().to_owned()),
            advertise: state.advertise.or(advertised),
            has_stable_address: state.has_stable_address
                || self.config.namespace().is_none()
                || is_service_address,
            ..state
        }
    }

    /// Remembers the settings of a start, in case the state file is lost or cannot be written.
    pub fn set_start_settings(&self, settings: PersistedState) {
        self.start_settings.send_replace(Some(settings));
    }

    /// This server's addresses, including the one it advertised at its last start.
    pub fn own_addresses(&self) -> BTreeSet<IpAddr> {
        let mut addresses = self.config.own_addresses();
        addresses.extend(self.state().advertise);
        addresses
    }
}

impl<Volume> Context<Volume> {
    /// Commands that need no data directory pass `()` as `data`.
    pub async fn with_volume(resolved: Resolved, kube: KubeApi, dns: Dns, data: Volume) -> Self {
        let Resolved { config, consul, .. } = resolved;
        // Clients have no RBAC permissions, so they publish no Events.
        let events = match kube.client() {
            Ok(kube) if config.is_server() => Events::new(kube, config.pod_name()),
            _ => Events::default(),
        };
        let mut this = Self {
            pod: OwnPod::new(kube.clone(), config.pod_name()),
            dns,
            config,
            kube,
            consul,
            events,
            start_blocker: watch::Sender::new(None),
            is_agent_stopping: AtomicBool::new(false),
            pvc: OnceCell::new(),
            start_settings: watch::Sender::new(None),
            log_limit: Mutex::default(),
            data,
        };
        this.consul = this.agent_client().await;
        this
    }
}

impl<Volume: ?Sized> Context<Volume> {
    /// Returns the client for Consul's APIs. If it has no ACL token yet, reads the bootstrap token
    /// from the Secret of HashiCorp's Helm chart.
    pub async fn agent_client(&self) -> AgentClient {
        let mut consul = self.consul.clone();
        if self.config.bootstrap_token_secret(&consul).is_some() {
            let token = self.read_bootstrap_token().await;
            consul.token = token.map(SharedToken::new).map(TokenSource::Shared);
        }
        consul
    }

    /// Reads the bootstrap token again if Consul no longer knows it, as after a rotation. Keeps a
    /// token that the user has provided, and keeps the old one if the Secret yields none. Callers
    /// limit the rate: the monitor calls this only when its periodic test of the token fails, and a
    /// shutdown calls it once.
    pub async fn reload_token_if_unknown(&self) {
        let Some(TokenSource::Shared(shared)) = &self.consul.token else {
            return;
        };
        if let Ok(Err(error)) = timeout(TOKEN_TEST_TIMEOUT, self.consul.agent_self()).await
            && error.is_unknown_token()
            && let Some(token) = self.read_bootstrap_token().await
            && shared.send_replace(token.clone()) != token
        {
            info!("using the new ACL bootstrap token from its Secret");
        }
    }

    /// Ignores a value that no HTTP header can carry. Consul would never get to reject it, so it
    /// would never be reloaded.
    async fn read_bootstrap_token(&self) -> Option<credentials::Secret> {
        let name = self.config.bootstrap_token_secret_name()?;
        let secret = self.kube.get::<Secret>(&name).await.ok()??;
        let token = String::from_utf8(secret.data?.remove("token")?.0).ok()?;
        if token.trim().contains(char::is_control) {
            if self.may_log() {
                warn!(
                    reason = %Reason::TokenMissing,
                    "ignoring the Secret {name}: its key `token` must hold only the token's \
                     SecretID, but has several lines or control characters"
                );
            }
            return None;
        }
        (!token.trim().is_empty()).then_some(credentials::Secret(token))
    }

    /// Adds this Pod to its per-Pod Service, from which an earlier shutdown may have removed it.
    /// Logs a failure, after which the monitor calls this again.
    pub async fn add_to_service(&self) {
        if let Err(error) = self.pod.add_to_service().await
            && self.may_log()
        {
            info!(%error, "could not set this Pod's label {}; retrying", pod::REACHABLE);
        }
    }

    /// Whether a failed retry may be logged now. All callers share a limit of one message per 10 s.
    pub fn may_log(&self) -> bool {
        self.log_limit.lock().is_ok_and(|mut limit| limit.allows())
    }

    /// Returns the Kubernetes client and the StatefulSet's name, which prefixes the names of the
    /// cluster marker and the restart lock.
    pub fn kube_and_stateful_set_name(&self) -> Result<(&Kube, &str), Error> {
        let Some(ordinal) = self.config.ordinal() else {
            return Err(Error::NoAccess(
                "this Pod does not belong to a StatefulSet".to_owned(),
            ));
        };
        Ok((self.kube.client()?, &ordinal.stateful_set))
    }

    /// Reads this server's StatefulSet. Fails as forbidden if the Pod does not belong to one.
    pub async fn stateful_set(&self) -> Result<Option<StatefulSet>, Error> {
        let (kube, name) = self.kube_and_stateful_set_name()?;
        kube.get(name).await
    }
}
