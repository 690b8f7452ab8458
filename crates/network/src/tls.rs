//! The TLS provider that all clients share, and the dates of certificates.

use k8s_openapi::jiff::civil::DateTime;
use k8s_openapi::jiff::tz::TimeZone;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

/// How long before the end of a certificate authority convene warns of it.
pub const AUTHORITY_WARNING: SignedDuration = SignedDuration::from_hours(90 * 24);

/// Returns the provider `ring`, which can be built without C++ and cmake.
#[expect(
    deprecated,
    reason = "post-quantum key exchange is not needed within a cluster"
)]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Makes `ring` the provider of the whole process. A second call changes nothing.
pub fn choose_provider() {
    let _ = provider().install_default();
}

/// Returns when each certificate of a text in the format PEM ends.
pub fn ends(pem: &str) -> impl Iterator<Item = Timestamp> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).filter_map(|der| end(&der.ok()?))
}

fn end(certificate: &[u8]) -> Option<Timestamp> {
    // After the version, which old certificates lack: the serial number, the algorithm, the
    // authority's name and the validity.
    const VERSION: u8 = 0xa0;
    let content = elements(certificate).ok()?.into_iter().next()?;
    let validity = elements(&content)
        .ok()?
        .into_iter()
        .filter(|field| field.first() != Some(&VERSION))
        .nth(3)?;
    let time = elements(&validity).ok()?.pop()?;
    let text = std::str::from_utf8(time.get(2..)?).ok()?;
    // Until 2049, the year has two digits.
    let century = if text.len() == "YYMMDDhhmmssZ".len() {
        "20"
    } else {
        ""
    };
    let time = DateTime::strptime("%Y%m%d%H%M%SZ", format!("{century}{text}")).ok()?;
    TimeZone::UTC.to_timestamp(time).ok()
}

/// Splits a sequence of ASN.1 into its elements.
pub fn elements(sequence: &[u8]) -> yasna::ASN1Result<Vec<Vec<u8>>> {
    yasna::parse_der(sequence, |reader| {
        reader.collect_sequence_of(|reader| reader.read_der())
    })
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    #[test]
    fn the_end_of_a_certificate_is_read_in_both_formats() {
        let mut both = String::new();
        for year in [2049, 2050] {
            let mut params = CertificateParams::default();
            params.not_after = date_time_ymd(year, 3, 4);
            let signed = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            both += &pem::encode(&pem::Pem::new("CERTIFICATE", signed.der().to_vec()));
        }
        let ends: Vec<_> = super::ends(&both).map(|end| end.to_string()).collect();
        assert_eq!(ends, ["2049-03-04T00:00:00Z", "2050-03-04T00:00:00Z"]);
        assert_eq!(super::ends("no certificate").count(), 0);
    }
}
