//! `convene secrets`: creates the secrets of a secure Consul in Kubernetes, then their policies and
//! tokens in Consul.
//!
//! Each round creates only what is missing. convene replaces nothing but its own server certificate
//! each month, its own authority after its key was lost, its own policies after their files have
//! changed, and the management token in the servers' Secret after somebody has replaced the token
//! in `consul-management-acl`. What somebody else created or changed stays as it is. Each change is
//! one call, so convene can be stopped at any time.

mod acls;
#[doc(hidden)]
pub mod authority;
mod certificates;
mod gossip;
mod names;
mod objects;
mod tokens;

use acls::Policies;
use convene_consul as consul;
use convene_consul::acl::{Acl, Right};
use convene_consul::agent_command::AgentCommand;
use convene_kubernetes::{self as kubernetes, Kube};
use convene_network::certificate;
use convene_network::dns::{Dns, Host};
use convene_report::log::Limit;
use convene_report::{Failure, Reason, chain};
use k8s_openapi::jiff::Timestamp;
use names::Names;
use objects::Store;
use std::ffi::OsString;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::time::Duration;
use tokens::Tokens;
use tokio::time::sleep;
use tracing::{info, warn};

/// The pause before the next attempt after something did not answer.
const RETRY: Duration = Duration::from_secs(1);
/// How often to ask Consul for a leader before convene looks at the Secrets again.
const ATTEMPTS: u32 = 60;

/// Files in memory, for people who run `consul` in this container, and for the startup probe.
const AUTHORITIES_FILE: &str = "ca.pem";
const IDENTITY_FILE: &str = "client.pem";
const TOKEN_FILE: &str = "management-token";
const COMPLETE_FILE: &str = "complete";

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Kubernetes(#[from] kubernetes::Error),
    #[error(transparent)]
    Consul(#[from] consul::Error),
    #[error("could not create a certificate")]
    Certificate(#[from] authority::Error),
    #[error(transparent)]
    File(#[from] io::Error),
    /// Consul's configuration cannot be read.
    #[error("{0}")]
    SecretsConfig(String),
    /// An object in Kubernetes needs a person. The text has the fix.
    #[error("{0}")]
    Unusable(String),
}

/// What `convene secrets` needs to know.
#[derive(Debug)]
pub struct SecretsConfig {
    /// The directory with the servers' configuration.
    pub config_dir: PathBuf,
    /// More of it, which overrides the files.
    pub extra_config: Option<String>,
    /// The directory with the policies.
    pub policies: PathBuf,
    /// The directory for the files.
    pub files: PathBuf,
    /// The servers' API.
    pub consul: Host,
    pub interval: Duration,
}

pub struct Secrets {
    objects: Store,
    settings: SecretsConfig,
    /// What was logged last. The same text is not logged again.
    said: String,
    waiting: Limit,
    /// How many days the authority had left at the last warning.
    days_told: Option<i64>,
}

/// What a round has found or created in Kubernetes.
struct Credentials {
    /// The servers' name in their certificate.
    name: String,
    authorities: String,
    /// The servers' certificate and key, for an API that demands a certificate of its callers.
    identity: consul::access::Secret,
    policies: Policies,
    tokens: Tokens,
}

impl Secrets {
    pub fn new(kube: Kube, settings: SecretsConfig) -> Self {
        Self {
            objects: Store(kube),
            settings,
            said: String::new(),
            waiting: Limit::default(),
            days_told: None,
        }
    }

    /// Repeats the rounds. Returns only if a person must look.
    pub async fn run(mut self) -> Failure {
        let retry = RETRY.min(self.settings.interval);
        // The file is still there if only this container was restarted.
        let _ = std::fs::remove_file(self.settings.files.join(COMPLETE_FILE));
        loop {
            let round = async {
                let found = self.kubernetes().await?;
                self.consul(&found, retry).await
            };
            match round.await {
                Ok(true) => sleep(self.settings.interval).await,
                Ok(false) => {}
                // Somebody else has just changed an object. Read it again.
                Err(Error::Kubernetes(kubernetes::Error::Conflict { .. })) => sleep(retry).await,
                Err(error) => {
                    let (reason, must_end) = error.reason();
                    if must_end {
                        return Failure::from_error(reason, &error);
                    }
                    // `convene doctor` reads only the last minutes of the log.
                    if self.waiting.allows() {
                        self.said.clear();
                    }
                    self.warn(reason, chain(&error));
                    sleep(retry).await;
                }
            }
        }
    }

    /// Creates what is missing in Kubernetes. Begins with what the servers wait for.
    async fn kubernetes(&mut self) -> Result<Credentials, Error> {
        let names = self.names()?;
        let name = names.required.first().cloned().unwrap_or_default();
        if let Some(problem) = gossip::ensure(&self.objects).await? {
            // New servers wait for their token, so they never start without encryption. Servers
            // that run still need their certificate renewed.
            if self.objects.secret(tokens::SERVERS).await?.is_none() {
                return Err(Error::Unusable(problem));
            }
            self.warn(Reason::SecretUnusable, problem);
        }
        let authorities = certificates::ensure(&self.objects, &names).await?;
        let certificate = certificates::read(&self.objects).await?;
        if let Some(problem) = certificates::problem(&certificate, &authorities, &name) {
            self.warn(Reason::SecretUnusable, problem);
        }
        let identity = format!("{}\n{}\n", certificate.certificate, certificate.key);
        self.warn_of_end(&authorities);
        let policies = acls::read(&self.settings.policies)?;
        let tokens = tokens::ensure(&self.objects, policies.keys()).await?;
        let valid = tokens.replaced.as_ref().unwrap_or(&tokens.management);
        self.write(AUTHORITIES_FILE, &authorities)?;
        self.write(IDENTITY_FILE, &identity)?;
        self.write(TOKEN_FILE, &valid.0)?;
        Ok(Credentials {
            identity: consul::access::Secret(identity),
            name,
            authorities,
            policies,
            tokens,
        })
    }

    /// Warns once a day if the authorities end soon. Then the servers refuse each other.
    fn warn_of_end(&mut self, authorities: &str) {
        let Some(end) = certificate::ends(authorities).max() else {
            return;
        };
        let rest = end.duration_since(Timestamp::now());
        let days = rest.as_hours() / 24;
        if rest < certificate::AUTHORITY_WARNING && self.days_told.replace(days) != Some(days) {
            warn!(
                reason = %Reason::AuthorityEnds, %end, days,
                "the certificate authority ends soon"
            );
        }
    }

    /// The names in the servers' certificate.
    fn names(&self) -> Result<Names, Error> {
        let mut command = ["consul", "agent", "-data-dir=/tmp"]
            .map(OsString::from)
            .to_vec();
        let mut directory = OsString::from("-config-dir=");
        directory.push(&self.settings.config_dir);
        command.push(directory);
        if let Some(extra) = &self.settings.extra_config {
            command.push(format!("-hcl={extra}").into());
        }
        let agent = AgentCommand::read(command)
            .map_err(|failure| Error::SecretsConfig(failure.to_string()))?;
        if !agent.unclear.is_empty() {
            return Err(Error::SecretsConfig(agent.unclear.join("; ")));
        }
        Ok(Names::new(
            &agent.config,
            &self.objects.0.namespace,
            Dns::new(&[]).cluster_domain(),
        ))
    }

    /// Creates what is missing in Consul. Returns false if Consul did not accept the management
    /// token in time.
    async fn consul(&mut self, found: &Credentials, retry: Duration) -> Result<bool, Error> {
        let service = &self.settings.consul;
        let acl = Acl::new(service, &found.name, &found.authorities, &found.identity).await?;
        if !self.is_accepted(&acl, &found.tokens, retry).await? {
            return Ok(false);
        }
        if let Some(old) = &found.tokens.replaced {
            self.finish_replacement(&acl, old, &found.tokens.management)
                .await?;
        }
        acls::ensure(&acl, &found.policies, &found.tokens).await?;
        self.write(COMPLETE_FILE, "")?;
        self.say("Consul has all policies and tokens".to_owned());
        Ok(true)
    }

    /// Waits until Consul accepts the management token. If somebody has replaced the token, first
    /// creates the new one.
    async fn is_accepted(
        &mut self,
        acl: &Acl,
        tokens: &Tokens,
        retry: Duration,
    ) -> Result<bool, Error> {
        let mut refusal = None;
        for _ in 0..ATTEMPTS {
            let Err(error) = acl.accepts(&tokens.management).await else {
                return Ok(true);
            };
            refusal = error.is_denied().then(|| error.to_string());
            if error.is_about_certificate() {
                // The next round reads the certificates again.
                return Err(error.into());
            }
            if refusal.is_none() {
                if self.waiting.allows() {
                    let text = format!("waiting until Consul has a leader: {error}");
                    self.warn(Reason::NoLeader, text);
                }
                // DNS can still have named a Service that was deleted. Look for its address again.
                if matches!(error, consul::Error::Timeout { .. }) {
                    return Ok(false);
                }
            } else if let Some(old) = &tokens.replaced {
                self.create_management(acl, old, tokens).await;
            }
            sleep(retry).await;
        }
        let Some(refusal) = refusal else {
            return Ok(false);
        };
        // Consul knows neither the old nor the new token. The next leader creates the one in the
        // servers' Secret.
        if let Some(old) = &tokens.replaced {
            tokens::replace_management(&self.objects, &old.0, &tokens.management.0).await?;
        }
        if !tokens.has_initial {
            let text = format!(
                "Consul refuses the token in the Secret {}, and your own Secret {} does not make \
                 the servers create it. Write it into the entry token.hcl there, as \
                 acl.tokens.initial_management, and restart the servers",
                tokens::MANAGEMENT,
                tokens::SERVERS
            );
            warn!(reason = %Reason::SecretUnusable, "{text}");
            return Ok(false);
        }
        self.warn(
            Reason::ManagementTokenUnknown,
            format!(
                "Consul refuses the token in the Secret {}: {refusal}. If Consul does not know \
                 the token, restart the servers, and the next leader creates it: kubectl rollout \
                 restart statefulset consul-server",
                tokens::MANAGEMENT
            ),
        );
        Ok(false)
    }

    /// Creates the new management token in Consul, with the old one.
    async fn create_management(
        &mut self,
        acl: &Acl,
        old: &consul::access::Secret,
        tokens: &Tokens,
    ) {
        let description = format!("Secret {}", tokens::MANAGEMENT);
        let created = acl
            .create_token(old, &tokens.management, Right::Everything, &description)
            .await;
        match created {
            Ok(()) => self.say(format!("created the token of the {description}")),
            // Consul does not know the old token, or not yet.
            Err(error) if error.is_denied() => {}
            Err(error) => self.warn(
                Reason::AclRefused,
                format!("Consul has not created the new management token: {error}"),
            ),
        }
    }

    /// Lets everybody but the running servers use the new management token.
    async fn finish_replacement(
        &mut self,
        acl: &Acl,
        old: &consul::access::Secret,
        new: &consul::access::Secret,
    ) -> Result<(), Error> {
        self.write(TOKEN_FILE, &new.0)?;
        let id = acl.accessor_id(old).await?;
        let id = id.map(|id| format!(", which has the accessor ID {id}"));
        tokens::replace_management(&self.objects, &old.0, &new.0).await?;
        self.warn(
            Reason::ManagementTokenReplaced,
            format!(
                "Consul and the Secret consul-server-acl have the new management token. The \
                 running servers still have the old one in memory, so restart them. Then delete \
                 the old token{}",
                id.unwrap_or_default()
            ),
        );
        Ok(())
    }

    /// Writes a file that only this user can read, completely or not at all.
    fn write(&self, name: &str, text: &str) -> io::Result<()> {
        let path = self.settings.files.join(name);
        let new = path.with_extension("new");
        // `create_new` never follows a symlink, but fails on a leftover of an interrupted write.
        let _ = std::fs::remove_file(&new);
        let mut options = OpenOptions::new();
        let options = options.create_new(true).write(true).mode(0o600);
        options.open(&new)?.write_all(text.as_bytes())?;
        std::fs::rename(new, path)
    }

    fn say(&mut self, text: String) {
        if self.said != text {
            info!("{text}");
            self.said = text;
        }
    }

    fn warn(&mut self, reason: Reason, text: String) {
        if self.said != text {
            warn!(%reason, "{text}");
            self.said = text;
        }
    }
}

impl Error {
    /// The reason to log, and whether only a person can help.
    fn reason(&self) -> (Reason, bool) {
        match self {
            // Kubernetes shows a container that ends more clearly than a log.
            Self::Kubernetes(error) if error.is_forbidden() => {
                (Reason::KubernetesUnavailable, true)
            }
            Self::Kubernetes(error) => (error.reason(), false),
            Self::Consul(consul::Error::Status { status, .. }) if *status < 500 => {
                (Reason::AclRefused, false)
            }
            Self::Consul(error) if error.is_about_certificate() => (Reason::SecretUnusable, false),
            Self::Consul(_) => (Reason::AgentUnavailable, false),
            Self::SecretsConfig(_) | Self::File(_) => (Reason::InvalidConfiguration, true),
            Self::Certificate(_) | Self::Unusable(_) => (Reason::SecretUnusable, true),
        }
    }
}
