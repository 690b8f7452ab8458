//! The certificate authority (CA) that issues server certificates. Certificates and keys are passed
//! as PEM strings.

use convene_network::certificate::{decode, subject_key_id};
use pem::{EncodeConfig, LineEnding, Pem};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SigningKey,
    date_time_ymd,
};
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use uuid::Uuid;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;
use yasna::{ASN1Error, ASN1Result};

const DAY: Duration = Duration::from_hours(24);
const CA_VALIDITY: Duration = DAY.saturating_mul(3650);
const CERTIFICATE_VALIDITY: Duration = DAY.saturating_mul(365);
/// How far `notBefore` is backdated, to tolerate clock skew between nodes.
const CLOCK_SKEW_TOLERANCE: Duration = Duration::from_mins(10);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("could not parse the certificate")]
    Certificate,
    #[error(
        "could not parse the private key. It must be an unencrypted RSA (2048 to 8192 bits), \
         P-256, P-384, P-521 or Ed25519 key"
    )]
    Key,
    #[error("could not create a certificate")]
    Creation(#[from] rcgen::Error),
}

impl From<ASN1Error> for Error {
    fn from(_: ASN1Error) -> Self {
        Self::Certificate
    }
}

/// A certificate with its private key.
pub struct CertificateWithKey {
    pub certificate: String,
    pub key: String,
}

/// A CA with its signing key.
pub struct CertificateAuthority {
    key: KeyPair,
    /// The DER-encoded subject of the CA certificate.
    subject: Vec<u8>,
    key_id: Option<Vec<u8>>,
}

/// Generates a self-signed CA certificate and its key.
pub fn create(now: SystemTime) -> Result<CertificateWithKey, Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let name = format!("Consul Agent CA {}", Uuid::new_v4());
    let mut params = params(&name, now, CA_VALIDITY);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
    ];
    Ok(CertificateWithKey {
        certificate: to_pem("CERTIFICATE", params.self_signed(&key)?.der()),
        key: to_pem("PRIVATE KEY", key.serialized_der()),
    })
}

/// Whether `certificate` chains to a CA in `ca_bundle`, and is valid for all `names` at `time`.
pub fn is_valid_for(
    certificate: &str,
    ca_bundle: &str,
    names: &[String],
    time: SystemTime,
) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(decode(ca_bundle.as_bytes()));
    let provider = Arc::new(convene_network::tls::provider());
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build();
    let chain = decode(certificate.as_bytes());
    let (Ok(verifier), Some((leaf, intermediates))) = (verifier, chain.split_first()) else {
        return false;
    };
    let time = UnixTime::since_unix_epoch(time.duration_since(UNIX_EPOCH).unwrap_or_default());
    names.iter().all(|name| {
        ServerName::try_from(name.as_str()).is_ok_and(|name| {
            verifier
                .verify_server_cert(leaf, intermediates, &name, &[], time)
                .is_ok()
        })
    })
}

/// Splits a bundle into its certificates, each in the same canonical PEM form.
pub fn split_bundle(ca_bundle: &str) -> Vec<String> {
    let certificates = decode(ca_bundle.as_bytes());
    Vec::from_iter(certificates.iter().map(|der| to_pem("CERTIFICATE", der)))
}

impl CertificateAuthority {
    /// Loads a CA, which may have been created by convene, Consul's CLI or another tool.
    pub fn read(certificate: &str, key: &str) -> Result<Self, Error> {
        let certificate = CertificateDer::from_pem_slice(certificate.as_bytes());
        let certificate = certificate.map_err(|_| Error::Certificate)?;
        let (_, certificate) =
            parse_x509_certificate(&certificate).map_err(|_| Error::Certificate)?;
        Ok(Self {
            key: read_key(key)?,
            subject: certificate.subject().as_raw().to_vec(),
            key_id: subject_key_id(&certificate).map(Vec::from),
        })
    }

    /// Issues a server certificate for `names`. The first becomes the common name, and is the
    /// hostname that servers verify on each other.
    pub fn sign(&self, names: &[String], now: SystemTime) -> Result<CertificateWithKey, Error> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let common_name = names.first().map_or("", String::as_str);
        let mut params = params(common_name, now, CERTIFICATE_VALIDITY);
        params.subject_alt_names = CertificateParams::new(names)?.subject_alt_names;
        // Add the loopback names, so that `kubectl exec consul-server-0 -- consul …` can verify the
        // certificate.
        let loopback_names = ["localhost".to_owned(), Ipv4Addr::LOCALHOST.to_string()];
        let loopback_names = CertificateParams::new(loopback_names)?.subject_alt_names;
        params.subject_alt_names.extend(loopback_names);
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![
            KeyUsagePurpose::DigitalSignature,
            KeyUsagePurpose::KeyEncipherment,
        ];
        // Servers also use the certificate as clients of each other.
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.use_authority_key_identifier_extension = self.key_id.is_some();
        let mut issuer = CertificateParams::default();
        issuer.key_identifier_method =
            KeyIdMethod::PreSpecified(self.key_id.clone().unwrap_or_default());
        let signed = params.signed_by(&key, &Issuer::from_params(&issuer, &self.key))?;
        Ok(CertificateWithKey {
            certificate: to_pem("CERTIFICATE", &self.replace_issuer(signed.der())?),
            key: to_pem("PRIVATE KEY", key.serialized_der()),
        })
    }

    /// Issues a server certificate for the same names as `old`, which [`Self::sign`] has issued.
    pub fn reissue(&self, old: &str, now: SystemTime) -> Result<CertificateWithKey, Error> {
        let old = CertificateDer::from_pem_slice(old.as_bytes()).map_err(|_| Error::Certificate)?;
        let (_, old) = parse_x509_certificate(&old).map_err(|_| Error::Certificate)?;
        let Ok(Some(extension)) = old.subject_alternative_name() else {
            return Err(Error::Certificate);
        };
        let names: Vec<_> = (extension.value.general_names.iter())
            .filter_map(|name| match name {
                GeneralName::DNSName(name) if *name != "localhost" => Some((*name).to_owned()),
                _ => None,
            })
            .collect();
        self.sign(&names, now)
    }

    /// Replaces the certificate's issuer with the CA's exact subject, and signs the certificate
    /// again. Verifiers compare issuer and subject byte for byte, and rcgen cannot encode every
    /// name, such as one with two organizational units.
    fn replace_issuer(&self, certificate: &[u8]) -> Result<Vec<u8>, Error> {
        let [content, algorithm, _] = elements(certificate)?
            .try_into()
            .map_err(|_| Error::Certificate)?;
        let mut fields = elements(&content)?;
        // The issuer follows the version, the serial number and the signature algorithm.
        *fields.get_mut(3).ok_or(Error::Certificate)? = self.subject.clone();
        let content = sequence(&fields);
        let signature = self.key.sign(&content)?;
        let signature = yasna::construct_der(|writer| {
            writer.write_bitvec_bytes(&signature, signature.len() * 8);
        });
        Ok(sequence(&[content, algorithm, signature]))
    }
}

/// Returns the parameters for a certificate with the common name `name`, valid from `now`.
fn params(name: &str, now: SystemTime, validity: Duration) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let now = date_time_ymd(1970, 1, 1) + Duration::from_secs(now);
    (params.not_before, params.not_after) = (now - CLOCK_SKEW_TOLERANCE, now + validity);
    params
}

fn to_pem(label: &str, content: &[u8]) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    pem::encode_config(&Pem::new(label, content), config)
}

/// Parses a private key in PKCS#8, SEC1 or PKCS#1 format.
fn read_key(text: &str) -> Result<KeyPair, Error> {
    let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| Error::Key)?;
    KeyPair::try_from(&key).map_err(|_| Error::Key)
}

/// Splits a DER sequence into its encoded elements.
fn elements(sequence: &[u8]) -> ASN1Result<Vec<Vec<u8>>> {
    yasna::parse_der(sequence, |reader| {
        reader.collect_sequence_of(|reader| reader.read_der())
    })
}

/// Encodes a DER sequence from its encoded elements.
fn sequence(elements: &[Vec<u8>]) -> Vec<u8> {
    yasna::construct_der(|writer| {
        writer.write_sequence(|writer| {
            for element in elements {
                writer.next().write_der(element);
            }
        });
    })
}
