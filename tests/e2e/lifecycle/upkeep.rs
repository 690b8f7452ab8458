//! Rotates the secrets of a secure cluster and upgrades Consul. Then deletes everything and
//! restores from backups in an encrypted bucket.

use super::{Disruption, Lifecycle};
use crate::{backups, snapshot};
use reqwest::Method;
use serde_json::{Value, json};
use std::thread::sleep;
use std::time::Duration;
use support::namespace::{SERVERS, TestNamespace, consul_upgrade};
use support::whole_state::Acls;

/// The poll interval for checks that spawn processes.
const POLL: Duration = Duration::from_secs(5);
/// The limit on the size of a request in Consul 2.1, in bytes. Real snapshots are larger.
const REQUEST_LIMIT: u64 = 512 * 1024;
/// The Secrets whose tokens must be valid in Consul.
const TOKENS: [&str; 5] = ["management", "server", "client", "sync", "probe"];

#[test]
fn secure_cluster_survives_maintenance_and_restores_from_backups() {
    let (old, new) = consul_upgrade();
    let tag = |image: &str| image.rsplit_once(':').unwrap().1.to_owned();
    let backup = json!({"enabled": true, "secret": "consul-backup", "schedule": "* * * * *"});
    let mut life = Lifecycle::new(json!({"image": {"tag": tag(&old)}, "backup": backup}));
    life.servers.components = &["secure"];
    create_bucket(&life.servers);
    life.step(
        "install secure servers",
        Disruption::DataLoss,
        Lifecycle::install,
    );
    life.state = life.servers.store_whole_state(Acls::On);

    life.step(
        "a new certificate",
        Disruption::BriefPause,
        renew_certificate,
    );
    // February 29, which in effect disables scheduled backups once the values are applied.
    life.values["backup"]["schedule"] = json!("0 0 29 2 *");
    life.step("a backup each minute", Disruption::BriefPause, |life| {
        let count = || {
            life.servers
                .sh("kubectl exec bucket -- find /data/backups -type f")
        };
        life.servers.wait_for("three backups", || {
            sleep(POLL);
            count().lines().count() >= 3
        });
        life.apply_values();
    });

    let stolen = token(&life, "management");
    life.step("a new management token", Disruption::BriefPause, |life| {
        life.run("security.md", "A lost or stolen management token", &[]);
    });
    let current = token(&life, "management");
    life.step(
        "a new gossip key",
        Disruption::BriefPause,
        replace_gossip_key,
    );

    life.values["image"]["tag"] = json!(tag(&new));
    life.step("upgrade Consul", Disruption::BriefPause, |life| {
        life.run("upgrade.md", "Upgrade Consul", &[("IMAGE", &new)]);
        life.apply_values();
    });
    for version in life.servers.agent_self_values("/Config/Version") {
        let version = version.as_str().unwrap();
        assert!(tag(&new).starts_with(version) || version.starts_with(&tag(&new)));
    }

    life.step("a backup", Disruption::BriefPause, back_up);
    life.step(
        "restore some keys",
        Disruption::BriefPause,
        restore_some_keys,
    );
    life.step(
        "lose all volumes, and restore",
        Disruption::DataLoss,
        lose_volumes,
    );
    life.step(
        "lose the Secrets too, and restore",
        Disruption::DataLoss,
        lose_secrets,
    );
    // No leader has recreated the stolen token.
    assert_eq!(
        [&stolen, &current].map(|token| life.token_status(token)),
        [403, 200]
    );
}

/// Starts an S3-compatible server and creates the Secret with its rclone config.
fn create_bucket(servers: &TestNamespace) {
    let values = std::fs::read_to_string(servers.directory.path().join("deploy/values.yaml"));
    let values: Value = serde_json::from_str(&values.unwrap()).unwrap();
    let image = format!(
        "rclone/rclone:{}",
        values["backup"]["image"]["tag"].as_str().unwrap()
    );
    servers.apply_manifest(&include_str!("bucket.yaml").replace("RCLONE_IMAGE", &image));
    servers.sh(r#"
        kubectl wait pod/bucket --for=condition=Ready --timeout=5m
        kubectl exec bucket -- mkdir /data/backups
        printf '%s\n' '[bucket]' 'type = s3' 'provider = Rclone' 'endpoint = http://bucket:8080' \
          'access_key_id = key' 'secret_access_key = secret' \
          '[backup]' 'type = crypt' 'remote = bucket:backups/consul' \
          "password = $(kubectl exec bucket -- rclone obscure password)" >rclone.conf
        kubectl create secret generic consul-backup --from-file=rclone.conf
    "#);
}

fn token(life: &Lifecycle, name: &str) -> String {
    let secret = format!("consul-{name}-acl");
    life.servers
        .until(&secret, || life.servers.secret(&secret, "token"))
}

/// Renews the certificate, and asserts that every server picks it up without a restart.
fn renew_certificate(life: &Lifecycle) {
    let servers = &life.servers;
    let serials = || -> Vec<String> {
        let serial = |ip| {
            let address = std::net::SocketAddr::new(ip, 8501);
            servers.sh(&format!(
                "openssl s_client -connect '{address}' </dev/null | openssl x509 -noout -serial"
            ))
        };
        servers.addresses().into_iter().map(serial).collect()
    };
    let (old, containers) = (serials(), servers.containers());
    life.run("security.md", "A new certificate or agent's token", &[]);
    servers.wait_for("the new certificate", || {
        sleep(POLL);
        serials().iter().all(|serial| !old.contains(serial))
    });
    assert_eq!(servers.containers(), containers);
}

fn replace_gossip_key(life: &Lifecycle) {
    let servers = &life.servers;
    let key = || {
        let file = servers.secret("consul-gossip", "gossip.json").unwrap();
        serde_json::from_str::<Value>(&file).unwrap()["encrypt"].take()
    };
    let old = key();
    life.run("security.md", "A new gossip key", &[]);
    let new = key();
    assert_ne!(new, old);
    let rings = servers.request_any(Method::GET, "/v1/operator/keyring", "");
    assert_eq!(rings[0]["Keys"], json!({new.as_str().unwrap(): 3}));
}

/// The number of extra KV entries in the last backup. `make bench-backup` raises it.
fn extra_key_count() -> usize {
    std::env::var("BACKUP_KEYS").map_or(5_000, |keys| keys.parse().unwrap())
}

/// Writes many KV entries and takes a backup. `app/late` is written afterwards, so no backup has
/// it.
fn back_up(life: &Lifecycle) {
    let servers = &life.servers;
    // These keep the compressed snapshot above `REQUEST_LIMIT`.
    servers.store_many_keys(extra_key_count());
    servers.request_any(Method::PUT, "/v1/kv/app/last", "x");
    life.run("backups.md", "Back up", &[]);
    servers.request_any(Method::PUT, "/v1/kv/app/late", "x");
}

fn keys(life: &Lifecycle, prefix: &str) -> Vec<Value> {
    let path = format!("/v1/kv/{prefix}?keys&consistent");
    serde_json::from_value(life.servers.request_any(Method::GET, &path, "")).unwrap()
}

fn restore_some_keys(life: &Lifecycle) {
    let servers = &life.servers;
    servers.request_any(Method::DELETE, "/v1/kv/app/last", "");
    let backup = backups::latest(servers);
    servers.sh(&format!(
        "convene backup restore {backup} --keys=app/ --yes"
    ));
    assert_eq!(keys(life, "app/"), ["app/last", "app/late"]);
}

fn lose_volumes(life: &Lifecycle) {
    life.run("runbook.md", "All volumes are lost", &[]);
    backups::restore_latest(&life.servers);
    assert_newest_backup(life);
}

/// Installs new servers with new Secrets, and manually restores a snapshot of the old cluster.
fn lose_secrets(life: &Lifecycle) {
    let servers = &life.servers;
    let run_manual_step = |text| {
        let token = token(life, "management");
        let variables = [("CONSUL_HTTP_TOKEN", &*token)];
        servers.run_block("backups.md", snapshot::HEADING, text, &variables);
    };
    run_manual_step("convene snapshot save");
    let size: u64 = servers.sh("wc -c <backup.snap").trim().parse().unwrap();
    assert!(size > REQUEST_LIMIT, "{size}");
    servers.sh("helm uninstall consul --wait");
    servers.kubectl(&format!(
        "delete pvc -l app.kubernetes.io/name=consul,{SERVERS}"
    ));
    servers.kubectl("delete secret,configmap -l app.kubernetes.io/managed-by=consul-secure");
    life.install();
    run_manual_step("convene snapshot restore");
    for name in TOKENS {
        servers.wait_for(name, || life.token_status(&token(life, name)) == 200);
    }
    run_manual_step("deregister");
    assert_newest_backup(life);
}

fn assert_newest_backup(life: &Lifecycle) {
    assert_eq!(keys(life, "many/").len(), extra_key_count());
    assert_eq!(keys(life, "app/"), ["app/last"]);
}
