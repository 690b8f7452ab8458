use super::Release;
use crate::backups::latest;
use reqwest::Method;
use serde_json::json;
use support::namespace::doc_commands::block;

/// February 29 keeps scheduled backups out of the test.
const BACKUPS: &str = "backup.enabled=true,backup.schedule=0 0 29 2 *";
const FIRST_BACKUP: &str = "job -l app.kubernetes.io/component=backup";

#[test]
fn backups_are_taken_listed_and_restored_once() {
    let release = Release::install(BACKUPS);
    let servers = &release.servers;
    servers.kubectl(&format!(
        "wait {FIRST_BACKUP} --for=condition=Complete --timeout=5m"
    ));
    let put = |key: &str| servers.request_any(Method::PUT, &format!("/v1/kv/{key}"), "x");
    let keys = || servers.request_any(Method::GET, "/v1/kv/app/?keys&consistent", "");

    put("app/$(HOME)/a");
    let first = latest(servers);
    release.without_loss(|| {
        release.run_interrupted("backup now", || false);
        release.run_interrupted("backup list", || false);
    });
    let backup = latest(servers);
    assert_ne!(backup, first);
    let rehearsal = release.run("backup now --image=Not-An-Image");
    assert_eq!(rehearsal, "78 JobFailed");
    assert!(
        servers
            .try_kubectl(&["get", "job", "consul-backup-rehearsal"])
            .is_err()
    );

    servers.request_any(Method::DELETE, "/v1/kv/app/?recurse", "");
    put("app/b");
    assert_eq!(
        release.run("backup restore --yes"),
        "64 InvalidConfiguration"
    );
    assert_eq!(
        release.run("backup restore missing.snap --yes"),
        "78 JobFailed"
    );
    assert_eq!(release.run("backup restore --keys=app/$(HOME)"), "1");
    assert_eq!(keys(), json!(["app/b"]));
    let printed = release
        .output
        .borrow()
        .lines()
        .rfind(|it| it.contains(" --yes"))
        .unwrap()
        .to_owned();
    servers.sh(&printed);
    assert_eq!(keys(), json!(["app/$(HOME)/a", "app/b"]));

    restore_once(&release, &backup);
    assert_eq!(keys(), json!(["app/$(HOME)/a"]));
    servers.sh(&format!(
        "convene backup restore {} --yes",
        saved_files(&release).pop().unwrap()
    ));
    assert_eq!(keys(), json!(["app/$(HOME)/a", "app/b"]));

    // The command follows a restore that kubectl has started, and starts none of its own.
    let script = block("backups.md", "Restore a backup", "create job");
    let (create, wait) = script.rsplit_once("&&").unwrap();
    let saved = saved_files(&release).len();
    servers.run_script(create, &[("BACKUP", &backup)]).unwrap();
    assert_eq!(
        release.run(&format!("backup restore {first} --yes")),
        "75 RestoreInProgress"
    );
    servers.sh(wait);
    assert_eq!(
        (keys(), saved_files(&release).len()),
        (json!(["app/$(HOME)/a"]), saved + 1)
    );

    servers.kubectl("scale statefulset consul-server --replicas=0");
    servers.wait_for_cluster(0);
    assert_eq!(latest(servers), backup);
    servers
        .run_commands("runbook.md", "All volumes are lost")
        .unwrap();
    assert_eq!(release.run("backup now"), "78 JobFailed");
    assert_eq!(latest(servers), backup);
    assert_eq!(release.run(&format!("backup restore {backup} --yes")), "0");
    servers.assert_whole_state(&release.state);
}

/// Interrupts a restore in every phase, and then one until after its Job has ended.
fn restore_once(release: &Release, backup: &str) {
    let restore = format!("backup restore {backup} --yes");
    let (job, saved) = ("job consul-restore-now", saved_files(release).len());
    let earlier = release.uids(job);
    release.run_interrupted(&restore, || {
        let job = release
            .servers
            .get("jobs --field-selector=metadata.name=consul-restore-now");
        job.iter().any(|job| {
            let metadata = &job["metadata"];
            metadata["uid"] != earlier[0]
                && metadata["annotations"]["convene.dev/unreported"].is_null()
        })
    });
    assert_eq!(saved_files(release).len(), saved + 1);

    let undo = format!(
        "backup restore {} --yes",
        saved_files(release).pop().unwrap()
    );
    assert_eq!(release.run(&undo), "0");
    assert_eq!(
        release.run(&format!("{restore} --timeout=0s")),
        "75 OperationUnfinished"
    );
    let started = release.uids(job);
    release
        .servers
        .kubectl(&format!("wait {job} --for=condition=Complete --timeout=5m"));
    assert_eq!(release.run(&restore), "0");
    assert_eq!(release.uids(job), started);
}

/// Returns the files in which restores have saved the data that they replaced, oldest first.
fn saved_files(release: &Release) -> Vec<String> {
    let list = release.servers.sh("convene backup list");
    let names = list
        .split_whitespace()
        .filter(|it| it.starts_with("before-restore/"));
    names.map(str::to_owned).collect()
}
