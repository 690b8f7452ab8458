//! Tests volumes that were moved to new PVCs or copied to another namespace.

use super::{recover, scale, secure_cluster};
use serde_json::json;
use support::namespace::TestNamespace;

#[test]
fn moved_volumes_recover_and_a_copy_seeds_a_new_cluster() {
    let (servers, before, state) = secure_cluster(&["secure"]);
    let archive = |number: usize| servers.directory.path().join(format!("{number}.tar.gz"));
    let unpack = |number| format!("tar xz -C /data <{}", archive(number).display());
    let nodes = [0, 1, 2].map(|number| servers.node_of(number));
    let move_volumes = |numbers: &[usize]| {
        // A server detects a copied volume from the PVC UIDs that it has recorded.
        servers.wait_for("all servers to record the PVC UIDs", || {
            all_pvc_uids_are_recorded(&servers)
        });
        scale(&servers, 0);
        for &number in numbers {
            // Compress, because `kubectl exec` can truncate large output. Consul's log file is
            // mostly empty.
            let save = format!("tar cz -C /data . >{}", archive(number).display());
            servers.run_on_pvc(number, &nodes[number], &save);
            servers.kubectl(&format!("delete pvc data-consul-server-{number}"));
            servers.create_pvc(number, &nodes[number], &unpack(number));
        }
        scale(&servers, 3);
    };
    move_volumes(&[0, 1, 2]);
    assert_eq!(servers.wait_for_cluster(3), before);
    servers.assert_whole_state(&state);

    move_volumes(&[1, 2]);
    for server in ["consul-server-1", "consul-server-2"] {
        until_logged(&servers, server, "VolumeOutdated");
    }
    // Once one of them has a leader, the other would replicate from that leader.
    servers.kubectl("exec consul-server-1 -- /convene/convene recover --moved --yes");
    assert_eq!(servers.wait_for_cluster(3)[..2], before[..2]);
    servers.assert_whole_state(&state);

    let copy = TestNamespace::new(&["secure"]);
    (0..2).for_each(|number| copy.create_pvc(number, &nodes[number], &unpack(number)));
    copy.create_pvc(2, &nodes[2], "true");
    let zero_replicas = json!([{"op": "replace", "path": "/spec/replicas", "value": 0}]);
    let zero_replicas =
        json!([{"target": {"kind": "StatefulSet"}, "patch": zero_replicas.to_string()}]);
    copy.apply("server", zero_replicas);
    assert_eq!(recover(&copy, &["--adopt", "--yes"]), (0, vec![]));
    copy.run_commands("recovery.md", "Adopt a copied volume")
        .unwrap();
    copy.wait_for_cluster(3);
    copy.assert_whole_state(&state);
    assert_eq!(servers.wait_for_cluster(3)[..2], before[..2]);
}

fn all_pvc_uids_are_recorded(servers: &TestNamespace) -> bool {
    let claims = servers.get("pvc");
    (0..3).all(|number| {
        let file = "/consul/data/convene/state.json";
        let state = servers.kubectl(&format!(
            "exec consul-server-{number} -c consul -- cat {file}"
        ));
        let mut uids = claims
            .iter()
            .filter_map(|claim| claim["metadata"]["uid"].as_str());
        uids.all(|uid| state.contains(uid))
    })
}

fn until_logged(servers: &TestNamespace, server: &str, reason: &str) {
    servers.wait_for(reason, || {
        let log = servers.try_kubectl(&["logs", server]);
        log.is_ok_and(|log| log.contains(reason))
    });
}
