//! TLS client config for connections to the server RPC port, and to the API of a remote agent.

use crate::Error;
use crate::credentials::Tls;
use crate::credentials::certificates::{Certificates, read_ca_bundle};
use convene_network::certificate::{
    REISSUE_COMMAND, REISSUE_PRECAUTION, ca_validity, check_issuer, check_server_use,
    find_unsupported,
};
use convene_report::{Failure, Reason};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, OtherError, RootCertStore,
    SignatureScheme,
};
use std::sync::{Arc, LazyLock};

/// The system's CA certificates, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR`.
static SYSTEM_ROOTS: LazyLock<Vec<CertificateDer<'static>>> =
    LazyLock::new(|| rustls_native_certs::load_native_certs().certs);

/// How much of a server's certificate is verified.
#[derive(Debug)]
pub(crate) enum PeerVerifier {
    /// For an agent's API. The name replaces the hostname of the connection.
    Agent(Roots, Option<ServerName<'static>>),
    CaAndHostname(Roots),
    CaOnly(Roots),
    Disabled,
}

/// The certificates in the CA files.
#[derive(Debug)]
pub(crate) struct Roots(Vec<CertificateDer<'static>>);

impl Roots {
    /// Verifies that a server certificate chains to a root that is [fit](check_issuer) at `now`. If
    /// it chains only to an unfit one, the error says what is wrong with that root.
    fn verify_chain(
        &self,
        certificate: &ParsedCertificate<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let verify_with = |roots: Vec<&CertificateDer<'_>>| {
            let mut anchors = RootCertStore::empty();
            anchors.add_parsable_certificates(roots.into_iter().cloned());
            let algorithms = algorithms().all;
            verify_server_cert_signed_by_trust_anchor(
                certificate,
                &anchors,
                intermediates,
                now,
                algorithms,
            )
        };
        let fit_roots = self.0.iter().filter(|root| check_issuer(root, now).is_ok());
        let Err(error) = verify_with(fit_roots.collect()) else {
            return Ok(());
        };
        for root in &self.0 {
            if let Err(cause) = check_issuer(root, now)
                && verify_with(vec![root]).is_ok()
            {
                // rustls prints this error with `Debug`, so pass its text.
                let cause: Box<dyn std::error::Error + Send + Sync> = cause.to_string().into();
                return Err(CertificateError::Other(OtherError(cause.into())).into());
            }
        }
        Err(error)
    }
}

impl PeerVerifier {
    /// Verifies peers as Consul does: always against the CA, and by hostname only if
    /// `verify_server_hostname` is set.
    pub(crate) fn new(tls: &Tls, ca_bundle: &[u8]) -> Result<Self, Error> {
        let roots = Roots(parse_certificates(ca_bundle)?);
        if roots.0.is_empty() {
            let reason = "the CA file has no certificate".to_owned();
            return Err(Error::Tls { reason });
        }
        Ok(if tls.unverified {
            Self::CaOnly(roots)
        } else {
            Self::CaAndHostname(roots)
        })
    }

    /// Verifies an agent as the Consul CLI does: against the configured CA, or else the system's.
    pub(crate) fn for_agent(tls: &Tls, server_name: Option<&str>) -> Result<Self, Error> {
        if tls.unverified {
            return Ok(Self::Disabled);
        }
        let roots = if tls.ca_file.is_some() || tls.ca_path.is_some() {
            parse_certificates(&read_ca_bundle(tls)?)?
        } else {
            SYSTEM_ROOTS.clone()
        };
        let name = server_name.map(|name| ServerName::try_from(name.to_owned()));
        Ok(Self::Agent(
            Roots(roots),
            name.transpose().map_err(tls_error)?,
        ))
    }

    fn verify_name(
        &self,
        certificate: &ParsedCertificate<'_>,
        host: &ServerName<'_>,
    ) -> Result<(), rustls::Error> {
        match (self, host) {
            (Self::CaOnly(_) | Self::Disabled, _) => Ok(()),
            (Self::Agent(_, Some(name)), _) => verify_server_name(certificate, name),
            // An agent's certificate rarely has its node's IP address, but always `localhost`.
            (Self::Agent(_, None), ServerName::IpAddress(_))
                if ServerName::try_from("localhost")
                    .is_ok_and(|name| verify_server_name(certificate, &name).is_ok()) =>
            {
                Ok(())
            }
            _ => verify_server_name(certificate, host),
        }
    }
}

pub(crate) fn tls_config(tls: &Tls, certificates: &Certificates) -> Result<ClientConfig, Error> {
    let verifier = PeerVerifier::new(tls, &certificates.ca_bundle)?;
    client_config(verifier, certificates.identity.as_deref())
}

/// Reports a server whose own certificate convene cannot present, or would reject from a peer.
///
/// Reports nothing if a file is unreadable: an init container may lack its mount, and a wrapper may
/// still create it.
pub fn diagnose_certificate(tls: &Tls, server_name: &str) -> Option<Failure> {
    let certificates = Certificates::read(tls).ok()?;
    let (file, identity) = (tls.cert_file.as_ref()?, certificates.identity.as_ref()?);
    if let Some(ca) = ca_validity(identity, &certificates.ca_bundle)
        && ca.expiry.as_second() < UnixTime::now().as_secs().cast_signed()
    {
        let message = format!(
            "the CA of the certificate {} expired at {}, so the servers reject each other. Rotate \
             the CA: see docs/security.md#if-the-ca-has-already-expired",
            file.display(),
            ca.expiry
        );
        return Some(Failure::new(Reason::CertificateUnusable, message));
    }
    let problem = match find_unsupported(identity, Some(&certificates.ca_bundle)) {
        Some(cause) => format!(
            "{cause}. Consul itself is not affected. To reissue it with OpenSSL 3, run \
             `{REISSUE_COMMAND}`, and {REISSUE_PRECAUTION}"
        ),
        None => format!(
            "{}. Issue a new one from the servers' CA, for example with `consul tls cert create \
             -server`",
            check_own_certificate(tls, &certificates, server_name).err()?
        ),
    };
    let message = format!(
        "convene cannot use the certificate {} for the RPC port, so shutdowns can take the whole \
         grace period, and a server without data may not start: {problem}",
        file.display()
    );
    Some(Failure::new(Reason::CertificateUnusable, message))
}

/// Whether a server's own certificate is known not to lead to its CA file, as after its issuer got
/// a new key. False if a file is unreadable, if no CA is configured, or if the certificate has any
/// other fault.
pub fn is_certificate_untrusted(tls: &Tls, server_name: &str) -> bool {
    let Ok(certificates) = Certificates::read(tls) else {
        return false;
    };
    matches!(
        rejection_by_peers(tls, &certificates, server_name),
        Ok(Some(rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature
        )))
    )
}

/// Checks that a server's peers accept its certificate, and that convene can present it.
fn check_own_certificate(tls: &Tls, certificates: &Certificates, name: &str) -> Result<(), Error> {
    match rejection_by_peers(tls, certificates, name)? {
        Some(error) => Err(tls_error(error)),
        None => tls_config(tls, certificates).map(drop),
    }
}

/// Returns why a peer with the same TLS settings would reject a server's own certificate. `None`
/// if it would accept it, or if there is no certificate.
fn rejection_by_peers(
    tls: &Tls,
    certificates: &Certificates,
    name: &str,
) -> Result<Option<rustls::Error>, Error> {
    let verifier = PeerVerifier::new(tls, &certificates.ca_bundle)?;
    let chain = parse_certificates(certificates.identity.as_deref().unwrap_or_default())?;
    let Some((leaf, intermediates)) = chain.split_first() else {
        return Ok(None);
    };
    let name = ServerName::try_from(name).map_err(tls_error)?;
    let result = verifier.verify_server_cert(leaf, intermediates, &name, &[], UnixTime::now());
    Ok(result.err())
}

fn parse_certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    CertificateDer::pem_slice_iter(pem)
        .collect::<Result<_, _>>()
        .map_err(tls_error)
}

/// Builds a config with the given verifier. `identity` is a PEM client certificate and key.
pub(crate) fn client_config(
    verifier: PeerVerifier,
    identity: Option<&[u8]>,
) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(Arc::new(convene_network::tls::provider()))
        .with_safe_default_protocol_versions()
        .map_err(tls_error)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let Some(pem) = identity else {
        return Ok(builder.with_no_client_auth());
    };
    let chain = parse_certificates(pem)?;
    let key = PrivateKeyDer::from_pem_slice(pem).map_err(tls_error)?;
    builder.with_client_auth_cert(chain, key).map_err(tls_error)
}

pub(crate) fn tls_error(error: impl std::error::Error) -> Error {
    Error::Tls {
        reason: error.to_string(),
    }
}

fn algorithms() -> WebPkiSupportedAlgorithms {
    convene_network::tls::provider().signature_verification_algorithms
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let (Self::Agent(roots, _) | Self::CaAndHostname(roots) | Self::CaOnly(roots)) = self
        else {
            return Ok(ServerCertVerified::assertion());
        };
        let certificate = ParsedCertificate::try_from(end_entity)?;
        // Go needs no chain for a certificate that is itself a root. webpki would reject it for
        // being a CA, before it has checked the key usage and the name.
        if roots.0.contains(end_entity) {
            check_server_use(end_entity, now)?;
        } else {
            roots.verify_chain(&certificate, intermediates, now)?;
        }
        self.verify_name(&certificate, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, signed, &algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, signed, &algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}
