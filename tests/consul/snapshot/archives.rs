//! Compares convene's check of a snapshot file with what Consul restores, and runs the repairs that
//! convene prints.

use super::{SAVE, single_server};
use crate::cli::rescue::{MockCluster, outcome};
use serde_json::Value;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use support::command::{consul_binary, run};
use support::deadline::BoundedOutput;
use support::server::LocalServer;

/// A name that a printed command must quote, and that GNU tar would take for a remote file.
const FILE: &str = "it's 12:00.snap";
const REPAIRED: &str = "it's 12:00.repaired.snap";
/// Precedes each script, which runs beside the snapshot `good` and its extracted files.
const PRELUDE: &str = r#"cd "$(mktemp -d -p .)"; cp ../backup.snap good; tar xzf good
    files='meta.json state.bin SHA256SUMS'
    pack() { tar -czb 1 -f - "$@" $files; }
    edit_meta() { sed -i "$1" meta.json; sha256sum meta.json state.bin >SHA256SUMS; pack; }"#;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Verdict {
    Accepted,
    Repairable,
    Rejected,
}
use Verdict::{Accepted, Rejected, Repairable};

/// Scripts that print an archive.
#[rustfmt::skip]
const CASES: &[(&str, Verdict)] = &[
    ("pack", Accepted),
    ("pack --format=pax", Accepted),
    ("pack --format=v7", Accepted),
    ("files='SHA256SUMS state.bin meta.json'; pack", Accepted),
    ("gunzip <good | head -c -512 | gzip", Accepted),
    ("gunzip <good | head -c -1024 | gzip", Accepted),
    ("gunzip <good >t; head -c 700 t | gzip; tail -c +701 t | gzip", Accepted),
    ("cat good; gzip </dev/null", Accepted),
    (r"sed -i 's/$/\r/' SHA256SUMS; pack", Accepted),
    (r"sed -i 's/^\w*/ \U&/; s/  /\t/; s/$/ more/' SHA256SUMS; pack", Accepted),
    ("pack --hard-dereference SHA256SUMS", Accepted),
    ("split -n 2 state.bin; files='meta.json xaa xab SHA256SUMS'; pack --xform=s/^xa./state.bin/", Accepted),
    (r#"edit_meta 's/"Size"/"SIZE"/; s/"Index"/"Other"/'"#, Accepted),
    ("gunzip <good", Repairable),
    ("gzip <good", Repairable),
    ("tar c good", Repairable),
    ("mkdir ./-d; mv good \"./-d/it's\"; tar cz -- SHA256SUMS -d", Repairable),
    ("tar -czb 200 $files", Repairable),
    ("tar -cb 200 $files", Repairable),
    ("{ gunzip <good; echo; } | gzip", Repairable),
    ("cat good good", Repairable),
    ("touch ._meta.json; pack ._meta.json", Repairable),
    ("rm good; tar -czb 1 .", Repairable),
    ("pack --format=pax --pax-option=comment=x", Repairable),
    ("cat good; echo trailing garbage", Rejected),
    ("head -c -1 good", Rejected),
    ("gunzip <good | head -c -100 | gzip", Rejected),
    ("pack --hard-dereference state.bin", Rejected),
    ("sha256sum -b meta.json state.bin >SHA256SUMS; pack", Rejected),
    ("echo >>SHA256SUMS; pack", Rejected),
    ("sha256sum good >>SHA256SUMS; pack", Rejected),
    ("sha256sum state.bin >SHA256SUMS; pack", Rejected),
    (r#"edit_meta 's/"Size":/&1/'"#, Rejected),
    (r#"edit_meta 's/"Term":/&-/'"#, Rejected),
];

fn consul_restores(server: &LocalServer, cluster: &MockCluster, file: &str) -> bool {
    let mut restore = Command::new(consul_binary());
    restore.args([
        "snapshot",
        "restore",
        &format!("-http-addr={}:8500", server.ip),
    ]);
    run(restore.arg(cluster.path(file))).is_ok()
}

/// Returns the message with which convene rejects a file, which it does before it needs a cluster.
fn refusal(cluster: &MockCluster, file: &str) -> Option<String> {
    let mut preview = cluster.snapshot(&["restore", "--kubeconfig=missing", file]);
    let log: Value = serde_json::from_slice(&preview.bounded_output().unwrap().stderr).unwrap();
    (log["reason"] == "SnapshotInvalid").then(|| log["message"].as_str().unwrap().to_owned())
}

#[test]
#[ignore = "needs consul"]
fn check_agrees_with_consul_and_its_repairs_work() {
    let (server, cluster) = single_server(&[]);
    server.put("key", "x");
    assert_eq!(outcome(&mut cluster.snapshot(&SAVE)), "0");
    for &(script, verdict) in CASES {
        let create = format!("exec >\"$0\"; {PRELUDE}\n{script}");
        run(cluster.program("sh").args(["-ec", &create, FILE])).unwrap();
        let is_restored = consul_restores(&server, &cluster, FILE);
        assert_eq!(is_restored, verdict == Accepted, "Consul: {script}");
        let message = refusal(&cluster, FILE);
        assert_eq!(message.is_none(), is_restored, "{script}: {message:?}");

        let repair = message.as_ref().and_then(|text| text.split('`').nth(1));
        assert_eq!(
            repair.is_some(),
            verdict == Repairable,
            "{script}: {message:?}"
        );
        if let Some(repair) = repair {
            run(cluster.program("sh").args(["-c", repair])).unwrap();
            assert_eq!(refusal(&cluster, REPAIRED), None, "{repair}");
            assert!(consul_restores(&server, &cluster, REPAIRED), "{repair}");
            let file = cluster.path(REPAIRED);
            assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
            std::fs::remove_file(file).unwrap();
        }
    }
    assert!(server.agent().has("key"));
}
