//! Rolls running servers from the released convene to today's and back, as `docs/upgrade.md`
//! describes. Each rollout runs both versions side by side. `tests/e2e/images --released` provides
//! the released version.

use crate::migration::parallel_manifest;
use std::cell::Cell;
use std::path::PathBuf;
use support::command::{convene, repository, variable};
use support::kustomize::image_values;
use support::namespace::{SERVERS, TestNamespace, items};
use support::whole_state::Acls;

/// A version of convene, with all that a user takes from it.
struct Version {
    /// The environment variable that names its image.
    image: &'static str,
    binary: PathBuf,
    chart: PathBuf,
}

impl Version {
    fn released() -> Self {
        let directory = PathBuf::from(variable("RELEASED_DIRECTORY"));
        Self {
            image: "RELEASED_IMAGE",
            binary: directory.join("convene"),
            chart: directory.join("deploy"),
        }
    }

    fn today() -> Self {
        Self {
            image: "CONVENE_IMAGE",
            binary: convene(),
            chart: repository().join("deploy"),
        }
    }

    /// Asserts that every server is ready with the binary from this version's image.
    #[track_caller]
    fn assert_runs(&self, servers: &TestNamespace) {
        let pods = servers.pods(SERVERS);
        let installed_images: Vec<_> = pods
            .iter()
            .flat_map(|pod| items(&pod["spec"]["initContainers"]))
            .map(|container| container["image"].as_str().unwrap())
            .collect();
        assert_eq!(installed_images, [&variable(self.image); 3]);
    }
}

/// Installs the released version with `deploy`, and then rolls out today's, the released one and
/// today's again under write load.
fn upgrade_and_roll_back(servers: &TestNamespace, acls: Acls, deploy: impl Fn(&Version)) {
    let (released, today) = (Version::released(), Version::today());
    deploy(&released);
    let voters = servers.wait_for_cluster(3);
    released.assert_runs(servers);
    let state = servers.store_whole_state(acls);

    let mut rollouts = Vec::new();
    for version in [&today, &released, &today] {
        eprintln!("a rollout of {}", version.image);
        let (writes, new_voters) = servers.disturb(3, || deploy(version));
        version.assert_runs(servers);
        assert_eq!(new_voters, voters);
        // The length of write pauses is not checked. Before Consul 1.21, a rollout can include an
        // election.
        assert_eq!(writes.fewest_voters(), 3);
        servers.assert_whole_state(&state);
        rollouts.push(writes);
        for writes in &mut rollouts {
            writes.record_lost_keys(&servers.agents());
            writes.assert_none_lost();
        }
    }
}

#[test]
fn chart_upgrades_from_the_released_version_and_back() {
    // The clients' host ports would collide with other tests, so their Pods are not scheduled.
    const SYNC: &str =
        "client.enabled=true,client.nodeSelector.no=node,sync.enabled=true,sync.namespaces={shop}";
    let servers = TestNamespace::new(&["secure"]);
    servers.allow_root();
    let is_installed = Cell::new(false);
    upgrade_and_roll_back(&servers, Acls::On, |version| {
        let is_today = version.chart == Version::today().chart;
        if is_installed.replace(true) && !is_today {
            let revision = [("REVISION", "1")];
            servers.run_block("upgrade.md", "Upgrade convene", "helm rollback", &revision);
        } else {
            servers.sh(&format!(
                "helm upgrade --install consul '{}' --set-string={} --set='{SYNC}'",
                version.chart.display(),
                image_values(version.image),
            ));
        }
        servers.run_block("upgrade.md", "Upgrade Consul", "daemonset", &[]);
        servers.wait_for_rollout("deployment/consul-secure");
    });
    servers.sh("helm uninstall consul");
}

/// Each version's `inject` gets the other's output.
#[test]
fn injected_statefulset_upgrades_from_the_released_version_and_back() {
    let servers = TestNamespace::new(&[]);
    servers.allow_root();
    servers.write_file("consul.yaml", &parallel_manifest());
    upgrade_and_roll_back(&servers, Acls::Off, |version| {
        servers.sh(&format!(
            "CONVENE_IMAGE={} '{}' inject consul.yaml >consul.new
            mv consul.new consul.yaml
            kubectl apply -f consul.yaml",
            variable(version.image),
            version.binary.display()
        ));
    });
}
