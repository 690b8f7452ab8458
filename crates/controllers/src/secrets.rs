//! The `convene secrets` controller. It creates the gossip key, TLS certificates and ACL tokens as
//! Kubernetes Secrets, and then the matching policies and tokens in Consul.
//!
//! Each reconciliation creates whatever is missing. Existing objects are only updated in five
//! cases:
//!
//! - The server certificate that convene issued is renewed monthly.
//! - The CA that convene created is replaced if its private key is lost.
//! - A policy that convene created is updated when its file changes.
//! - A token that convene created gets its policy back if it has no permissions left.
//! - The copy of the management token in `consul-server-acl` is updated after the user rotates the
//!   one in `consul-management-acl`.
//!
//! Anything else that the user created or modified is left alone. Each change is a single API
//! request, so the controller can be stopped at any time.
//!
//! `convene rotate` replaces credentials through the public modules.

pub mod acls;
pub mod ca;
pub mod certificates;
pub mod credential;
pub mod dns_token;
mod gossip;
pub mod objects;
pub mod tokens;

use acls::Policies;
use certificates::Hostnames;
use convene_consul::config::command::AgentCommand;
use convene_consul::http::acl::Grant;
use convene_consul::{self as consul, AgentClient};
use convene_kubernetes::{self as kubernetes, Kube};
use convene_network::certificate;
use convene_network::dns::{Dns, Host};
use convene_report::log::LogRateLimiter;
use convene_report::{Failure, Reason, error_chain};
use dns_token::DnsToken;
use k8s_openapi::jiff::Timestamp;
use objects::ObjectStore;
use std::ffi::OsString;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::NamedTempFile;
use tokens::Tokens;
use tokio::time::sleep;
use tracing::{info, warn};

/// The delay before retrying after a transient error.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How many times to try the management token before starting a new reconciliation.
const MAX_TOKEN_ATTEMPTS: u32 = 60;

/// The names of the credential files for the `consul` CLI in this container. They are written to an
/// in-memory volume.
const CA_FILE: &str = "ca.pem";
const IDENTITY_FILE: &str = "client.pem";
const TOKEN_FILE: &str = "management-token";
/// A replacement CA and its key, until they are stored in their Secret.
const PENDING_CA_FILE: &str = "pending-ca.pem";
/// An empty file that is created once a reconciliation has succeeded. The startup probe checks it.
const COMPLETE_FILE: &str = "complete";

/// Why a credential could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Kubernetes(#[from] kubernetes::Error),
    #[error(transparent)]
    Consul(#[from] consul::Error),
    #[error("could not create a certificate")]
    Certificate(#[from] ca::Error),
    #[error(transparent)]
    File(#[from] io::Error),
    /// The Consul config could not be read.
    #[error("{0}")]
    ConsulConfig(String),
    /// A Secret or ConfigMap needs manual intervention. The message includes the fix.
    #[error("{0}")]
    Unusable(String),
}

/// The config of the `convene secrets` controller.
#[derive(Debug)]
pub struct SecretsConfig {
    /// The directory with the servers' Consul config.
    pub config_dir: PathBuf,
    /// Additional HCL config, which takes precedence over the files.
    pub extra_config: Option<String>,
    /// The directory with the ACL policy files.
    pub policies_dir: PathBuf,
    /// The directory to write credentials to, for the `consul` CLI.
    pub credentials_dir: PathBuf,
    /// The address of the servers' HTTPS API.
    pub consul: Host,
    /// The time between successful reconciliations.
    pub interval: Duration,
}

/// The `convene secrets` controller.
pub struct SecretsController {
    objects: ObjectStore,
    config: SecretsConfig,
    /// The last logged message, used to suppress duplicates.
    last_message: String,
    log_limit: LogRateLimiter,
    /// The days until the CA expires, as reported by the last warning. The warning is repeated only
    /// when this number changes, which is once a day.
    last_warned_days: Option<i64>,
}

/// The credentials that a reconciliation found or created in Kubernetes.
struct Credentials {
    /// The hostname in the server certificate, such as `server.dc1.consul`.
    server_hostname: String,
    ca_bundle: String,
    /// The server certificate and key, used as the client certificate if the API requires one.
    identity: consul::credentials::Secret,
    policies: Policies,
    tokens: Tokens,
}

impl SecretsController {
    pub fn new(kube: Kube, config: SecretsConfig) -> Self {
        Self {
            objects: ObjectStore(kube),
            config,
            last_message: String::new(),
            log_limit: LogRateLimiter::default(),
            last_warned_days: None,
        }
    }

    /// Runs the reconciliation loop. Only returns on an error that needs manual intervention.
    pub async fn run(mut self) -> Failure {
        let retry_interval = RETRY_INTERVAL.min(self.config.interval);
        // The volume survives a container restart, so remove the previous run's `COMPLETE_FILE`.
        // Otherwise the startup probe would pass before the first reconciliation.
        let _ = std::fs::remove_file(self.config.credentials_dir.join(COMPLETE_FILE));
        let dns_token = DnsToken::detect().await;
        loop {
            let reconcile = async {
                let credentials = self.reconcile_kubernetes(dns_token).await?;
                self.reconcile_consul(&credentials, retry_interval).await
            };
            match reconcile.await {
                Ok(true) => sleep(self.config.interval).await,
                // Consul has not accepted the management token yet. Start over immediately.
                Ok(false) => {}
                // An object was modified concurrently. Retry with its latest version.
                Err(Error::Kubernetes(kubernetes::Error::Conflict { .. })) => {
                    sleep(retry_interval).await
                }
                Err(error) => {
                    let (reason, is_fatal) = error.reason_and_is_fatal();
                    if is_fatal {
                        return error.into();
                    }
                    // Repeat the warning periodically, because `convene doctor` only reads the last
                    // few minutes of the log.
                    if self.log_limit.allows() {
                        self.last_message.clear();
                    }
                    self.warn_deduplicated(reason, error_chain(&error));
                    sleep(retry_interval).await;
                }
            }
        }
    }

    /// Creates the missing Secrets and ConfigMaps, starting with those that servers need to start.
    async fn reconcile_kubernetes(&mut self, dns_token: DnsToken) -> Result<Credentials, Error> {
        let names = self.certificate_hostnames()?;
        let server_hostname = names.required.first().cloned().unwrap_or_default();
        if let Some(problem) = gossip::ensure(&self.objects).await? {
            // The gossip Secret has no key. On a new installation, fail before creating
            // `consul-server-acl`. Servers cannot start without that Secret, so this keeps them
            // from starting with unencrypted gossip. On an existing installation, only warn,
            // because the servers still need their certificate renewed.
            if self
                .objects
                .secret(tokens::SERVER_ACL_SECRET)
                .await?
                .is_none()
            {
                return Err(Error::Unusable(problem));
            }
            self.warn_deduplicated(Reason::SecretUnusable, problem);
        }
        let pending_ca_file = self.config.credentials_dir.join(PENDING_CA_FILE);
        let ca_bundle = certificates::ensure(&self.objects, &names, &pending_ca_file).await?;
        let certificate = certificates::read(&self.objects).await?;
        if let Some(problem) =
            certificates::validation_error(&certificate, &ca_bundle, &server_hostname)
        {
            self.warn_deduplicated(Reason::SecretUnusable, problem);
        }
        let identity = format!("{}\n{}\n", certificate.certificate, certificate.key);
        self.warn_if_ca_expiring(&certificate.certificate, &ca_bundle);
        let policies = acls::read(&self.config.policies_dir)?;
        let tokens = tokens::ensure(&self.objects, policies.keys(), dns_token).await?;
        let active_token = tokens
            .previous_management
            .as_ref()
            .unwrap_or(&tokens.management);
        self.write_file(CA_FILE, &ca_bundle)?;
        self.write_file(IDENTITY_FILE, &identity)?;
        self.write_file(TOKEN_FILE, &active_token.0)?;
        Ok(Credentials {
            identity: consul::credentials::Secret(identity),
            server_hostname,
            ca_bundle,
            policies,
            tokens,
        })
    }

    /// Warns once a day if the CA that issued the servers' certificate has expired or is about to.
    fn warn_if_ca_expiring(&mut self, chain: &str, ca_bundle: &str) {
        let Some(ca) = certificate::ca_validity(chain.as_bytes(), ca_bundle.as_bytes()) else {
            return;
        };
        let end = ca.expiry;
        let remaining = end.duration_since(Timestamp::now());
        // Rounded down, so that the number changes at the expiry.
        let days = remaining.as_secs().div_euclid(24 * 3600);
        if remaining < certificate::CA_EXPIRY_WARNING
            && self.last_warned_days.replace(days) != Some(days)
        {
            let state = if days < 0 {
                "has expired"
            } else {
                "expires soon"
            };
            warn!(reason = %Reason::AuthorityEnds, %end, days, "CA certificate {state}");
        }
    }

    /// Derives the server certificate's hostnames from the Consul config.
    fn certificate_hostnames(&self) -> Result<Hostnames, Error> {
        let mut command = ["consul", "agent", "-data-dir=/tmp"]
            .map(OsString::from)
            .to_vec();
        let mut directory = OsString::from("-config-dir=");
        directory.push(&self.config.config_dir);
        command.push(directory);
        if let Some(extra) = &self.config.extra_config {
            command.push(format!("-hcl={extra}").into());
        }
        let agent = AgentCommand::read(command)
            .map_err(|failure| Error::ConsulConfig(failure.to_string()))?;
        if !agent.read_errors.is_empty() {
            return Err(Error::ConsulConfig(agent.read_errors.join("; ")));
        }
        Ok(Hostnames::new(
            &agent.config,
            &self.objects.0.namespace,
            Dns::new(&[]).cluster_domain(),
        ))
    }

    /// Creates the missing policies and tokens in Consul. Returns false if Consul has not accepted
    /// the management token, in which case the caller starts a new reconciliation.
    async fn reconcile_consul(
        &mut self,
        credentials: &Credentials,
        retry_interval: Duration,
    ) -> Result<bool, Error> {
        let service = &self.config.consul;
        let api = AgentClient::through_service(
            service,
            &credentials.server_hostname,
            &credentials.ca_bundle,
            &credentials.identity,
        )
        .await?;
        if !self
            .wait_for_management_token(&api, &credentials.tokens, retry_interval)
            .await?
        {
            return Ok(false);
        }
        if let Some(old) = &credentials.tokens.previous_management {
            self.finish_rotation(&api, old, &credentials.tokens.management)
                .await?;
        }
        acls::ensure(&api, &credentials.policies, &credentials.tokens).await?;
        self.write_file(COMPLETE_FILE, "")?;
        self.info_deduplicated("Consul has all policies and tokens".to_owned());
        Ok(true)
    }

    /// Waits until Consul accepts the management token. Returns false after [`MAX_TOKEN_ATTEMPTS`],
    /// or as soon as a request times out. If the user rotated the token in its Secret, creates the
    /// new token in Consul, authenticating with the old one.
    async fn wait_for_management_token(
        &mut self,
        api: &AgentClient,
        tokens: &Tokens,
        retry_interval: Duration,
    ) -> Result<bool, Error> {
        let mut denial = None;
        for _ in 0..MAX_TOKEN_ATTEMPTS {
            let Err(error) = api.verify_management_token(&tokens.management).await else {
                return Ok(true);
            };
            denial = error.is_denied().then(|| error.to_string());
            if error.is_certificate_rejected() {
                // The next reconciliation reloads the certificates.
                return Err(error.into());
            }
            if denial.is_none() {
                if self.log_limit.allows() {
                    let text =
                        format!("waiting until Consul is reachable and has a leader: {error}");
                    self.warn_deduplicated(Reason::NoLeader, text);
                }
                // DNS may have returned the stale address of a deleted Service. Start a new
                // reconciliation, which resolves the name again.
                if matches!(error, consul::Error::Timeout { .. }) {
                    return Ok(false);
                }
            } else if let Some(old) = &tokens.previous_management {
                self.create_management_token(api, old, tokens).await;
            }
            sleep(retry_interval).await;
        }
        let Some(denial) = denial else {
            return Ok(false);
        };
        // Consul accepts neither the old token nor the new one. Store the new one as
        // `initial_management` in `consul-server-acl`, so that a leader creates it after the
        // servers restart.
        if let Some(old) = &tokens.previous_management {
            tokens::replace_management_token(&self.objects, &old.0, &tokens.management.0).await?;
        }
        if !tokens.has_initial_management {
            let text = format!(
                "Consul rejects the token in the Secret {0}, and the user-provided Secret {1} has \
                 no initial management token. In the token.hcl of {1}, set \
                 acl.tokens.initial_management to the token from {0}, and restart the servers",
                tokens::MANAGEMENT_ACL_SECRET,
                tokens::SERVER_ACL_SECRET
            );
            warn!(reason = %Reason::SecretUnusable, "{text}");
            return Ok(false);
        }
        self.warn_deduplicated(
            Reason::ManagementTokenUnknown,
            format!(
                "Consul rejects the token in the Secret {}: {denial}. If the token does not \
                 exist, restart the servers so that the next leader creates it: kubectl rollout \
                 restart statefulset consul-server",
                tokens::MANAGEMENT_ACL_SECRET
            ),
        );
        Ok(false)
    }

    /// Creates the new management token in Consul, authenticating with the old one.
    async fn create_management_token(
        &mut self,
        api: &AgentClient,
        old: &consul::credentials::Secret,
        tokens: &Tokens,
    ) {
        let description = tokens::description(tokens::MANAGEMENT_ACL_SECRET);
        let result = api
            .create_token(old, &tokens.management, Grant::Management, &description)
            .await;
        match result {
            Ok(()) => self.info_deduplicated(format!(
                "created the token from the Secret {}",
                tokens::MANAGEMENT_ACL_SECRET
            )),
            // The old token does not exist in Consul, or not yet.
            Err(error) if error.is_denied() => {}
            Err(error) => self.warn_deduplicated(
                Reason::AclRefused,
                format!("could not create the new management token: {error}"),
            ),
        }
    }

    /// Completes a management token rotation by updating the token file and `consul-server-acl`.
    /// Running servers keep the old token until they restart.
    async fn finish_rotation(
        &mut self,
        api: &AgentClient,
        old: &consul::credentials::Secret,
        new: &consul::credentials::Secret,
    ) -> Result<(), Error> {
        self.write_file(TOKEN_FILE, &new.0)?;
        let details = api.read_token(old).await?;
        let id = details.map(|token| format!(" (accessor ID {})", token.accessor_id));
        tokens::replace_management_token(&self.objects, &old.0, &new.0).await?;
        self.warn_deduplicated(
            Reason::ManagementTokenReplaced,
            format!(
                "Consul and the Secret consul-server-acl have the new management token. Restart \
                 the servers, which still have the old one in memory, and then delete the old \
                 token{}",
                id.unwrap_or_default()
            ),
        );
        Ok(())
    }

    fn write_file(&self, name: &str, text: &str) -> io::Result<()> {
        write_private_file(&self.config.credentials_dir.join(name), text)
    }

    /// Logs `text`, unless it repeats the previous message.
    fn info_deduplicated(&mut self, text: String) {
        if self.last_message != text {
            info!("{text}");
            self.last_message = text;
        }
    }

    /// Logs `text` as a warning, unless it repeats the previous message.
    fn warn_deduplicated(&mut self, reason: Reason, text: String) {
        if self.last_message != text {
            warn!(%reason, "{text}");
            self.last_message = text;
        }
    }
}

/// Atomically writes a file that only the current user can read.
fn write_private_file(path: &Path, text: &str) -> io::Result<()> {
    let directory = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let mut file = NamedTempFile::new_in(directory)?;
    file.write_all(text.as_bytes())?;
    file.persist(path)?;
    Ok(())
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::from_error(error.reason_and_is_fatal().0, &error)
    }
}

impl Error {
    /// Returns the reason to log, and whether the error is fatal.
    fn reason_and_is_fatal(&self) -> (Reason, bool) {
        match self {
            // Exit on missing RBAC permissions, because `CrashLoopBackOff` is easier to notice than
            // a log line.
            Self::Kubernetes(error) if error.is_forbidden() => {
                (Reason::KubernetesUnavailable, true)
            }
            Self::Kubernetes(error) => (error.reason(), false),
            Self::Consul(consul::Error::Status { status, .. }) if *status < 500 => {
                (Reason::AclRefused, false)
            }
            Self::Consul(error) if error.is_certificate_rejected() => {
                (Reason::SecretUnusable, false)
            }
            Self::Consul(_) => (Reason::AgentUnavailable, false),
            Self::ConsulConfig(_) | Self::File(_) => (Reason::InvalidConfiguration, true),
            Self::Certificate(_) | Self::Unusable(_) => (Reason::SecretUnusable, true),
        }
    }
}
