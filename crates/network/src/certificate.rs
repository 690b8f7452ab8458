//! Reads the validity periods and the key usages of X.509 certificates, and finds the kinds that
//! Consul accepts but convene cannot use.

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use rustls::CertificateError;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Version;

/// convene warns about a CA certificate that expires within this time.
pub const CA_EXPIRY_WARNING: SignedDuration = SignedDuration::from_hours(90 * 24);

/// The OpenSSL 3 command that reissues an [`Unsupported`] certificate with the same CA, key and
/// names.
pub const REISSUE_COMMAND: &str = "openssl x509 -x509toreq -in CERT_FILE -key KEY_FILE \
    -copy_extensions copy -ext subjectAltName | openssl req -in /dev/stdin -config /dev/null \
    -CA CA_FILE -CAkey CA_KEY_FILE -copy_extensions copy -addext basicConstraints=CA:FALSE \
    -days 365 -out new.pem";
/// What to do with the result of [`REISSUE_COMMAND`]. Go does not accept a certificate whose issuer
/// has the same name and key, unless it is in the CA file.
pub const REISSUE_PRECAUTION: &str = "append any intermediate certificates to new.pem. If the old \
    certificate was its own CA, first add new.pem to the CA file of every agent";

/// Why convene cannot use a server certificate that Consul accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    #[error("it is an X.509 version 1 certificate")]
    Version1,
    #[error("it is a CA certificate (CA:TRUE) that is not in the CA file")]
    UnlistedCa,
}

/// Checks the first certificate in a PEM file. `ca_bundle` is `None` unless all trusted roots are
/// known.
pub fn find_unsupported(pem: &[u8], ca_bundle: Option<&[u8]>) -> Option<Unsupported> {
    let der = CertificateDer::from_pem_slice(pem).ok()?;
    let (_, certificate) = parse_x509_certificate(&der).ok()?;
    if certificate.version() == X509Version::V1 {
        return Some(Unsupported::Version1);
    }
    let roots: Vec<_> = CertificateDer::pem_slice_iter(ca_bundle?)
        .collect::<Result<_, _>>()
        .ok()?;
    (certificate.is_ca() && !roots.contains(&der)).then_some(Unsupported::UnlistedCa)
}

/// Checks that a certificate may authenticate a TLS server at this time. It says nothing about
/// whether to trust the certificate.
pub fn check_server_use(der: &[u8], now: UnixTime) -> Result<(), CertificateError> {
    let (_, certificate) =
        parse_x509_certificate(der).map_err(|_| CertificateError::BadEncoding)?;
    let (validity, now) = (certificate.validity(), now.as_secs().cast_signed());
    if now < validity.not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > validity.not_after.timestamp() {
        return Err(CertificateError::Expired);
    }
    match certificate.extended_key_usage() {
        Ok(None) => Ok(()),
        Ok(Some(usage)) if usage.value.server_auth || usage.value.any => Ok(()),
        _ => Err(CertificateError::InvalidPurpose),
    }
}

/// Returns the expiry time of each certificate in a PEM bundle.
pub fn expiry_times(pem: &str) -> impl Iterator<Item = Timestamp> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).filter_map(|der| not_after(&der.ok()?))
}

/// Returns the total validity period of the first certificate in a PEM bundle.
pub fn lifetime(pem: &str) -> Option<SignedDuration> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let (_, certificate) = parse_x509_certificate(&der).ok()?;
    let validity = certificate.validity();
    let seconds = validity.not_after.timestamp() - validity.not_before.timestamp();
    Some(SignedDuration::from_secs(seconds))
}

/// Whether a PEM certificate chain may authenticate a TLS client. As in Go, a certificate without
/// any extended key usage allows everything.
pub fn allows_client_auth(pem: &str) -> bool {
    let forbids = |der: &[u8]| {
        let (_, certificate) = parse_x509_certificate(der).ok()?;
        let usage = certificate.extended_key_usage().ok()??.value;
        Some(!usage.client_auth && !usage.any)
    };
    CertificateDer::pem_slice_iter(pem.as_bytes())
        .flatten()
        .all(|der| forbids(&der) != Some(true))
}

fn not_after(certificate: &[u8]) -> Option<Timestamp> {
    let (_, certificate) = parse_x509_certificate(certificate).ok()?;
    Timestamp::from_second(certificate.validity().not_after.timestamp()).ok()
}

#[cfg(test)]
mod tests {
    use super::{Unsupported, find_unsupported};
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

    #[test]
    fn ca_certificate_is_unsupported_only_if_the_roots_are_known_to_lack_it() {
        let [own, other, leaf] = [true, true, false].map(|is_ca| {
            let mut params = CertificateParams::default();
            if is_ca {
                params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            }
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            pem::encode(&pem::Pem::new("CERTIFICATE", certificate.der().to_vec())).into_bytes()
        });
        assert_eq!(
            find_unsupported(&own, Some(&other)),
            Some(Unsupported::UnlistedCa)
        );
        assert_eq!(find_unsupported(&leaf, Some(&other)), None);
        let both = [other, own.clone()].concat();
        let truncated = &both[..both.len() - 99];
        for roots in [None, Some(&both[..]), Some(truncated)] {
            assert_eq!(find_unsupported(&own, roots), None);
        }
    }

    #[test]
    fn expiry_is_parsed_from_utc_time_and_generalized_time() {
        let mut bundle = String::new();
        for year in [2049, 2050] {
            let mut params = CertificateParams::default();
            params.not_before = date_time_ymd(2049, 3, 3);
            params.not_after = date_time_ymd(year, 3, 4);
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            bundle += &pem::encode(&pem::Pem::new("CERTIFICATE", certificate.der().to_vec()));
        }
        let expiries: Vec<_> = super::expiry_times(&bundle)
            .map(|expiry| expiry.to_string())
            .collect();
        assert_eq!(expiries, ["2049-03-04T00:00:00Z", "2050-03-04T00:00:00Z"]);
        assert_eq!(super::lifetime(&bundle).unwrap().as_hours(), 24);
        assert_eq!(super::expiry_times("no certificate").count(), 0);
    }
}
