//! When certificates end.

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::parse_x509_certificate;

/// How long before the end of a certificate authority convene warns of it.
pub const AUTHORITY_WARNING: SignedDuration = SignedDuration::from_hours(90 * 24);

/// Returns when each certificate of a text in the format PEM ends.
pub fn ends(pem: &str) -> impl Iterator<Item = Timestamp> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).filter_map(|der| end(&der.ok()?))
}

/// Returns for how long the first certificate of such a text is valid, from its start to its end.
pub fn lifetime(pem: &str) -> Option<SignedDuration> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let (_, certificate) = parse_x509_certificate(&der).ok()?;
    let validity = certificate.validity();
    let seconds = validity.not_after.timestamp() - validity.not_before.timestamp();
    Some(SignedDuration::from_secs(seconds))
}

fn end(certificate: &[u8]) -> Option<Timestamp> {
    let (_, certificate) = parse_x509_certificate(certificate).ok()?;
    Timestamp::from_second(certificate.validity().not_after.timestamp()).ok()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    #[test]
    fn the_end_of_a_certificate_is_read_in_both_formats() {
        let mut both = String::new();
        for year in [2049, 2050] {
            let mut params = CertificateParams::default();
            params.not_before = date_time_ymd(2049, 3, 3);
            params.not_after = date_time_ymd(year, 3, 4);
            let signed = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            both += &pem::encode(&pem::Pem::new("CERTIFICATE", signed.der().to_vec()));
        }
        let ends: Vec<_> = super::ends(&both).map(|end| end.to_string()).collect();
        assert_eq!(ends, ["2049-03-04T00:00:00Z", "2050-03-04T00:00:00Z"]);
        assert_eq!(super::lifetime(&both).unwrap().as_hours(), 24);
        assert_eq!(super::ends("no certificate").count(), 0);
    }
}
