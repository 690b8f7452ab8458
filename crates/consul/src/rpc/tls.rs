//! TLS client config for connections to the server RPC port.

use crate::Error;
use crate::credentials::Tls;
use crate::credentials::certificates::Certificates;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use std::sync::Arc;

/// How much of a server's certificate is verified.
#[derive(Debug)]
pub(super) enum PeerVerifier {
    CaAndHostname(Arc<WebPkiServerVerifier>),
    CaOnly(Arc<WebPkiServerVerifier>),
    Disabled,
}

/// Builds a config that verifies peers as Consul does: always against the CA, and by hostname only
/// if `verify_server_hostname` is set.
pub(super) fn tls_config(tls: &Tls, certificates: &Certificates) -> Result<ClientConfig, Error> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(&certificates.ca_bundle) {
        roots
            .add(certificate.map_err(tls_error)?)
            .map_err(tls_error)?;
    }
    let provider = Arc::new(convene_network::tls::provider());
    let webpki = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider)
        .build()
        .map_err(tls_error)?;
    let verifier = if tls.unverified {
        PeerVerifier::CaOnly(webpki)
    } else {
        PeerVerifier::CaAndHostname(webpki)
    };
    client_config(verifier, certificates.identity.as_deref())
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
    let chain = CertificateDer::pem_slice_iter(pem)
        .collect::<Result<_, _>>()
        .map_err(tls_error)?;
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
        let (Self::CaAndHostname(webpki) | Self::CaOnly(webpki)) = self else {
            return Ok(ServerCertVerified::assertion());
        };
        match webpki.verify_server_cert(end_entity, intermediates, name, ocsp, now) {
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
