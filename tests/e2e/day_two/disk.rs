use super::Release;
use std::collections::BTreeSet;
use support::agent::ids;

#[test]
fn a_disk_is_replaced_once_and_only_with_a_quorum() {
    let release = Release::install("");
    let servers = &release.servers;
    let (claims, voters) = (release.uids("pvc"), ids(&servers.wait_for_cluster(3)));
    assert_eq!(release.run("replace-disk consul-server-1"), "1");
    assert_eq!(
        release.run("replace-disk consul-server-3 --yes"),
        "64 InvalidConfiguration"
    );
    assert_eq!(release.uids("pvc"), claims);

    let leader = servers.leader();
    let claim = format!(
        "pvc --field-selector=metadata.name=data-{}",
        servers.pod(leader)
    );
    let mut seen = BTreeSet::new();
    release.without_loss(|| {
        release.run_interrupted(
            &format!("replace-disk {} --yes", servers.pod(leader)),
            || {
                seen.extend(release.uids(&claim).iter().map(ToString::to_string));
                seen.len() > 1 && !has_record(&release)
            },
        );
    });
    seen.extend(release.uids(&claim).iter().map(ToString::to_string));
    assert_eq!((seen.len(), has_record(&release)), (2, false));
    assert_ne!(ids(&servers.wait_for_cluster(3))[leader], voters[leader]);

    // A server that is down may get a new disk, but no other.
    let claims = release.uids("pvc");
    release.without_loss(|| {
        release.without_server("consul-server-0", || {
            assert_eq!(
                release.run("replace-disk consul-server-1 --yes"),
                "78 DiskReplacementRefused"
            );
            assert_eq!(release.uids("pvc"), claims);
            let replace = "replace-disk pod/consul-server-0 --yes --timeout=1s";
            assert_eq!(release.run(replace), "75 OperationUnfinished");
        });
        assert_eq!(release.run("replace-disk consul-server-0 --yes"), "0");
    });
    assert_ne!(release.uids("pvc")[0], claims[0]);

    // Two PVCs are deleted by mistake.
    let claims = release.uids("pvc");
    servers.kubectl("delete pvc data-consul-server-1 data-consul-server-2 --wait=false");
    release.without_loss(|| {
        for number in [1, 2] {
            assert_eq!(
                release.run(&format!("replace-disk consul-server-{number} --yes")),
                "0"
            );
        }
    });
    let is_kept = Vec::from_iter(release.uids("pvc").iter().map(|uid| claims.contains(uid)));
    assert_eq!(is_kept, [true, false, false]);
}

fn has_record(release: &Release) -> bool {
    let annotations =
        &release.servers.get("statefulset consul-server")[0]["metadata"]["annotations"];
    annotations.to_string().contains("convene.dev/replace-disk")
}
