//! TLS client config for connections to the server RPC port.

use crate::Error;
use crate::credentials::Tls;
use crate::credentials::certificates::Certificates;
use convene_network::certificate::{
    REISSUE_COMMAND, REISSUE_PRECAUTION, check_server_use, find_unsupported,
};
use convene_report::{Failure, Reason};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use std::sync::Arc;

/// How much of a server's certificate is verified.
#[derive(Debug)]
pub(super) enum PeerVerifier {
    CaAndHostname(Roots),
    CaOnly(Roots),
    Disabled,
}

/// The certificates in the CA files.
#[derive(Debug)]
pub(super) struct Roots {
    certificates: Vec<CertificateDer<'static>>,
    webpki: Arc<WebPkiServerVerifier>,
}

impl PeerVerifier {
    /// Verifies peers as Consul does: always against the CA, and by hostname only if
    /// `verify_server_hostname` is set.
    fn new(tls: &Tls, ca_bundle: &[u8]) -> Result<Self, Error> {
        let certificates = parse_certificates(ca_bundle)?;
        let mut store = RootCertStore::empty();
        for certificate in &certificates {
            store.add(certificate.clone()).map_err(tls_error)?;
        }
        let provider = Arc::new(convene_network::tls::provider());
        let webpki = WebPkiServerVerifier::builder_with_provider(Arc::new(store), provider)
            .build()
            .map_err(tls_error)?;
        let roots = Roots {
            certificates,
            webpki,
        };
        Ok(if tls.unverified {
            Self::CaOnly(roots)
        } else {
            Self::CaAndHostname(roots)
        })
    }
}

pub(super) fn tls_config(tls: &Tls, certificates: &Certificates) -> Result<ClientConfig, Error> {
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
    let problem = match find_unsupported(identity, Some(&certificates.ca_bundle)) {
        Some(cause) => format!(
            "{cause}. Consul itself is not affected. To reissue it with OpenSSL 3, run \
             `{REISSUE_COMMAND}`, and {REISSUE_PRECAUTION}"
        ),
        None => format!(
            "{}. Issue a new one from the servers' CA, for example with `consul tls cert create \
             -server`",
            verify_own_certificate(tls, &certificates.ca_bundle, identity, server_name).err()?
        ),
    };
    let message = format!(
        "convene cannot use the certificate {} for the RPC port, so shutdowns can take the whole \
         grace period, and a server without data may not start: {problem}",
        file.display()
    );
    Some(Failure::new(Reason::CertificateUnusable, message))
}

fn verify_own_certificate(
    tls: &Tls,
    ca_bundle: &[u8],
    identity: &[u8],
    name: &str,
) -> Result<(), Error> {
    let verifier = PeerVerifier::new(tls, ca_bundle)?;
    if let [leaf, intermediates @ ..] = &parse_certificates(identity)?[..] {
        let name = ServerName::try_from(name).map_err(tls_error)?;
        verifier
            .verify_server_cert(leaf, intermediates, &name, &[], UnixTime::now())
            .map_err(tls_error)?;
    }
    client_config(verifier, Some(identity)).map(drop)
}

fn parse_certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    CertificateDer::pem_slice_iter(pem)
        .collect::<Result<_, _>>()
        .map_err(tls_error)
}

/// Builds a config with the given verifier. `identity` is a PEM client certificate and key.
pub(super) fn client_config(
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

pub(super) fn tls_error(error: impl std::error::Error) -> Error {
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
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let (Self::CaAndHostname(roots) | Self::CaOnly(roots)) = self else {
            return Ok(ServerCertVerified::assertion());
        };
        // Go needs no chain for a certificate that is itself a root. webpki would reject it for
        // being a CA, before it has checked the key usage and the name.
        let result = if roots.certificates.contains(end_entity) {
            check_server_use(end_entity, now)?;
            verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)
                .map(|()| ServerCertVerified::assertion())
        } else {
            roots
                .webpki
                .verify_server_cert(end_entity, intermediates, name, ocsp, now)
        };
        match result {
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if matches!(self, Self::CaOnly(_)) => Ok(ServerCertVerified::assertion()),
            result => result,
        }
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
