//! `convene rotate`: replaces a credential of convene's chart.
//!
//! A rotation first adds the new credential alongside the old one, which may have copies on VMs
//! or in other clusters, so only the operator can decide when to retire it. Between these calls, a
//! record identifies the old credential.

mod ca;
mod gossip;
mod pods;
mod record;
mod rollout;
mod secret;
mod tokens;

pub use ca::CaPhase;
pub use convene_controllers::secrets::credential::Credential;
pub use tokens::AGENT_TOKENS;

use crate::operation::{Consent, Operation};
use convene_cluster::model::{Server, View};
use convene_consul::{self as consul, AgentClient};
use convene_controllers::secrets::objects::ObjectStore;
use convene_kubernetes::pod::mounted_secrets;
use convene_report::{Advice, Code, Failure, Reason, advice};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use record::Record;

/// The Deployment that runs `convene secrets`.
const CONTROLLER: &str = "consul-secure";

/// What one call does.
#[derive(Debug, Clone, Copy)]
pub enum RotationStep<'a> {
    Add(Credential<'a>),
    /// Makes all agents use the gossip key that is in the Secret, without starting a rotation.
    UseStoredGossipKey,
    Retire(Credential<'a>),
    Ca(CaPhase),
}

#[derive(Debug, Clone, Copy)]
pub struct RotateRequest<'a> {
    pub step: RotationStep<'a>,
    /// Whether to go ahead although servers are not Ready, or clients have not restarted.
    pub is_forced: bool,
    /// Needed by the steps that remove a credential.
    pub consent: Consent,
}

struct Rotation {
    operation: Operation,
    objects: ObjectStore,
    /// The Kubernetes objects as they were when the command started.
    view: View,
    is_forced: bool,
    consent: Consent,
    /// A server's API, once a request has needed it.
    api: Option<AgentClient>,
}

pub async fn rotate(operation: Operation, request: RotateRequest<'_>) -> Result<Code, Failure> {
    require_own_chart(&operation, request.step).await?;
    let mut rotation = Rotation {
        objects: ObjectStore(operation.kube.clone()),
        view: operation.collector.collect_objects().await?,
        operation,
        is_forced: request.is_forced,
        consent: request.consent,
        api: None,
    };
    rotation.use_management_token().await?;
    match request.step {
        RotationStep::Add(Credential::GossipKey) => gossip::add(&mut rotation).await,
        RotationStep::UseStoredGossipKey => gossip::use_stored(&mut rotation).await,
        RotationStep::Retire(Credential::GossipKey) => gossip::retire(&mut rotation).await,
        RotationStep::Add(Credential::ManagementToken) => {
            tokens::add_management(&mut rotation).await
        }
        RotationStep::Add(Credential::AgentToken(name)) => {
            tokens::add_agent(&mut rotation, name).await
        }
        RotationStep::Retire(token) => tokens::retire(&mut rotation, token).await,
        RotationStep::Ca(phase) => ca::run(&mut rotation, phase).await,
    }
}

/// Fails unless the servers get the credential from the chart's Secrets. The gossip key needs no
/// controller, as with the component `gossip-encryption`.
async fn require_own_chart(operation: &Operation, step: RotationStep<'_>) -> Result<(), Failure> {
    let gossip_secret = Credential::GossipKey.secret_name();
    let mut mounted = mounted_secrets(operation.servers.objects.pod_spec());
    let has_controller = async || {
        Ok::<_, Failure>(
            operation
                .kube
                .get::<Deployment>(CONTROLLER)
                .await?
                .is_some(),
        )
    };
    let (is_supported, instead) = match step {
        RotationStep::Add(Credential::GossipKey)
        | RotationStep::Retire(Credential::GossipKey)
        | RotationStep::UseStoredGossipKey => (
            mounted.any(|name| *name == gossip_secret),
            "Use `consul keyring` with -install, -use and -remove instead, and update the agents' \
             encrypt setting",
        ),
        RotationStep::Add(_) | RotationStep::Retire(_) => (
            has_controller().await?,
            "Use `consul acl token clone` instead, give the agents the new token, and then run \
             `consul acl token delete`",
        ),
        RotationStep::Ca(_) => (
            has_controller().await?,
            "Instead, add the new CA to every agent's CA file, then replace the certificates, and \
             then remove the old CA, with a rollout after each step",
        ),
    };
    if is_supported && operation.may_be_own_chart() {
        return Ok(());
    }
    let message = format!(
        "{} does not get this credential from convene's chart with `secure`. {instead}",
        operation.servers.stateful_set_ref()
    );
    Err(Failure::new(Reason::SetupUnsupported, message))
}

impl Rotation {
    /// Prefers the chart's management token to the operator's, which a rotation may have retired.
    async fn use_management_token(&mut self) -> Result<(), Failure> {
        let credential = Credential::ManagementToken;
        if let Some(secret) = self.objects.secret(&credential.secret_name()).await?
            && let Some(token) = credential.value(&secret)?
        {
            self.operation.collector.set_token(token);
        }
        Ok(())
    }

    /// Call this before each change. Waiting needs no check, so that a repeated command can follow
    /// the restart that it has started.
    fn require_ready(&self) -> Result<(), Failure> {
        let unready = pods::unready_servers(&self.view);
        if unready.is_empty() || self.is_forced {
            return Ok(());
        }
        let message = format!(
            "these servers are not Ready, or a rollout has yet to replace them: {}. Wait, or repair \
             them with the help of `{}`. If the credential was stolen or has expired, add --force",
            unready.join(", "),
            self.operation.command("doctor")
        );
        Err(Failure::new(Reason::ServersNotReady, message))
    }

    /// Returns the record of the unfinished rotation of the credential in the object `name`.
    async fn record(&self, name: &str) -> Result<Option<Record>, Failure> {
        Record::read(&self.operation.kube, name).await
    }

    async fn begin(&self, name: &str, record: Record) -> Result<Record, Failure> {
        self.require_ready()?;
        record.store(&self.operation.kube, name).await?;
        Ok(record)
    }

    /// Records that the first call has succeeded. Fails if it did so long ago, because the operator
    /// would take this success for a new credential. `last_step` has the arguments that retire it.
    async fn finish_first_call(&self, name: &str, last_step: &str) -> Result<(), Failure> {
        match self.record(name).await? {
            Some(record) if record.is_too_old_to_repeat() => {
                let problem =
                    "nothing new was generated, because an earlier rotation is unfinished";
                Err(out_of_order(self, problem, &format!("{last_step} --yes")))
            }
            Some(mut record) if record.added_at.is_none() => {
                record.added_at = Some(Timestamp::now());
                Ok(record.store(&self.operation.kube, name).await?)
            }
            _ => Ok(()),
        }
    }

    /// Fails if a client in this namespace that mounts `secret`, or any client if that is `None`,
    /// has run since before the rotation.
    async fn require_restarted_clients(
        &self,
        record: &Record,
        secret: Option<&str>,
    ) -> Result<(), Failure> {
        if self.is_forced {
            return Ok(());
        }
        let clients = self.operation.kube.list::<Pod>(pods::CLIENTS, "").await?;
        let old = pods::older_than(&clients, record.added_at.unwrap_or(Timestamp::MAX), secret);
        let Some(first) = old.first() else {
            return Ok(());
        };
        let message = format!(
            "{} client Pods, such as {first}, are older than the new credential, and could be cut off. \
             Restart them first: see docs/applications.md#restart-the-clients. To go ahead anyway, \
             add --force",
            old.len()
        );
        Err(Failure::new(Reason::CredentialInUse, message))
    }

    /// Sends a request to Consul, and repeats it until it succeeds or ACLs deny it.
    async fn request<T>(
        &mut self,
        send: impl AsyncFn(&AgentClient) -> Result<T, consul::Error>,
    ) -> Result<T, Failure> {
        loop {
            let api = self.api().await?;
            match send(&api).await {
                Ok(response) => return Ok(response),
                Err(error) if error.is_denied() => return Err(denied(&error)),
                Err(error) => self.operation.wait_for(format!("Consul: {error}")).await?,
            }
            self.api = None;
        }
    }

    /// Returns the API of a server that has a leader, to which it forwards each request.
    async fn api(&mut self) -> Result<AgentClient, Failure> {
        if let Some(api) = &self.api {
            return Ok(api.clone());
        }
        loop {
            let collector = &mut self.operation.collector;
            let mut view = collector.collect_objects().await?;
            // A rollout restarts the first server last, and a server that has just started can
            // briefly reject all tokens.
            let mut candidates = Vec::from_iter(
                view.servers
                    .iter()
                    .rev()
                    .map(|it| (!it.is_ready, it.name.clone())),
            );
            candidates.sort_by_key(|(is_unready, _)| *is_unready);
            for (_, name) in candidates {
                collector.query_server(&mut view, &name).await;
                if view.server(&name).is_some_and(Server::reports_leader) {
                    let api = collector.require_api(&name);
                    let api =
                        api.map_err(|error| Failure::from_error(Reason::AgentUnavailable, &error))?;
                    return Ok(self.api.insert(api).clone());
                }
            }
            self.operation.wait_for("Consul to have a leader").await?;
        }
    }

    /// Returns the command for the next step, which only the operator can decide to take.
    fn next_step(&self, words: &str) -> Advice {
        let command = self.operation.command(&format!("rotate {words} --yes"));
        Advice::command(command).only_if("only once all of that is done:")
    }

    /// Returns the restart of the clients, which is left to the operator because it interrupts
    /// applications.
    async fn restart_clients(&self) -> Advice {
        let clients = self.operation.kube.list::<Pod>(pods::CLIENTS, "").await;
        if clients.is_ok_and(|clients| clients.is_empty()) {
            return Advice::default();
        }
        advice![
            "restart the clients, or with the update strategy OnDelete, delete their Pods one at a time:",
            Advice::command(self.operation.kubectl(&[
                "rollout",
                "restart",
                "daemonset",
                "consul-client"
            ])),
            Advice::command(self.operation.kubectl(&[
                "rollout",
                "status",
                "daemonset",
                "consul-client"
            ]))
        ]
    }
}

/// Names the places that can have a copy of `object`, which convene cannot check.
fn update_copies(object: &str, users: &str) -> Advice {
    advice![
        format!(
            "update every copy of the {object}: in {users}, on VMs, in other namespaces and in other \
             datacenters. See docs/security.md#clients-in-another-namespace"
        ),
        "export the Secrets again: see docs/backups.md#back-up-the-secrets"
    ]
}

fn denied(error: &consul::Error) -> Failure {
    let message = format!(
        "Consul denied a request: {error}. The Secret consul-management-acl must have a management \
         token: see docs/security.md#if-consul-does-not-accept-the-management-token"
    );
    Failure::new(Reason::AclRefused, message)
}

/// Refuses a step whose predecessor, the command with these `words`, has not finished.
fn out_of_order(rotation: &Rotation, problem: &str, words: &str) -> Failure {
    let command = rotation.operation.command(&format!("rotate {words}"));
    let message = format!("{problem}. First run `{command}`");
    Failure::new(Reason::RotationOutOfOrder, message)
}

/// Returns the failure for an object that the user has provided or extended, and must change.
fn user_must_change(object: &str, change: &str) -> Failure {
    let message = format!(
        "you have provided or extended the {object}, so convene does not change it. {change}, and \
         run this command again"
    );
    Failure::new(Reason::CredentialNeeded, message)
}
