//! Rotates the CA in three phases, each with a restart of the servers.
//!
//! Until `issue`, the new key waits in a Secret of its own. In `consul-ca-key`, the monthly renewal
//! would use it before everything trusts it.

use super::pods::Stamp;
use super::record::{Record, fingerprint};
use super::rollout::restart_servers;
use super::{Rotation, out_of_order, update_copies, user_must_change};
use crate::operation::Consent;
use crate::output::{print_next_steps, print_prose, stop_without_consent};
use convene_controllers::secrets::Error;
use convene_controllers::secrets::ca::{self, CertificateAuthority, is_valid_for, split_bundle};
use convene_controllers::secrets::certificates::{
    CA_BUNDLE_KEY, CA_CONFIG_MAP, CA_SECRET, SERVER_SECRET, add_to_bundle, certificate_in,
    secret_data,
};
use convene_controllers::secrets::objects::{ObjectData, StoredObject};
use convene_network::certificate::ca_validity;
use convene_report::terminal::print;
use convene_report::{Code, Failure, Reason, advice};
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use std::time::SystemTime;

/// The Secret with the new CA, from `trust` until `issue`.
const NEXT_CA_SECRET: &str = "consul-ca-next";

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum CaPhase {
    /// Create a new CA, and make the servers trust it too
    Trust,
    /// Give the servers a certificate from the new CA
    Issue,
    /// Stop trusting the old CA
    Retire,
}

/// The objects with the servers' certificates. A missing one is empty, and not managed.
struct Certificates {
    bundle: StoredObject,
    authority: StoredObject,
    server: StoredObject,
}

impl Certificates {
    async fn read(rotation: &Rotation) -> Result<Self, Failure> {
        let objects = &rotation.objects;
        let (bundle, authority, server) = tokio::try_join!(
            objects.config_map(CA_CONFIG_MAP),
            objects.secret(CA_SECRET),
            objects.secret(SERVER_SECRET)
        )?;
        Ok(Self {
            bundle: bundle.unwrap_or_default(),
            authority: authority.unwrap_or_default(),
            server: server.unwrap_or_default(),
        })
    }

    fn is_generated(&self) -> bool {
        self.bundle.is_managed && self.authority.is_managed && self.server.is_managed
    }

    fn trusted(&self) -> Vec<String> {
        split_bundle(self.bundle.text(CA_BUNDLE_KEY).unwrap_or_default())
    }

    /// Returns the CAs in the bundle that the server certificate leads to, each with its expiry.
    fn issuers(&self) -> impl Iterator<Item = (String, Timestamp)> {
        let chain = certificate_in(&self.server).certificate;
        self.trusted().into_iter().filter_map(move |ca| {
            let validity = ca_validity(chain.as_bytes(), ca.as_bytes())?;
            Some((ca, validity.expiry))
        })
    }

    /// Whether a restarted server could not rejoin with its present certificate.
    fn has_expired_ca(&self) -> bool {
        self.issuers().all(|(_, expiry)| expiry < Timestamp::now())
    }

    fn has_new_ca(&self, record: &Record) -> bool {
        self.trusted().iter().any(|ca| !record.is_old(ca))
    }

    fn is_issued(&self, record: &Record) -> bool {
        self.issuers().any(|(ca, _)| !record.is_old(&ca))
    }

    /// Changes with each phase, but not with a renewal of the server certificate.
    fn stamp(&self) -> Stamp {
        let issuers: String = self.issuers().map(|(ca, _)| ca).collect();
        Stamp::new("ca", fingerprint(&(self.trusted().concat() + &issuers)))
    }
}

pub async fn run(rotation: &mut Rotation, phase: CaPhase) -> Result<Code, Failure> {
    let certificates = Certificates::read(rotation).await?;
    match (phase, rotation.record(CA_CONFIG_MAP).await?) {
        (CaPhase::Trust, Some(record)) => trust(rotation, certificates, &record).await,
        (CaPhase::Trust, None) => {
            let record = begin(rotation, &certificates).await?;
            trust(rotation, certificates, &record).await
        }
        (CaPhase::Issue, Some(record)) => issue(rotation, &certificates, &record).await,
        (CaPhase::Retire, Some(record)) => retire(rotation, &certificates, &record).await,
        (CaPhase::Retire, None) if certificates.stamp().is_on_template(&rotation.view) => {
            print_prose("The last rotation is complete, so there is nothing to retire.");
            Ok(Code::Success)
        }
        (_, None) => Err(out_of_order(
            rotation,
            "no rotation of the CA is in progress",
            "ca trust",
        )),
    }
}

/// Records the CAs to retire. In a generated bundle, those are all, because a lost key or an earlier
/// rotation can have left one behind. A user's bundle may have the new CA already, and others.
async fn begin(rotation: &Rotation, certificates: &Certificates) -> Result<Record, Failure> {
    let Some((issuer, _)) = certificates.issuers().next() else {
        let message = format!(
            "the ConfigMap {CA_CONFIG_MAP} lacks the CA of the certificate in the Secret \
             {SERVER_SECRET}, or one of them is missing: see docs/security.md#your-own-certificate"
        );
        return Err(Failure::new(Reason::SecretUnusable, message));
    };
    let mut old = vec![issuer];
    if certificates.is_generated() {
        // A second datacenter has a copy of the first one's new CA.
        let next = rotation
            .objects
            .secret(NEXT_CA_SECRET)
            .await?
            .unwrap_or_default();
        let next = split_bundle(&certificate_in(&next).certificate);
        old.extend(
            certificates
                .trusted()
                .into_iter()
                .filter(|ca| !next.contains(ca)),
        );
    }
    rotation.begin(CA_CONFIG_MAP, Record::new(&old)).await
}

async fn trust(
    rotation: &mut Rotation,
    mut certificates: Certificates,
    record: &Record,
) -> Result<Code, Failure> {
    if certificates.is_issued(record) {
        rotation
            .finish_first_call(CA_CONFIG_MAP, "ca retire")
            .await?;
        print_prose(
            "The rotation is past this phase, so nothing was changed. Its last phase is `ca retire`.",
        );
        return Ok(Code::Success);
    }
    if certificates.is_generated() {
        add_new_ca(rotation, &mut certificates).await?;
    } else if !certificates.has_new_ca(record) {
        let change = format!("Append your new CA's certificate to the ConfigMap {CA_CONFIG_MAP}");
        return Err(user_must_change("CA or the server certificate", &change));
    }
    let is_expired = certificates.has_expired_ca();
    if !is_expired {
        restart_servers(rotation, &certificates.stamp()).await?;
    }
    // Until `issue`, the new CA is unused, so it is as good as a newer one.
    if record.added_at.is_none() {
        rotation
            .finish_first_call(CA_CONFIG_MAP, "ca retire")
            .await?;
    }
    if is_expired {
        print_prose(
            "The old CA has expired, so no server could rejoin after a restart. Continue with:",
        );
        let command = rotation.operation.command("rotate ca issue --force --yes");
        print(format!("  {command}"));
        return Ok(Code::Success);
    }
    print_prose("The servers trust the old CA and the new one.");
    print_next_steps(&advice![
        rotation.restart_clients().await,
        update_copies(
            &format!("ConfigMap {CA_CONFIG_MAP}"),
            "applications and other clients, which you must then restart"
        ),
        format!(
            "copy the Secret {NEXT_CA_SECRET} to any other datacenter, and run each phase there too"
        ),
        rotation.next_step("ca issue")
    ]);
    Ok(Code::Success)
}

/// Stores the key before the certificate is trusted, so that an interruption adds no second CA.
async fn add_new_ca(rotation: &Rotation, certificates: &mut Certificates) -> Result<(), Failure> {
    let objects = &rotation.objects;
    let new = match objects.secret(NEXT_CA_SECRET).await? {
        Some(secret) => certificate_in(&secret),
        None => {
            rotation.require_ready()?;
            let new = ca::create(SystemTime::now()).map_err(Error::from)?;
            objects
                .create_secret(NEXT_CA_SECRET, &secret_data(&new))
                .await?;
            new
        }
    };
    if add_to_bundle(objects, &mut certificates.bundle, &new.certificate).await? {
        print_prose(format!(
            "Added a new CA to the ConfigMap {CA_CONFIG_MAP}. Its key is in the Secret {NEXT_CA_SECRET}."
        ));
    }
    Ok(())
}

async fn issue(
    rotation: &mut Rotation,
    certificates: &Certificates,
    record: &Record,
) -> Result<Code, Failure> {
    let mut stamp = certificates.stamp();
    if !certificates.is_issued(record) {
        // With an expired CA, `trust` restarts nothing, and no client can connect anyway.
        let is_expired = certificates.has_expired_ca();
        if record.added_at.is_none() || !is_expired && !stamp.is_on_all_servers(&rotation.view) {
            return Err(out_of_order(
                rotation,
                "some servers do not trust a new CA yet",
                "ca trust",
            ));
        }
        rotation.require_ready()?;
        if !is_expired {
            rotation.require_restarted_clients(record, None).await?;
        }
        print_prose(
            "Plan: replace the CA's key and the server certificate, and restart the servers. \
             Whatever does not trust the new CA can then no longer connect.",
        );
        if rotation.consent == Consent::Missing {
            return Ok(stop_without_consent());
        }
        issue_certificate(rotation, certificates, record).await?;
        stamp = Certificates::read(rotation).await?.stamp();
    }
    if let Some(next) = rotation
        .operation
        .kube
        .get::<Secret>(NEXT_CA_SECRET)
        .await?
        && certificates.is_generated()
    {
        rotation.operation.kube.delete(&next).await?;
    }
    restart_servers(rotation, &stamp).await?;
    print_prose("The servers have a certificate from the new CA. They still trust the old one.");
    print_next_steps(&advice![
        "replace any other certificate from the old CA: in applications, on VMs, in other \
         namespaces and in other datacenters",
        rotation.next_step("ca retire")
    ]);
    Ok(Code::Success)
}

/// Signs with the new CA in this process, so that the servers' Secret is never missing.
async fn issue_certificate(
    rotation: &Rotation,
    certificates: &Certificates,
    record: &Record,
) -> Result<(), Failure> {
    let objects = &rotation.objects;
    if !certificates.server.is_managed {
        let object = format!("Secret {SERVER_SECRET}");
        return Err(user_must_change(
            &object,
            "Put a certificate from the new CA into it",
        ));
    }
    let next = objects
        .secret(NEXT_CA_SECRET)
        .await?
        .filter(|_| certificates.is_generated());
    let new = certificate_in(next.as_ref().unwrap_or(&certificates.authority));
    if record.is_old(&split_bundle(&new.certificate).concat()) {
        let change = format!("Put the new CA's certificate and key into the Secret {CA_SECRET}");
        return Err(user_must_change("CA", &change));
    }
    let (old, now) = (certificate_in(&certificates.server), SystemTime::now());
    let authority = CertificateAuthority::read(&new.certificate, &new.key).map_err(Error::from)?;
    let server = authority
        .reissue(&old.certificate, now)
        .map_err(Error::from)?;
    if !is_valid_for(
        &server.certificate,
        &certificates.trusted().concat(),
        &["localhost".to_owned()],
        now,
    ) {
        let message = format!(
            "the new CA is not in the ConfigMap {CA_CONFIG_MAP}, or its key does not match its \
             certificate, so no certificate was issued"
        );
        return Err(Failure::new(Reason::SecretUnusable, message));
    }
    if let Some(next) = &next {
        objects
            .update_secret(CA_SECRET, &certificates.authority, &next.data)
            .await?;
    }
    objects
        .update_secret(SERVER_SECRET, &certificates.server, &secret_data(&server))
        .await?;
    print_prose(format!(
        "Stored a certificate from the new CA in the Secret {SERVER_SECRET}."
    ));
    Ok(())
}

async fn retire(
    rotation: &mut Rotation,
    certificates: &Certificates,
    record: &Record,
) -> Result<Code, Failure> {
    let mut stamp = certificates.stamp();
    let (old, kept): (Vec<_>, Vec<_>) = certificates
        .trusted()
        .into_iter()
        .partition(|ca| record.is_old(ca));
    if !certificates.is_issued(record)
        || !old.is_empty() && !stamp.is_on_all_servers(&rotation.view)
    {
        let problem = "some servers do not have a certificate from the new CA yet";
        return Err(out_of_order(rotation, problem, "ca issue --yes"));
    }
    if !old.is_empty() {
        rotation.require_ready()?;
        if !certificates.bundle.is_managed {
            return Err(user_must_change(
                &format!("ConfigMap {CA_CONFIG_MAP}"),
                "Remove the old CA from it",
            ));
        }
        print_prose(format!(
            "Plan: remove {} of the {} CAs from the ConfigMap {CA_CONFIG_MAP}, and restart the servers.",
            old.len(),
            old.len() + kept.len()
        ));
        if rotation.consent == Consent::Missing {
            return Ok(stop_without_consent());
        }
        let data = ObjectData::from([(CA_BUNDLE_KEY.to_owned(), kept.concat())]);
        rotation
            .objects
            .update_config_map(CA_CONFIG_MAP, &certificates.bundle, &data)
            .await?;
        stamp = Certificates::read(rotation).await?.stamp();
    }
    restart_servers(rotation, &stamp).await?;
    Record::remove(&rotation.operation.kube, CA_CONFIG_MAP).await?;
    print_prose("The servers no longer trust the old CA.");
    if kept.len() > 1 {
        print_prose(format!(
            "Besides the new CA, they trust {} more that you have added.",
            kept.len() - 1
        ));
    }
    print_next_steps(&advice![
        rotation.restart_clients().await,
        update_copies(
            &format!("ConfigMap {CA_CONFIG_MAP}"),
            "applications and other clients, which trust the old CA until they restart"
        )
    ]);
    Ok(Code::Success)
}
