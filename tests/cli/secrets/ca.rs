//! Tests signing certificates with a user-provided CA.

use convene_controllers::secrets::ca::{CertificateAuthority, is_valid_for};
use std::fs;
use std::process::Command;
use std::time::SystemTime;
use support::command::run;

/// User-provided CAs have other subjects and key types than the generated one.
#[test]
#[ignore = "needs openssl"]
fn common_ca_key_types_can_sign() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let openssl = |arguments: &str| {
        let arguments = arguments
            .replace("KEY", &path("key"))
            .replace("CERT", &path("cert"));
        run(Command::new("openssl").args(arguments.split(' '))).unwrap();
    };
    let names = ["server.dc1.consul", "consul"].map(str::to_owned);
    let now = SystemTime::now();
    for (key, is_usable) in [
        ("genrsa -traditional -out KEY 2048", true),
        ("genrsa -out KEY 2048", true),
        ("ecparam -name prime256v1 -genkey -out KEY", true),
        ("ecparam -name secp384r1 -genkey -noout -out KEY", true),
        ("genpkey -algorithm ed25519 -out KEY", true),
        ("ecparam -name secp521r1 -genkey -noout -out KEY", true),
        ("ecparam -name secp224r1 -genkey -noout -out KEY", false),
    ] {
        openssl(key);
        openssl(
            "req -x509 -new -key KEY -out CERT -days 30 -subj /DC=org/DC=example/O=A/OU=B/OU=C/CN=authority -addext keyUsage=critical,keyCertSign",
        );
        let text = |name: &str| fs::read_to_string(path(name)).unwrap();
        let (authority, private) = (text("cert"), text("key"));
        let read = CertificateAuthority::read(&authority, &private);
        assert_eq!(read.is_ok(), is_usable, "{key}");
        let Ok(read) = read else { continue };
        let signed = read.sign(&names, now).unwrap();
        assert!(
            is_valid_for(&signed.certificate, &authority, &names, now),
            "{key}"
        );
        fs::write(path("signed"), signed.certificate).unwrap();
        for purpose in ["sslserver", "sslclient"] {
            let file = path("signed");
            openssl(&format!(
                "verify -x509_strict -purpose {purpose} -CAfile CERT {file}"
            ));
        }
    }
}
