//! Reads the validity periods and the key usages of X.509 certificates, and finds the kinds that
//! Consul accepts but convene cannot use.

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use rustls::CertificateError;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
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

/// Why Consul does not trust a certificate although its issuer is in the CA file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UnfitIssuer {
    #[error("its CA expired at {0}")]
    Expired(Timestamp),
    #[error("its CA is not valid yet")]
    NotValidYet,
    #[error("its issuer is not a CA, or may not sign certificates")]
    NotACa,
    #[error("its CA does not allow server authentication")]
    NotForServers,
}

/// When a certificate expires, and its total validity period. Ordered by expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Validity {
    pub expiry: Timestamp,
    pub lifetime: SignedDuration,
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

/// Checks that a certificate in the CA file may issue server certificates at this time, by the
/// rules of Go's `crypto/x509`. webpki applies none of them to a trust anchor.
pub fn check_issuer(der: &[u8], now: UnixTime) -> Result<(), UnfitIssuer> {
    let (_, certificate) = parse_x509_certificate(der).map_err(|_| UnfitIssuer::NotACa)?;
    // Version 1 has no extensions, so it cannot be marked as a CA.
    let is_ca = certificate.is_ca() || certificate.version() == X509Version::V1;
    let may_sign = certificate
        .key_usage()
        .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()));
    if !is_ca || !may_sign {
        return Err(UnfitIssuer::NotACa);
    }
    check_server_use(der, now).map_err(|error| match (error, validity(&certificate)) {
        (CertificateError::Expired, Some(validity)) => UnfitIssuer::Expired(validity.expiry),
        (CertificateError::NotValidYet, _) => UnfitIssuer::NotValidYet,
        _ => UnfitIssuer::NotForServers,
    })
}

/// Returns the validity of the CA that issued the first certificate in `chain`. With intermediate
/// CAs, it is the one that expires first on the way to `ca_bundle`. `None` if the chain does not
/// lead there.
///
/// Other CAs in the bundle don't count, so a half-finished rotation still reports the old CA.
/// Signatures are not verified, so the result is no reason to trust the certificate.
pub fn ca_validity(chain: &[u8], ca_bundle: &[u8]) -> Option<Validity> {
    let (chain, roots) = (decode(chain), decode(ca_bundle));
    let (chain, roots) = (parse_all(&chain), parse_all(&roots));
    let (mut current, intermediates) = chain.split_first()?;
    // A certificate that is itself in the CA file needs no issuer.
    if roots.contains(current) {
        return validity(current);
    }
    let (mut path, mut path_ends) = (Vec::new(), Vec::new());
    // The bound ends the walk if the chain has a cycle, such as a self-signed certificate.
    for _ in &chain {
        if let Some(root) = find_issuer(current, &roots).and_then(validity) {
            path_ends.extend(path.iter().copied().chain([root]).min());
        }
        let Some(issuer) = find_issuer(current, intermediates) else {
            break;
        };
        path.push(validity(issuer)?);
        current = issuer;
    }
    // The chain can reach the bundle at several levels, and one valid path is enough.
    path_ends.into_iter().max()
}

/// Decodes the certificates in a PEM bundle, and skips malformed blocks.
pub fn decode(pem: &[u8]) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem).flatten().collect()
}

fn parse_all<'a>(certificates: &'a [CertificateDer<'_>]) -> Vec<X509Certificate<'a>> {
    certificates
        .iter()
        .filter_map(|der| Some(parse_x509_certificate(der).ok()?.1))
        .collect()
}

/// Finds the issuer by its name, and by its key ID if both certificates have one. If a CA was
/// renewed with the same key, returns the certificate that expires last.
fn find_issuer<'a, 'der>(
    certificate: &X509Certificate<'_>,
    candidates: &'a [X509Certificate<'der>],
) -> Option<&'a X509Certificate<'der>> {
    let key_id =
        certificate
            .iter_extensions()
            .find_map(|extension| match extension.parsed_extension() {
                ParsedExtension::AuthorityKeyIdentifier(id) => Some(id.key_identifier.as_ref()?.0),
                _ => None,
            });
    candidates
        .iter()
        .filter(|candidate| candidate.subject().as_raw() == certificate.issuer().as_raw())
        .filter(|candidate| {
            key_id
                .zip(subject_key_id(candidate))
                .is_none_or(|(wanted, own)| wanted == own)
        })
        .max_by_key(|candidate| candidate.validity().not_after.timestamp())
}

/// Returns the ID of a certificate's own key, if it has one.
pub fn subject_key_id<'der>(certificate: &X509Certificate<'der>) -> Option<&'der [u8]> {
    certificate
        .iter_extensions()
        .find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
            _ => None,
        })
}

fn validity(certificate: &X509Certificate<'_>) -> Option<Validity> {
    let start = certificate.validity().not_before.timestamp();
    let end = certificate.validity().not_after.timestamp();
    Some(Validity {
        expiry: Timestamp::from_second(end).ok()?,
        lifetime: SignedDuration::from_secs(end - start),
    })
}

/// Returns the validity of the first readable certificate in a PEM bundle.
pub fn leaf_validity(pem: &str) -> Option<Validity> {
    validity(parse_all(&decode(pem.as_bytes())).first()?)
}

/// Whether a PEM certificate chain may authenticate a TLS client. As in Go, a certificate without
/// any extended key usage allows everything.
pub fn allows_client_auth(pem: &str) -> bool {
    parse_all(&decode(pem.as_bytes()))
        .iter()
        .filter_map(|certificate| certificate.extended_key_usage().ok().flatten())
        .all(|usage| usage.value.client_auth || usage.value.any)
}

#[cfg(test)]
mod tests {
    use super::{Unsupported, ca_validity, find_unsupported, leaf_validity};
    use rcgen::{
        BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd,
    };

    /// Returns a PEM certificate that expires in `year`. It is self-signed without an `issuer`.
    fn issue<'a>(
        name: &str,
        year: i32,
        key: &'a KeyPair,
        issuer: Option<&Issuer<'_, &KeyPair>>,
    ) -> (String, Issuer<'a, &'a KeyPair>) {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(year, 1, 1);
        params.use_authority_key_identifier_extension = true;
        let own = Issuer::new(params.clone(), key);
        let certificate = params.signed_by(key, issuer.unwrap_or(&own)).unwrap();
        let block = pem::Pem::new("CERTIFICATE", certificate.der().to_vec());
        (pem::encode(&block), own)
    }

    #[test]
    fn ca_validity_is_that_of_the_first_issuer_to_expire() {
        let [a, b, c, d] = [(); 4].map(|()| KeyPair::generate().unwrap());
        let (root, by_root) = issue("root", 2030, &a, None);
        let (renewed, _) = issue("root", 2040, &a, None);
        let (same_name, _) = issue("root", 2050, &b, None);
        let (other, _) = issue("other", 2060, &b, None);
        let (middle, by_middle) = issue("middle", 2035, &c, Some(&by_root));
        let (old_middle, _) = issue("middle", 2020, &c, Some(&by_root));
        let (leaf, _) = issue("leaf", 2025, &d, Some(&by_root));
        let (deep_leaf, _) = issue("leaf", 2025, &d, Some(&by_middle));
        let join = |pems: &[&String]| String::from_iter(pems.iter().map(|pem| pem.as_str()));
        for (chain, bundle, expected) in [
            (&[&leaf][..], &[&other, &root, &same_name][..], Some(2030)),
            (&[&leaf], &[&renewed, &root], Some(2040)),
            (&[&leaf, &root], &[&renewed], Some(2040)),
            (&[&deep_leaf, &middle], &[&root], Some(2030)),
            (&[&deep_leaf, &middle], &[&renewed], Some(2035)),
            (&[&deep_leaf], &[&root, &middle], Some(2035)),
            (&[&deep_leaf, &middle], &[&old_middle, &renewed], Some(2035)),
            (&[&leaf], &[&leaf], Some(2025)),
            (&[&deep_leaf], &[&root], None),
            (&[&leaf, &root], &[&other, &same_name], None),
            (&[], &[&root], None),
        ] {
            let validity = ca_validity(join(chain).as_bytes(), join(bundle).as_bytes());
            assert_eq!(
                validity.map(|ca| ca.expiry.as_second()),
                expected.map(|year| date_time_ymd(year, 1, 1).unix_timestamp())
            );
        }
    }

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
        let [utc, generalized] = [2049, 2050].map(|year| {
            let mut params = CertificateParams::default();
            params.not_before = date_time_ymd(2049, 3, 3);
            params.not_after = date_time_ymd(year, 3, 4);
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            pem::encode(&pem::Pem::new("CERTIFICATE", certificate.der().to_vec()))
        });
        let expiry = |pem| leaf_validity(pem).unwrap().expiry.to_string();
        assert_eq!(expiry(&utc), "2049-03-04T00:00:00Z");
        assert_eq!(expiry(&generalized), "2050-03-04T00:00:00Z");
        let bundle = format!("{utc}{generalized}");
        assert_eq!(leaf_validity(&bundle).unwrap().lifetime.as_hours(), 24);
        assert_eq!(leaf_validity("no certificate"), None);
    }
}
