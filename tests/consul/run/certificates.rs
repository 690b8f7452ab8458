//! Tests the kinds of certificate that Consul accepts for its RPC port.

use convene_network::certificate::REISSUE_COMMAND;
use nix::sys::signal::Signal;
use serde_json::json;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::mpsc::channel;
use support::command::{consul_binary, run};
use support::fake_agent::{RUN_UNTIL_SIGTERM, agent_with, fake, write_file};
use support::http::serve;
use support::local_cluster::{retry_joins, start_plain, start_with, three_servers, until_voters};
use support::server::{LocalServer, new_ip};
use support::subcommands::init;
use tempfile::TempDir;

const NAMES: &str = "subjectAltName=DNS:server.dc1.consul";
const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const P521: &str = "ec -pkeyopt ec_paramgen_curve:P-521";
/// OpenSSL 3.2 and later create version 1 only on request.
const VERSION_1: &str = "openssl req -config /dev/null -in request -CA ca.pem -CAkey ca.key \
    -out own.pem $(openssl req -help 2>&1 | grep -o -e -x509v1)";

/// The files `ca.pem`, `own.pem` and `key.pem`.
struct TlsFiles(TempDir);

impl TlsFiles {
    fn issue(ca_key: &str, key: &str, flags: &str) -> Self {
        Self(TempDir::new().unwrap()).after(&format!(
            "openssl req -x509 -newkey {ca_key} -nodes -keyout ca.key -out ca.pem -subj /CN=ca
            openssl req -newkey {key} -nodes -keyout key.pem -out request -subj /CN=consul
            openssl req -config /dev/null -in request -CA ca.pem -CAkey ca.key -out own.pem \
              -addext {NAMES} {flags}"
        ))
    }

    fn after(self, script: &str) -> Self {
        run(Command::new("sh")
            .args(["-ec", script])
            .current_dir(&self.0))
        .unwrap();
        self
    }

    /// Returns the agent's flag for these files. `verify` is a further setting to enable.
    fn flag(&self, verify: &str) -> String {
        let [ca, cert, key] = ["ca.pem", "own.pem", "key.pem"].map(|it| self.0.path().join(it));
        format!(
            "-hcl=tls {{ internal_rpc {{ ca_file = {ca:?}, cert_file = {cert:?}, \
             key_file = {key:?}, verify_incoming = true, {verify} = true }} }}"
        )
    }
}

/// Asserts that a server under convene can query and join a plain one, without a warning.
fn assert_usable(files: &TlsFiles, verify: &str) {
    let (consul, flag) = (consul_binary(), files.flag(verify));
    let [mut plain, mut joining] = ["plain", "joining"].map(LocalServer::new);
    plain.run_plain(&consul, &["-server", "-bootstrap", "-node=plain", &flag]);
    plain.put("key", "value");
    start_with(
        &mut joining,
        &consul,
        &[format!("--discover=static:{}", plain.ip)],
        &[&flag],
    );
    joining.until_key("key");
    assert!(joining.log().iter().any(|line| line["rule"] == "Join"));
    assert_eq!(joining.count("CertificateUnusable"), 0);
}

#[test]
#[ignore = "needs consul, openssl"]
fn p521_and_sha512_are_usable() {
    for (ca_key, key, flags) in [
        (P521, P256, "-sha512"),
        (P256, P521, ""),
        (P256, P256, "-sha512"),
    ] {
        assert_usable(
            &TlsFiles::issue(ca_key, key, flags),
            "verify_server_hostname",
        );
    }
}

#[test]
#[ignore = "needs consul, openssl"]
fn certificate_in_the_ca_file_is_usable() {
    let self_signed =
        format!("openssl req -x509 -key key.pem -out own.pem -subj /CN=consul -addext {NAMES}");
    for script in [&self_signed, "true"] {
        let files = TlsFiles::issue(P256, P256, "")
            .after(script)
            .after("cp own.pem ca.pem");
        assert_usable(&files, "verify_server_hostname");
    }
}

/// Returns a script that replaces `ca.pem` with a certificate of the same name and key.
fn reissue_ca(days: i32, extensions: &str) -> String {
    format!(
        "printf '%s\\n' {extensions} >extensions
        openssl req -new -key ca.key -subj /CN=ca |
          openssl x509 -req -key ca.key -days {days} -extfile extensions -out ca.pem"
    )
}

#[test]
#[ignore = "needs consul, openssl"]
fn convene_trusts_the_same_issuers_as_consul() {
    const CA: &str = "basicConstraints=CA:TRUE";
    const VERSION_1_CA: &str = "openssl req -config /dev/null -x509 -key ca.key -subj /CN=ca \
        -out ca.pem $(openssl req -help 2>&1 | grep -o -e -x509v1)";
    let expired = reissue_ca(-1, CA);
    let renewed = format!("cp ca.pem valid.pem; {expired}; cat valid.pem >>ca.pem");
    for (script, is_trusted) in [
        (expired, false),
        (reissue_ca(9, "basicConstraints=CA:FALSE"), false),
        (reissue_ca(9, "subjectKeyIdentifier=hash"), false),
        (reissue_ca(9, &format!("{CA} keyUsage=cRLSign")), false),
        (
            reissue_ca(9, &format!("{CA} extendedKeyUsage=clientAuth")),
            false,
        ),
        (VERSION_1_CA.to_owned(), true),
        (renewed, true),
    ] {
        let files = TlsFiles::issue(P256, P256, "").after(&script);
        // Only the caller verifies a certificate, so every rejection is the caller's.
        let flag = files
            .flag("verify_server_hostname")
            .replace("verify_incoming = true", "verify_incoming = false");
        let consul = consul_binary();
        let [mut peer, mut client, mut server] = ["peer", "client", "server"].map(LocalServer::new);
        peer.run_plain(&consul, &["-server", "-bootstrap", "-node=peer", &flag]);
        peer.until_leader();

        let join = format!("-retry-join={}", peer.ip);
        client.run_plain(&consul, &["-node=client", &join, &flag]);
        let consul_trusts = client.until("Consul's verdict", || {
            let has_leader = client.leader().is_some();
            (has_leader || client.output().contains("x509: ")).then_some(has_leader)
        });
        assert_eq!(consul_trusts, is_trusted, "{script}");

        let discover = format!("--discover=static:{}", peer.ip);
        let options = ["--expect=3".to_owned(), discover];
        start_with(&mut server, &consul, &options, &[&flag]);
        let convene_trusts = server.until("convene's verdict", || {
            let joins = server.log().iter().any(|line| line["rule"] == "Join");
            let rejects = server.count_mentioning("PeerUnknown", "peer certificate") > 0;
            (joins || rejects).then_some(joins)
        });
        assert_eq!(convene_trusts, is_trusted, "{script}");
        assert_eq!(server.count("CertificateUnusable") == 0, is_trusted);
    }
}

#[test]
#[ignore = "needs consul, openssl"]
fn expired_ca_is_reported_with_the_rotation_as_its_fix() {
    let files = TlsFiles::issue(P256, P256, "").after(&reissue_ca(-1, "basicConstraints=CA:TRUE"));
    let mut server = LocalServer::new("consul-server-0");
    let flag = files.flag("verify_server_hostname");
    let agent = server.consul(&consul_binary(), &["-server", &flag]);
    assert_eq!(init(server.set("CONVENE_EXPECT", "1"), &[], &agent), 0);
    let link = "docs/security.md#if-the-ca-has-already-expired";
    assert_eq!(server.count_mentioning("CertificateUnusable", link), 1);
}

#[test]
#[ignore = "needs consul, openssl"]
fn printed_command_reissues_an_unsupported_certificate() {
    let reissue = REISSUE_COMMAND
        .replace("CERT_FILE", "own.pem")
        .replace("CA_FILE", "ca.pem")
        .replace("CA_KEY_FILE", "ca.key")
        .replace("KEY_FILE", "key.pem");
    for (files, verify) in [
        (
            TlsFiles::issue(P256, P256, "").after(VERSION_1),
            "verify_outgoing",
        ),
        (
            TlsFiles::issue(P256, P256, "-addext basicConstraints=CA:TRUE"),
            "verify_server_hostname",
        ),
    ] {
        let flag = files.flag(verify);
        let only_https = flag.replace("internal_rpc", "https");
        for (role, flag, warnings) in [
            ("-server", &flag, 1),
            ("-server", &only_https, 0),
            ("-server=false", &flag, 0),
        ] {
            let mut server = LocalServer::new("consul-server-0");
            let agent = server.consul(&consul_binary(), &[role, flag]);
            assert_eq!(init(server.set("CONVENE_EXPECT", "1"), &[], &agent), 0);
            assert_eq!(
                server.count_mentioning("CertificateUnusable", REISSUE_COMMAND),
                warnings,
                "{role} {flag}"
            );
        }
        assert_usable(&files.after(&reissue).after("mv new.pem own.pem"), verify);
    }
}

#[test]
#[ignore = "needs consul, openssl"]
fn waits_with_version_1_report_the_tls_error() {
    const ERROR: &str = "UnsupportedCertVersion";
    let files = TlsFiles::issue(P256, P256, "").after(VERSION_1);
    let (consul, flag) = (consul_binary(), files.flag("verify_outgoing"));
    let (mut servers, options) = three_servers();
    let flags = [
        retry_joins(&servers),
        vec![flag.clone(), "-retry-interval=1s".to_owned()],
    ]
    .concat();
    for server in &mut servers {
        start_plain(server, &consul, &flags);
    }
    let server = &mut servers[2];
    until_voters(server, 3);
    server.stop();
    server.in_namespace("demo").set("CONVENE_LEAVE", "never");
    start_with(server, &consul, &options, &[&flag]);
    server.until_logged("CertificateUnusable");
    assert_eq!(
        server.until_logged("ReadLimitSkipped")["obstacle"],
        "Certificate"
    );
    server.until_logged("Ready");
    server.signal(Signal::SIGTERM);
    let stop = server.until_logged("ShutdownDelayed").to_string();
    assert!(stop.contains(ERROR) && !stop.contains("lagging"), "{stop}");

    server.kill();
    server.wipe();
    start_with(server, &consul, &options, &[&flag]);
    let start = server.until_logged("PeerUnknown").to_string();
    assert!(
        start.contains(ERROR) && !start.contains("NetworkPolicy"),
        "{start}"
    );
}

/// The peer is real, because only verified TLS carries the token. The own agent is a mock.
#[test]
#[ignore = "needs consul, openssl"]
fn sole_server_is_not_joined_if_only_the_own_agent_knows_the_token() {
    let files = TlsFiles::issue(P256, P256, "");
    let tls = files.flag("verify_server_hostname");
    let acls = r#"-hcl=acl { enabled = true, default_policy = "deny" }"#;
    let mut seed = LocalServer::new("seed");
    seed.run_plain(&consul_binary(), &["-server", "-bootstrap", &tls, acls]);
    seed.until_leader();
    for (own_response, is_joined) in [
        ((200, json!({"Servers": []})), false),
        ((403, json!("Permission denied")), false),
        ((403, json!("ACL not found")), true),
    ] {
        let mut server = fake(RUN_UNTIL_SIGTERM);
        let peer = json!({"id": "old", "address": format!("{}:8300", new_ip()), "voter": true});
        let state = json!({"raft_peers": [peer]});
        write_file(&server, "convene/state.json", state.to_string());
        write_file(&server, "raft/raft.db", "data");
        let (address, (sender, joins)) = (SocketAddr::new(server.ip, 8500), channel());
        serve(address, move |request| {
            if request.path.starts_with("/v1/agent/join/") {
                let _ = sender.send(());
            }
            Some(match &*request.path {
                "/v1/operator/raft/configuration" => own_response.clone(),
                _ => (200, json!("")),
            })
        });
        server
            .set("CONSUL_HTTP_ADDR", &address.to_string())
            .set("CONSUL_HTTP_TOKEN", "5f2f7a3e-1e0b-4c1c-9d53-0b9f5d1c7a11");
        let discover = format!("--discover=static:{}", seed.ip);
        server.run(&[&discover], &agent_with(&server, &[&tls, acls]));
        let has_joined = server.until("a search", || {
            let is_skipped = server.logged("JoinSkipped").is_some();
            let has_joined = joins.try_recv().is_ok();
            (has_joined || is_skipped).then_some(has_joined)
        });
        assert_eq!(has_joined, is_joined);
    }
}
