//! Reconciles the CA and the server certificate. Creates missing objects, and only renews a
//! certificate that convene issued.

use super::ca::{self, CertificateAuthority, CertificateWithKey, is_valid_for};
use super::objects::{ObjectData, ObjectStore, StoredObject};
use super::{Error, write_private_file};
use convene_consul::config::AgentConfig;
use rustls::pki_types::DnsName;
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};
use tracing::{info, warn};

use convene_network::certificate::allows_client_auth;
use convene_report::Reason;

/// The Secret with the CA certificate and private key.
pub const CA_SECRET: &str = "consul-ca-key";
/// The ConfigMap with the CA bundle that all agents trust.
pub const CA_CONFIG_MAP: &str = "consul-ca";
pub const CA_BUNDLE_KEY: &str = "ca.pem";
/// The Secret with the server certificate and private key.
pub const SERVER_SECRET: &str = "consul-server-tls";
const CERTIFICATE_KEY: &str = "tls.crt";
const PRIVATE_KEY: &str = "tls.key";
/// The certificate is renewed when less than this validity remains. New certificates are valid for
/// 365 days, so they are renewed after 30.
const RENEW_BEFORE: Duration = Duration::from_hours(335 * 24);
/// The number of per-Pod Services in the `deploy` manifests.
const PER_POD_SERVICES: u32 = 5;

/// Ensures that the servers have a valid certificate for `names`, and returns the CA bundle that
/// clients must trust.
pub(super) async fn ensure(
    objects: &ObjectStore,
    names: &Hostnames,
    pending_ca_file: &Path,
) -> Result<String, Error> {
    let now = SystemTime::now();
    let server_secret = objects.secret(SERVER_SECRET).await?;
    let mut ca_config_map = objects.config_map(CA_CONFIG_MAP).await?;
    if server_secret
        .as_ref()
        .is_some_and(|secret| !secret.is_managed)
    {
        let ca_bundle = ca_config_map
            .as_ref()
            .and_then(|map| map.text(CA_BUNDLE_KEY));
        return ca_bundle.map(str::to_owned).ok_or_else(|| {
            Error::Unusable(
                "the Secret consul-server-tls is user-provided, so you must also create the \
                 ConfigMap consul-ca with its CA certificate: kubectl create configmap consul-ca \
                 --from-file=ca.pem=FILE"
                    .to_owned(),
            )
        });
    }
    let ca_pair = match objects.secret(CA_SECRET).await? {
        Some(secret) => certificate_in(&secret),
        None => create_ca(objects, ca_config_map.as_mut(), pending_ca_file, now).await?,
    };
    // A CA that has been stored must not come back if the user deletes its Secret.
    let _ = fs::remove_file(pending_ca_file);
    // Parse the key even if no renewal is due, so that a bad key is reported now, not in a month.
    let authority = CertificateAuthority::read(&ca_pair.certificate, &ca_pair.key)
        .map_err(|error| Error::Unusable(format!("the Secret {CA_SECRET} is unusable: {error}")))?;
    let ca_bundle = match ca_config_map {
        Some(map) => map.text(CA_BUNDLE_KEY).unwrap_or_default().to_owned(),
        None => {
            // Without the final newline, appending another certificate would corrupt both.
            let bundle = format!("{}\n", ca_pair.certificate.trim_end());
            let data = ObjectData::from([(CA_BUNDLE_KEY.to_owned(), bundle)]);
            objects.create_config_map(CA_CONFIG_MAP, &data).await?;
            ca_pair.certificate
        }
    };
    let is_fresh = server_secret.as_ref().is_some_and(|secret| {
        let certificate = secret.text(CERTIFICATE_KEY).unwrap_or_default();
        is_valid_for(certificate, &ca_bundle, &names.required, now + RENEW_BEFORE)
    });
    if is_fresh {
        return Ok(ca_bundle);
    }
    if let Some(name) = names.required.iter().find(|name| !is_verifiable(name)) {
        return Err(Error::Unusable(format!(
            "no server certificate can be issued for {name}, which is not a valid DNS name. \
             Change Consul's datacenter or domain"
        )));
    }
    let mut new_pair = authority.sign(&names.all, now)?;
    if !is_valid_for(&new_pair.certificate, &ca_bundle, &names.required, now) {
        // A user-provided CA may have name constraints that exclude the optional names, so retry
        // with only the required ones.
        new_pair = authority.sign(&names.required, now)?;
    }
    if !is_valid_for(&new_pair.certificate, &ca_bundle, &names.required, now) {
        return Err(Error::Unusable(format!(
            "the CA in the Secret {CA_SECRET} is not the one in the ConfigMap {CA_CONFIG_MAP}, \
             which all agents trust, or its key does not match its certificate"
        )));
    }
    match server_secret {
        Some(old) => {
            objects
                .update_secret(SERVER_SECRET, &old, &secret_data(&new_pair))
                .await?;
            info!("renewed the servers' certificate");
        }
        None => {
            objects
                .create_secret(SERVER_SECRET, &secret_data(&new_pair))
                .await?
        }
    }
    Ok(ca_bundle)
}

/// Returns the server certificate and key. Missing values are empty.
pub async fn read(objects: &ObjectStore) -> Result<CertificateWithKey, Error> {
    Ok(certificate_in(
        &objects.secret(SERVER_SECRET).await?.unwrap_or_default(),
    ))
}

/// Describes what is wrong with the server certificate, which may be user-provided, or returns
/// `None` if it is usable. `server_hostname` is the hostname that servers verify on each other.
pub fn validation_error(
    server_pair: &CertificateWithKey,
    ca_bundle: &str,
    server_hostname: &str,
) -> Option<String> {
    if server_pair.certificate.is_empty() || server_pair.key.is_empty() {
        return Some(format!(
            "the Secret {SERVER_SECRET} needs the entries {CERTIFICATE_KEY} and {PRIVATE_KEY}"
        ));
    }
    // Backups and `helm test` connect to `localhost`, and the `consul` CLI in this controller's
    // container connects to the `consul` Service.
    let mut names = vec![server_hostname, "localhost", "consul"];
    let now = SystemTime::now();
    names.retain(|name| !is_valid_for(&server_pair.certificate, ca_bundle, &[(*name).into()], now));
    if !names.is_empty() {
        return Some(format!(
            "the certificate in the Secret {SERVER_SECRET} is not valid for {}. It must include \
             these names, be unexpired, and be signed by a CA in the ConfigMap {CA_CONFIG_MAP}",
            names.join(", ")
        ));
    }
    (!allows_client_auth(&server_pair.certificate)).then(|| {
        format!(
            "the certificate in the Secret {SERVER_SECRET} does not allow client authentication, \
             so the servers reject each other. Issue it with the extended key usages serverAuth \
             and clientAuth"
        )
    })
}

/// Creates a CA. If a bundle already exists, the new CA is appended to it, because agents must
/// trust both the old and the new CA until all servers have new certificates.
async fn create_ca(
    objects: &ObjectStore,
    ca_config_map: Option<&mut StoredObject>,
    pending_ca_file: &Path,
    now: SystemTime,
) -> Result<CertificateWithKey, Error> {
    if ca_config_map.as_ref().is_some_and(|map| !map.is_managed) {
        return Err(Error::Unusable(format!(
            "the ConfigMap {CA_CONFIG_MAP} exists, but the CA's private key is missing, so no \
             server certificate can be issued. Create the Secret from the CA's files: kubectl \
             create secret tls {CA_SECRET} --cert=FILE --key=FILE"
        )));
    }
    let new = match ca_config_map {
        Some(map) => {
            let new = pending_ca(pending_ca_file, now)?;
            if add_to_bundle(objects, map, &new.certificate).await? {
                warn!(
                    reason = %Reason::AuthorityReplaced,
                    "the CA's private key was lost, so a new CA was created. Redistribute the \
                     ConfigMap {CA_CONFIG_MAP} to applications and to clients in other namespaces"
                );
            }
            new
        }
        None => ca::create(now)?,
    };
    objects.create_secret(CA_SECRET, &secret_data(&new)).await?;
    Ok(new)
}

/// Returns the CA that an earlier attempt could not store in its Secret, or else creates one and
/// saves it in `file`. Otherwise every retry would add another CA to the bundle. The file survives
/// a container restart, which follows if a quota or an admission policy forbids the Secret.
fn pending_ca(file: &Path, now: SystemTime) -> Result<CertificateWithKey, Error> {
    // PEM has no blank lines, so one can separate the certificate from the key.
    if let Ok(text) = fs::read_to_string(file)
        && let Some((certificate, key)) = text.split_once("\n\n")
    {
        return Ok(CertificateWithKey {
            certificate: format!("{certificate}\n"),
            key: key.to_owned(),
        });
    }
    let new = ca::create(now)?;
    write_private_file(file, &format!("{}\n{}", new.certificate, new.key))?;
    Ok(new)
}

/// Appends a replacement CA to the bundle. Returns false if an earlier attempt already has.
pub async fn add_to_bundle(
    objects: &ObjectStore,
    map: &mut StoredObject,
    certificate: &str,
) -> Result<bool, Error> {
    let old = map.text(CA_BUNDLE_KEY).unwrap_or_default();
    if old.contains(certificate.trim_end()) {
        return Ok(false);
    }
    let ca_bundle = format!("{old}\n{}\n", certificate.trim_end())
        .trim_start()
        .to_owned();
    let data = ObjectData::from([(CA_BUNDLE_KEY.to_owned(), ca_bundle)]);
    objects.update_config_map(CA_CONFIG_MAP, map, &data).await?;
    map.data = data;
    Ok(true)
}

/// Whether rustls can verify a certificate for `name`. It cannot if the last label is a number, as
/// in `consul.1234`.
fn is_verifiable(name: &str) -> bool {
    DnsName::try_from(name).is_ok()
}

/// Returns the certificate and the key in a TLS Secret. Missing values are empty.
pub fn certificate_in(secret: &StoredObject) -> CertificateWithKey {
    let text = |key: &str| secret.text(key).unwrap_or_default().to_owned();
    CertificateWithKey {
        certificate: text(CERTIFICATE_KEY),
        key: text(PRIVATE_KEY),
    }
}

/// Returns the data of a TLS Secret.
pub fn secret_data(pair: &CertificateWithKey) -> ObjectData {
    ObjectData::from([
        (CERTIFICATE_KEY.to_owned(), pair.certificate.clone()),
        (PRIVATE_KEY.to_owned(), pair.key.clone()),
    ])
}

/// The hostnames (subject alternative names) of the server certificate.
pub struct Hostnames {
    /// `server.DATACENTER.DOMAIN`, which servers verify on each other, followed by the verifiable
    /// names of the `consul` Service. A certificate that lacks any of them is reissued.
    pub required: Vec<String>,
    /// Every name in a newly issued certificate:
    ///
    /// - `server.DATACENTER.DOMAIN`, and all names of the `consul` Service
    /// - the Kubernetes DNS names of the headless Service, the per-Pod Services and the Pods
    /// - Consul's own DNS names for the servers, such as `consul.service.consul`
    pub all: Vec<String>,
}

impl Hostnames {
    pub fn new(agent: &AgentConfig, namespace: &str, cluster_domain: &str) -> Self {
        let kubernetes_dns_names = |host: &str| {
            [
                host.to_owned(),
                format!("{host}.{namespace}"),
                format!("{host}.{namespace}.svc"),
                format!("{host}.{namespace}.svc.{cluster_domain}"),
            ]
        };
        let mut required = vec![agent.rpc_server_name()];
        let mut all = required.clone();
        let service_names = kubernetes_dns_names("consul");
        required.extend(
            service_names
                .iter()
                .filter(|name| is_verifiable(name))
                .cloned(),
        );

        all.extend(service_names);
        all.extend(kubernetes_dns_names("consul-server"));
        for ordinal in 0..PER_POD_SERVICES {
            all.extend(kubernetes_dns_names(&format!("consul-server-{ordinal}")));
            all.extend(kubernetes_dns_names(&format!(
                "consul-server-{ordinal}.consul-server"
            )));
        }
        if let [_, datacenter, domain] = Vec::from_iter(agent.rpc_server_name().splitn(3, '.'))[..]
        {
            all.push(format!("consul.service.{domain}"));
            all.push(format!("consul.service.{datacenter}.{domain}"));
        }
        Self { required, all }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_needs_client_authentication_unless_it_has_no_extended_usage() {
        use rcgen::ExtendedKeyUsagePurpose::{Any, ClientAuth, ServerAuth};
        let names = ["server.dc1.consul", "localhost", "consul"].map(str::to_owned);
        for (usages, is_valid) in [
            (vec![], true),
            (vec![ServerAuth], false),
            (vec![ServerAuth, ClientAuth], true),
            (vec![ServerAuth, Any], true),
        ] {
            let mut params = rcgen::CertificateParams::new(names.clone()).unwrap();
            params.extended_key_usages.clone_from(&usages);
            let signed = params.self_signed(&rcgen::KeyPair::generate().unwrap());
            let der = signed.unwrap().der().to_vec();
            let pair = CertificateWithKey {
                certificate: pem::encode(&pem::Pem::new("CERTIFICATE", der)),
                key: "key".to_owned(),
            };
            let problem = validation_error(&pair, &pair.certificate, &names[0]);
            assert_eq!(problem.is_none(), is_valid, "{usages:?}: {problem:?}");
        }
    }

    #[test]
    fn certificate_needs_required_names_and_trusted_ca() {
        let now = SystemTime::now();
        let [issuing_ca, other_ca] = [(); 2].map(|()| ca::create(now).unwrap());
        let authority =
            CertificateAuthority::read(&issuing_ca.certificate, &issuing_ca.key).unwrap();
        for (names, trusted_ca, is_valid) in [
            (&["server.dc1.consul", "consul"][..], &issuing_ca, true),
            (&["server.dc1.consul", "consul"], &other_ca, false),
            (&["server.dc2.consul", "consul"], &issuing_ca, false),
            (&["server.dc1.consul"], &issuing_ca, false),
        ] {
            let names: Vec<_> = names.iter().map(ToString::to_string).collect();
            let server_pair = authority.sign(&names, now).unwrap();
            let problem =
                validation_error(&server_pair, &trusted_ca.certificate, "server.dc1.consul");
            assert_eq!(problem.is_none(), is_valid, "{names:?}");
        }
    }
}
