//! Tests which peers get the ACL token, depending on the certificates in the CA file.

use super::*;
use crate::credentials::TokenSource;
use crate::http::Route;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::KeyUsagePurpose::{DigitalSignature, KeyCertSign};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ALL_VERSIONS, ServerConfig};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

const NAME: &str = "server.dc1.consul";
const TOKEN: &str = "the-token";

struct Identity {
    certificate: CertificateDer<'static>,
    key: KeyPair,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Outcome {
    Refused,
    Accepted,
    GotToken,
}

/// Returns a certificate like that of `openssl req -x509`. All have the same subject.
fn self_signed(change: fn(&mut CertificateParams)) -> Identity {
    let mut params = CertificateParams::new([NAME.to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    change(&mut params);
    let key = KeyPair::generate().unwrap();
    Identity {
        certificate: params.self_signed(&key).unwrap().into(),
        key,
    }
}

/// Returns a server certificate that `issuer` has signed.
fn issued_by(issuer: &Identity) -> Identity {
    let mut params = CertificateParams::new([NAME.to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, NAME);
    let key = KeyPair::generate().unwrap();
    let issuer = Issuer::new(CertificateParams::default(), &issuer.key);
    Identity {
        certificate: params.signed_by(&key, &issuer).unwrap().into(),
        key,
    }
}

fn ca_file(roots: &[&Identity]) -> Certificates {
    let blocks = roots
        .iter()
        .map(|root| pem::Pem::new("CERTIFICATE", root.certificate.to_vec()));
    Certificates {
        ca_bundle: pem::encode_many(&Vec::from_iter(blocks)).into(),
        identity: None,
    }
}

/// Sends a request to a peer that presents `chain` and signs with the key of `signer`. `expected`
/// has the outcomes without and with `verify_server_hostname`.
async fn assert_outcomes(
    roots: &[&Identity],
    chain: &[&Identity],
    signer: &Identity,
    expected: [Outcome; 2],
) {
    let provider = Arc::new(convene_network::tls::provider());
    let key = PrivateKeyDer::Pkcs8(signer.key.serialize_der().into());
    let key = provider.key_provider.load_private_key(key).unwrap();
    let chain = chain.iter().map(|it| it.certificate.clone()).collect();
    let resolver = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)));
    for version in ALL_VERSIONS {
        let config = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(resolver.clone());
        let peer = TlsAcceptor::from(Arc::new(config));
        let outcomes = [
            request(roots, &peer, true).await,
            request(roots, &peer, false).await,
        ];
        assert_eq!(outcomes, expected, "{version:?}");
    }
}

async fn request(roots: &[&Identity], peer: &TlsAcceptor, unverified: bool) -> Outcome {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut agent = AgentClient::new(Route::Local, false, "unused", 1);
    agent.token = Some(TokenSource::Inline(Secret(TOKEN.to_owned())));
    agent.rpc_server_name = NAME.to_owned();
    let client = async {
        let tls = Tls {
            unverified,
            ..Tls::default()
        };
        Connection::open_with_tls(&agent, address, &tls, ca_file(roots))
            .await?
            .raft_configuration()
            .await
    };
    let server = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.read_u8().await.unwrap();
        let mut received = Vec::new();
        if let Ok(mut stream) = peer.accept(stream).await {
            // Ends the client's wait for a response.
            stream.shutdown().await.unwrap();
            let _ = stream.read_to_end(&mut received).await;
        }
        String::from_utf8_lossy(&received).into_owned()
    };
    let (result, received) = tokio::join!(client, server);
    assert_eq!(result.unwrap_err().is_tls_failure(), received.is_empty());
    if received.contains(TOKEN) {
        Outcome::GotToken
    } else if received.is_empty() {
        Outcome::Refused
    } else {
        Outcome::Accepted
    }
}

#[tokio::test]
async fn root_is_accepted_within_its_validity_usage_and_names() {
    use Outcome::{Accepted, GotToken, Refused};
    for (root, expected) in [
        (self_signed(|_| {}), [Accepted, GotToken]),
        (
            self_signed(|it| it.extended_key_usages = vec![ServerAuth]),
            [Accepted, GotToken],
        ),
        (
            self_signed(|it| {
                it.subject_alt_names = CertificateParams::new(["other".to_owned()])
                    .unwrap()
                    .subject_alt_names
            }),
            [Accepted, Refused],
        ),
        (
            self_signed(|it| it.extended_key_usages = vec![ClientAuth]),
            [Refused; 2],
        ),
        (
            self_signed(|it| it.not_after = date_time_ymd(2020, 1, 1)),
            [Refused; 2],
        ),
        (
            self_signed(|it| it.not_before = date_time_ymd(4000, 1, 1)),
            [Refused; 2],
        ),
    ] {
        assert_outcomes(&[&root], &[&root], &root, expected).await;
    }
}

#[tokio::test]
async fn peer_without_the_roots_key_is_refused() {
    let root = self_signed(|_| {});
    for other in [self_signed(|_| {}), self_signed(|it| it.is_ca = IsCa::NoCa)] {
        for chain in [&[&other][..], &[&root], &[&other, &root]] {
            assert_outcomes(&[&root], chain, &other, [Outcome::Refused; 2]).await;
        }
    }
}

#[tokio::test]
async fn unfit_issuer_is_refused_and_does_not_spoil_the_ca_file() {
    let fit = self_signed(|it| {
        it.key_usages = vec![KeyCertSign];
        it.extended_key_usages = vec![ServerAuth];
    });
    let good = issued_by(&fit);
    let mut damaged = self_signed(|_| {});
    damaged.certificate = b"not DER".to_vec().into();
    for unfit in [
        self_signed(|it| it.not_after = date_time_ymd(2020, 1, 1)),
        self_signed(|it| it.not_before = date_time_ymd(4000, 1, 1)),
        self_signed(|it| it.is_ca = IsCa::NoCa),
        self_signed(|it| it.is_ca = IsCa::ExplicitNoCa),
        self_signed(|it| it.key_usages = vec![DigitalSignature]),
        self_signed(|it| it.extended_key_usages = vec![ClientAuth]),
        damaged,
    ] {
        let bad = issued_by(&unfit);
        for roots in [&[&unfit][..], &[&unfit, &fit]] {
            assert_outcomes(roots, &[&bad], &bad, [Outcome::Refused; 2]).await;
        }
        let accepted = [Outcome::Accepted, Outcome::GotToken];
        assert_outcomes(&[&unfit, &fit], &[&good], &good, accepted).await;
    }
}

#[test]
fn issuer_is_judged_at_the_time_of_the_handshake() {
    let root = self_signed(|it| it.not_after = date_time_ymd(2020, 1, 1));
    let leaf = issued_by(&root).certificate;
    let verifier = PeerVerifier::new(&Tls::default(), &ca_file(&[&root]).ca_bundle).unwrap();
    let verify_in = |year| {
        let seconds = date_time_ymd(year, 6, 1).unix_timestamp().cast_unsigned();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        verifier.verify_server_cert(&leaf, &[], &NAME.try_into().unwrap(), &[], now)
    };
    verify_in(2019).unwrap();
    let error = verify_in(2020).unwrap_err().to_string();
    assert!(error.contains("2020-01-01T00:00:00Z"), "{error}");
}
