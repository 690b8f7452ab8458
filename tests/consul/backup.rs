//! Tests the scripts in `deploy/components/backup` with a real Consul and a real rclone. On
//! Kubernetes, each script is one step of a Job.

use serde_json::json;
use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, SystemTime};
use support::command::{consul_binary, run, write_script};
use support::deadline::BoundedOutput;
use support::server::{LocalServer, new_ip};
use support::wait::until;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/components/backup");

const BACKUP: [&str; 3] = ["save.sh backup.snap", "test.sh", "upload.sh"];

const RESTORE: [&str; 4] = ["save.sh before.snap", "fetch.sh", "test.sh", "restore.sh"];

/// A bucket, and a directory that the steps of a Job share.
struct Job {
    consul: PathBuf,
    /// Runs `rclone serve`. Its data directory is the shared directory.
    bucket: LocalServer,
    /// The prefix of the KV keys to restore. Empty restores everything.
    keys: &'static str,
    /// The backup to restore. Empty selects the newest.
    name: String,
}

impl Job {
    fn new() -> Self {
        let mut job = Self {
            consul: consul_binary(),
            bucket: LocalServer::new("bucket"),
            keys: "",
            name: String::new(),
        };
        symlink(&job.consul, job.file("consul")).unwrap();
        fs::create_dir_all(job.file("bucket/consul")).unwrap();
        let mut serve = Command::new("rclone");
        serve
            .args(["serve", "s3", "--auth-key=consul-key,right-secret"])
            .args(["--config=/dev/null", "--addr", &job.address()])
            .arg(job.file("bucket"));
        job.bucket.spawn(serve);
        job.bucket
            .until("the bucket", || TcpStream::connect(job.address()).ok());
        job.use_key("right-secret");
        job
    }

    fn address(&self) -> String {
        format!("{}:8333", self.bucket.ip)
    }

    /// Writes the rclone config. `backup` is the type of the remote of that name.
    fn configure(&self, key: &str, backup: &str) {
        let address = self.address();
        let text = format!(
            "[bucket]\ntype = s3\nprovider = Rclone\nendpoint = http://{address}\naccess_key_id = consul-key\nsecret_access_key = {key}\n\
             [backup]\nremote = bucket:consul/dc1\ntype = {backup}\n"
        );
        fs::write(self.file("rclone.conf"), text).unwrap();
    }

    /// Accesses the bucket with this secret key.
    fn use_key(&self, key: &str) {
        self.configure(key, "alias");
    }

    /// Encrypts the backups, as in `docs/backups.md`.
    fn use_password(&self, password: &str) {
        let obscured = self.rclone(&["obscure", password]);
        self.configure("right-secret", &format!("crypt\npassword = {obscured}"));
    }

    /// Runs rclone and returns its output.
    fn rclone(&self, args: &[&str]) -> String {
        let config = self.file("rclone.conf");
        run(Command::new("rclone")
            .args(args)
            .env("RCLONE_CONFIG", config))
        .unwrap()
    }

    /// Replaces the `consul` command with a script, in which `$consul` is the real binary.
    fn replace_consul(&self, script: &str) {
        fs::remove_file(self.file("consul")).unwrap();
        let real = self.consul.display();
        self.command("consul", &format!("consul={real}\n{script}"));
    }

    /// Installs a script that shadows the system command `name` on the steps' PATH.
    fn command(&self, name: &str, script: &str) {
        write_script(&self.file(name), &format!("#!/bin/sh\n{script}"));
    }

    fn file(&self, name: &str) -> PathBuf {
        self.bucket.data.join(name)
    }

    /// Starts a server without convene, with one extra flag.
    fn server(&self, name: &str, flag: &str) -> LocalServer {
        let mut server = LocalServer::new(name);
        server.run_plain(&self.consul, &["-server", &format!("-node={name}"), flag]);
        server
    }

    /// Starts a single-server cluster and writes a KV entry.
    fn cluster(&self, key: &str) -> LocalServer {
        let server = self.server("server", "-bootstrap");
        server.put(key, "value");
        server
    }

    /// Runs steps until one fails. Returns whether all of them succeeded.
    fn run(&self, steps: &[&str], server: &LocalServer) -> bool {
        steps.iter().all(|step| self.succeeds(step, server))
    }

    fn succeeds(&self, step: &str, server: &LocalServer) -> bool {
        self.output(step, server).status.success()
    }

    fn output(&self, step: &str, server: &LocalServer) -> Output {
        let mut args = step.split(' ');
        let path = std::env::var("PATH").unwrap();
        let output = Command::new("sh")
            .arg(Path::new(SCRIPTS).join(args.next().unwrap()))
            .args(args)
            .current_dir(&self.bucket.data)
            .env("PATH", format!("{}:{path}", self.bucket.data.display()))
            .env("CONSUL_HTTP_ADDR", format!("http://{}:8500", server.ip))
            .env("RCLONE_CONFIG", self.file("rclone.conf"))
            .env("TEST_ADDRESS", new_ip().to_string())
            .env("KEEP", "2")
            .env("KEYS", self.keys)
            .env("BACKUP", &self.name)
            .stdin(Stdio::null())
            .bounded_output()
            .unwrap();
        println!("{step}: {output:?}");
        output
    }

    /// Returns the names of all backups, oldest first.
    fn backups(&self) -> Vec<String> {
        let files = fs::read_dir(self.file("bucket/consul/dc1")).unwrap();
        let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<_> = names.filter(|name| name.ends_with(".snap")).collect();
        names.sort();
        names
    }
}

#[test]
#[ignore = "needs consul, rclone"]
fn empty_cluster_is_restored_and_never_replaces_a_backup() {
    let job = Job::new();
    let mut old = job.cluster("a");
    let state = old.store_whole_state();
    assert!(job.run(&BACKUP, &old));
    let backups = job.backups();
    assert_eq!(backups.len(), 1);
    fs::rename(job.file("backup.snap"), job.file("old.snap")).unwrap();
    old.kill();

    // The new server has the same name as the old one.
    let new = job.cluster("b");
    assert!(!job.run(&BACKUP, &new));
    assert_eq!(job.backups(), backups);

    // The old data is restored while a Job is taking a snapshot of the new data.
    job.replace_consul(
        r#"$consul "$@" && if [ "$1 $2" = "snapshot save" ]; then $consul snapshot restore old.snap; fi"#,
    );
    assert!(job.succeeds("save.sh backup.snap", &new));
    let id = fs::read_to_string(job.file("cluster")).unwrap();
    assert!(!backups[0].contains(id.trim()), "{id}");
    job.replace_consul(r#"exec $consul "$@""#);

    new.put("b", "value");
    assert!(job.run(&RESTORE, &new));
    assert_eq!(new.get("/v1/kv/?keys&separator=/"), json!(["a", "whole/"]));
    new.assert_has(&state);
    until("the new server in the catalog", || {
        let nodes = new.get("/v1/catalog/service/consul");
        let own = new.get("/v1/agent/self");
        let is_only = nodes[0]["ID"] == own["Config"]["NodeID"].as_str()? && nodes[1].is_null();
        is_only.then_some(())
    });

    // KEEP is 2.
    for key in ["c", "d"] {
        new.put(key, "value");
        assert!(job.run(&BACKUP, &new));
    }
    let kept = job.backups();
    assert!(kept.len() == 2 && !kept.contains(&backups[0]), "{kept:?}");
}

#[test]
#[ignore = "needs consul, rclone"]
fn partial_restore_leaves_other_keys_untouched() {
    let mut job = Job::new();
    let server = job.cluster("app/a");
    server.put("other", "old");
    assert!(job.run(&BACKUP, &server));
    for (key, value) in [("app/a", "wrong"), ("app/b", "new"), ("other", "new")] {
        server.put(key, value);
    }
    job.keys = "missing/";
    assert!(!job.run(&RESTORE, &server));
    job.keys = "app/";
    assert!(job.run(&RESTORE, &server));
    // Base64 for "value", "new" and "new".
    let value = |key: &str| server.get(&format!("/v1/kv/{key}"))[0]["Value"].clone();
    let values = ["app/a", "app/b", "other"].map(value);
    assert_eq!(values, ["dmFsdWU=", "bmV3", "bmV3"]);

    // An unknown name fails and lists the valid ones. The last of them undoes the restore.
    job.name = "typo.snap".to_owned();
    let failure = job.output("fetch.sh", &server);
    let names = String::from_utf8(failure.stderr).unwrap();
    assert!(!failure.status.success() && names.contains(&job.backups()[0]));
    let replaced = names
        .lines()
        .rfind(|name| name.starts_with("before-restore/"));
    job.name = replaced.unwrap().to_owned();
    assert!(job.run(&RESTORE, &server));
    assert_eq!(value("app/a"), "d3Jvbmc=", "wrong, in Base64");
}

#[test]
#[ignore = "needs consul, rclone"]
fn failed_steps_keep_existing_backups() {
    let job = Job::new();
    let server = job.cluster("a");
    assert!(!job.run(&RESTORE, &server), "there is no backup yet");
    assert!(job.run(&BACKUP, &server));
    let backups = job.backups();

    job.use_key("wrong-secret");
    assert!(!job.run(&["upload.sh"], &server));
    assert!(!job.run(&["fetch.sh"], &server));
    job.use_key("right-secret");

    let file = job.file("backup.snap");
    let content = fs::read(&file).unwrap();
    fs::write(&file, &content[..content.len() / 2]).unwrap();
    assert!(!job.run(&["test.sh"], &server));

    let leaderless = job.server("alone", "-bootstrap-expect=3");
    until("the agent's HTTP API", || {
        leaderless.get("/v1/status/peers").is_array().then_some(())
    });
    assert!(!job.run(&["save.sh backup.snap"], &leaderless));
    assert_eq!(job.backups(), backups);
}

/// An agent deletes files while it shuts down. If `rm` races with it, `rm` fails, and so does the
/// backup.
#[test]
#[ignore = "needs consul, rclone"]
fn verification_agent_exits_before_its_files_are_deleted() {
    let job = Job::new();
    let server = job.cluster("a");
    job.replace_consul(r#"[ "$1" != agent ] || echo $$ >agent.pid; exec "$consul" "$@""#);
    job.command(
        "rm",
        r#"! kill -0 "$(cat agent.pid)" 2>/dev/null && PATH=/bin:/usr/bin exec rm "$@""#,
    );
    assert!(job.run(&BACKUP, &server));
}

/// Retrying a restore that has killed the leader would kill the next one too.
#[test]
#[ignore = "needs consul, rclone"]
fn slow_failure_is_retried_for_a_save_but_not_for_a_restore() {
    let job = Job::new();
    let server = job.cluster("key");
    // The first attempt of each snapshot command fails, and advances the clock by a minute.
    fs::write(job.file("now"), "1000").unwrap();
    job.command("date", "cat now");
    job.replace_consul(
        r#"case "$1 $2" in "snapshot save" | "snapshot restore")
             echo >>"$2-attempts"
             if [ "$(wc -l <"$2-attempts")" = 1 ]; then echo $(($(cat now) + 60)) >later; mv later now; exit 1; fi
           esac
           exec "$consul" "$@""#,
    );
    let attempts = |name: &str| fs::read_to_string(job.file(name)).unwrap().len();
    assert!(job.succeeds("save.sh backup.snap", &server));
    assert_eq!(attempts("save-attempts"), 2);
    fs::copy(job.file("backup.snap"), job.file("before.snap")).unwrap();
    fs::write(job.file("fetched"), "backup.snap").unwrap();
    assert!(!job.succeeds("restore.sh", &server));
    assert_eq!(attempts("restore-attempts"), 1);
}

#[test]
#[ignore = "needs consul, rclone"]
fn restore_waits_for_a_leader_and_is_sent_once() {
    let job = Job::new();
    // The first query finds no leader, and a restore fails immediately.
    job.replace_consul(
        r#"case "$1 $2" in
             "operator raft") echo query >>calls; [ "$(wc -l <calls)" -gt 1 ] ;;
             "snapshot restore") echo restore >>calls; exit 1 ;;
           esac"#,
    );
    for name in ["backup.snap", "fetched"] {
        fs::write(job.file(name), "").unwrap();
    }
    assert!(!job.succeeds("restore.sh", &LocalServer::new("unused")));
    let calls = fs::read_to_string(job.file("calls")).unwrap();
    assert_eq!(calls, "query\nquery\nrestore\n");
}

/// Pruning comes first so that lowering KEEP frees space on a full volume.
#[test]
#[ignore = "needs consul, rclone"]
fn old_backups_are_pruned_before_the_upload() {
    let job = Job::new();
    let name = |number: u8| format!("{number:012}_2026-01-0{number}T00-00Z_1-keys_id.snap");
    fs::create_dir(job.file("bucket/consul/dc1")).unwrap();
    for number in 1..=4 {
        fs::write(job.file("bucket/consul/dc1").join(name(number)), "").unwrap();
    }
    fs::write(job.file("name"), name(5)).unwrap();
    // The upload fails because there is no snapshot. KEEP is 2.
    assert!(!job.succeeds("upload.sh", &LocalServer::new("unused")));
    assert_eq!(job.backups(), [name(3), name(4)]);
}

#[test]
#[ignore = "needs consul, rclone"]
fn refused_deletion_fails_the_job_but_not_the_upload() {
    let job = Job::new();
    let name = |number: u8| format!("{number:012}_2026-01-0{number}T00-00Z_1-keys_id.snap");
    fs::create_dir(job.file("bucket/consul/dc1")).unwrap();
    for number in 1..=4 {
        fs::write(job.file("bucket/consul/dc1").join(name(number)), "").unwrap();
    }
    // A retention policy protects all but the oldest backup. KEEP is 2.
    job.command(
        "rclone",
        r#"case "$*" in *deletefile*-01-0[2-9]T*) echo AccessDenied >&2; exit 1;; esac
           PATH=${PATH#*:} exec rclone "$@""#,
    );
    fs::write(job.file("name"), name(5)).unwrap();
    fs::write(job.file("backup.snap"), "data").unwrap();
    assert!(!job.succeeds("upload.sh", &LocalServer::new("unused")));
    assert_eq!(job.backups(), [2, 3, 4, 5].map(name));
}

#[test]
#[ignore = "needs consul, rclone"]
fn only_old_partial_uploads_of_backups_are_pruned() {
    let job = Job::new();
    let volume = job.file("volume");
    fs::create_dir(&volume).unwrap();
    let config = format!("[backup]\ntype = alias\nremote = {}", volume.display());
    fs::write(job.file("rclone.conf"), config).unwrap();
    let name = "000000000001_2026-01-01T00-00Z_1-keys_id.snap";
    let files = [
        (format!("{name}.0a1b2c3d.partial"), 70, false),
        (format!("{name}.4e5f6a7b.partial"), 50, true),
        ("other.snap.0a1b2c3d.partial".to_owned(), 70, true),
    ];
    for (file, minutes, _) in &files {
        let file = fs::File::create(volume.join(file)).unwrap();
        file.set_modified(SystemTime::now() - Duration::from_mins(*minutes))
            .unwrap();
    }
    fs::write(job.file("name"), name).unwrap();
    fs::write(job.file("backup.snap"), "data").unwrap();
    assert!(job.succeeds("upload.sh", &LocalServer::new("unused")));
    for (file, _, is_kept) in files {
        assert_eq!(volume.join(&file).exists(), is_kept, "{file}");
    }
}

/// With a wrong password, 1 in 256 file names decrypts to garbage without an error.
#[test]
#[ignore = "needs consul, rclone"]
fn garbled_file_name_is_not_mistaken_for_an_empty_bucket() {
    let job = Job::new();
    fs::write(
        job.file("name"),
        "000000000001_2026-01-01T00-00Z_1-keys_id.snap",
    )
    .unwrap();
    fs::write(job.file("backup.snap"), "").unwrap();
    let (garbled, other) = ("bucket:consul/dc1/\u{e9}k", "bucket:consul/dc1/README");
    job.rclone(&["touch", garbled]);
    assert!(!job.succeeds("upload.sh", &LocalServer::new("unused")));
    job.rclone(&["moveto", garbled, other]);
    assert!(job.succeeds("upload.sh", &LocalServer::new("unused")));
}

#[test]
#[ignore = "needs consul, rclone"]
fn wrong_password_is_not_mistaken_for_an_empty_bucket() {
    let job = Job::new();
    let server = job.cluster("a");
    job.use_password("right");
    assert!(job.run(&BACKUP, &server));
    job.use_password("wrong");
    assert!(!job.run(&["upload.sh"], &server));

    // With the right password, unrelated files in the same directory are ignored.
    job.use_password("right");
    job.rclone(&["touch", "bucket:consul/dc1/README"]);
    assert!(job.run(&BACKUP, &server));
    assert!(job.run(&RESTORE, &server));
}

#[test]
#[ignore = "needs consul, rclone"]
fn concurrent_backups_do_not_interfere() {
    let job = Job::new();
    let server = job.cluster("a");
    let files = ["backup.snap", "name"];
    // The first Job has saved its snapshot. Then a second Job saves and uploads a newer one.
    assert!(job.run(&BACKUP[..2], &server));
    for file in files {
        fs::rename(job.file(file), job.file(&format!("first-{file}"))).unwrap();
    }
    server.put("b", "value");
    assert!(job.run(&BACKUP, &server));
    let backups = job.backups();
    for file in files {
        fs::rename(job.file(&format!("first-{file}")), job.file(file)).unwrap();
    }
    assert!(job.succeeds("upload.sh", &server));
    assert_eq!(job.backups(), backups);

    // A later snapshot with a lower index comes from a cluster that has lost its data.
    let (_, id) = backups[0].rsplit_once('_').unwrap();
    let name = format!("000000000001_2999-01-01T00-00Z_1-keys_{id}");
    fs::write(job.file("name"), name).unwrap();
    assert!(!job.succeeds("upload.sh", &server));
    assert_eq!(job.backups(), backups);

    // Both Jobs delete the same old backup.
    let delete = format!(". {SCRIPTS}/lib.sh; bucket deletefile backup:old.snap");
    fs::write(job.file("delete.sh"), delete).unwrap();
    assert!(job.succeeds(job.file("delete.sh").to_str().unwrap(), &server));
}
