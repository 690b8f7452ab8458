//! Migrates from Bitnami's chart to new servers, and then enables security.

use super::{Disruption, Lifecycle};
use serde_json::json;
use std::fs;
use support::command::variable;
use support::namespace::SERVERS;
use support::namespace::doc_commands::block;
use support::whole_state::Acls;

/// The labels of the old servers.
const OLD_SERVERS: &str = "app.kubernetes.io/instance=consul";

/// Returns the migration guide's shell block that contains `text`.
fn commands(text: &str) -> String {
    block("bitnami.md", "Migrate from Bitnami's chart", text)
}

#[test]
fn migration_from_bitnami_keeps_all_data() {
    let mut life = Lifecycle::new(json!({}));
    install_old_release(&life);
    life.servers.selector = OLD_SERVERS.to_owned();
    life.servers.wait_for_voters(3);
    life.state = life.servers.store_whole_state(Acls::Off);

    eprintln!("step: new servers join");
    let writes = life.servers.under_write_load(|| {
        life.servers.sh(&commands("gossip-key"));
        let with_key = "helm install --set extraConfig.encrypt_verify_outgoing=true";
        life.servers
            .sh(&commands("helm install").replace("helm install", with_key));
    });
    writes.assert_none_lost();

    life.servers.selector = SERVERS.to_owned();
    life.step("the old servers leave", Disruption::BriefPause, |life| {
        life.servers.sh(&commands("kubectl scale"));
        life.servers.sh(&commands("helm uninstall"));
    });
    life.step("security, step 2", Disruption::BriefPause, |life| {
        life.servers.sh(&commands("secure/step-2"));
    });
    life.servers.components = &["secure"];
    life.state = life.servers.store_whole_state(Acls::On);
    life.step("security, step 3", Disruption::BriefPause, |life| {
        life.servers.sh(&commands("--reset-values"));
    });
}

fn install_old_release(life: &Lifecycle) {
    let chart = life.servers.directory.path().join("old");
    fs::create_dir_all(chart.join("templates")).unwrap();
    let about = json!({"apiVersion": "v2", "name": "consul", "version": "11.4.27"});
    fs::write(chart.join("Chart.yaml"), about.to_string()).unwrap();
    let image = variable("CONSUL_IMAGE");
    let manifest = include_str!("bitnami.yaml").replace("CONSUL_IMAGE", &image);
    fs::write(chart.join("templates/all.yaml"), manifest).unwrap();
    life.servers.sh("helm install consul ./old --wait");
}
