//! Reads the validity periods and the key usages of X.509 certificates.

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::parse_x509_certificate;

/// convene warns about a CA certificate that expires within this time.
pub const CA_EXPIRY_WARNING: SignedDuration = SignedDuration::from_hours(90 * 24);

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
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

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
