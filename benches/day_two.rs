//! `make bench-day-two`: times `convene backup`, `replace-disk` and `rotate` on the secure chart,
//! beside the shell blocks that did the same in the docs of [`SHELL_COMMIT`]. That also shows that
//! those blocks still work. It needs a clone with that commit.
//!
//! `CONVENE_BENCH_RUNS` sets the number of runs per method (default: 1), `CONVENE_BENCH_ROWS` selects
//! jobs by name, and `CONVENE_BENCH_KEYS` lists the numbers of KV entries in ascending order
//! (default: 100,100000).

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "as in tests")]

use std::process::{Command, ExitCode};
use std::time::Instant;
use support::bench::{Spread, env_or, env_subset, finish_report};
use support::command::{repository, run};
use support::kustomize::image_values;
use support::markdown::Markdown;
use support::namespace::{TestNamespace, recycle_volumes};

const SHELL_COMMIT: &str = "8756b1d5";

/// A job, its commands, and the page and the section of its shell. That consists of the section's
/// blocks that contain the given text.
const JOBS: [(&str, &str, [&str; 3]); 9] = [
    (
        "backup",
        "convene backup now",
        ["backups.md", "Back up", "job/backup"],
    ),
    (
        "list",
        "convene backup list",
        ["backups.md", "Restore a backup", "job/preview"],
    ),
    (
        "preview",
        "convene backup restore || [ $? = 1 ]",
        ["backups.md", "Restore a backup", "job/preview"],
    ),
    (
        "restore",
        "convene backup restore $BACKUP --yes",
        ["backups.md", "Restore a backup", "job/restore"],
    ),
    (
        "disk",
        "convene replace-disk $LOST --yes",
        ["runbook.md", "A disk or node is permanently lost", ""],
    ),
    (
        "gossip key",
        "convene rotate gossip-key; convene rotate gossip-key --retire --yes",
        ["security.md", "A new gossip key", ""],
    ),
    (
        "management token",
        "convene rotate management-token; convene rotate management-token --retire --yes",
        ["security.md", "A lost or stolen management token", ""],
    ),
    // The docs had only prose for this one.
    (
        "agent token",
        "convene rotate token probe; convene rotate token probe --retire --yes",
        ["", "", ""],
    ),
    (
        "CA",
        "for phase in trust issue retire; do convene rotate ca $phase --yes; done",
        ["security.md", "A new certificate authority", ""],
    ),
];

/// The steps for an agent's token, with a restart instead of the wait for `consul-secure`.
const AGENT_TOKEN_SHELL: &str = r#"
    old=$(kubectl get secret consul-probe-acl -o jsonpath='{.data.token}' | base64 -d |
      kubectl exec -i deployment/consul-secure -- sh -c \
        'CONSUL_HTTP_TOKEN_FILE=/dev/stdin consul acl token read -self -format=json | jq -r .AccessorID')
    kubectl delete secret consul-probe-acl
    kubectl rollout restart deployment consul-secure && kubectl rollout status deployment consul-secure
    kubectl exec deployment/consul-secure -- consul acl token delete -accessor-id "$old""#;

fn main() -> ExitCode {
    let servers = TestNamespace::new(&["secure"]);
    servers.sh(&format!(
        "helm install consul '{}/deploy' --set-string '{}' --wait --wait-for-jobs --timeout=5m \
         --set 'backup.enabled=true,backup.schedule=0 0 29 2 *'",
        repository().display(),
        image_values("CONVENE_IMAGE")
    ));
    let rows = env_subset("CONVENE_BENCH_ROWS", &JOBS.map(|(name, ..)| name));
    println!("| KV entries | job | command (s) | shell (s) |\n|--:|---|--:|--:|");
    for keys in env_or("CONVENE_BENCH_KEYS", "100,100000".to_owned()).split(',') {
        let keys: usize = keys.trim().parse().unwrap();
        servers.store_many_keys(keys);
        servers.sh("convene backup now");
        for (name, command, source) in JOBS.into_iter().filter(|(name, ..)| rows.contains(name)) {
            let scripts = [command.to_owned(), shell(source)];
            let rounds: Vec<_> = (0..env_or("CONVENE_BENCH_RUNS", 1))
                .map(|_| scripts.each_ref().map(|script| measure(&servers, script)))
                .collect();
            let [command, shell] =
                [0, 1].map(|column| Spread::of(rounds.iter().map(|it| it[column])).unwrap());
            println!("| {keys} | {name} | {command} | {shell} |");
        }
        assert_eq!(servers.agents()[0].keys("many/").len(), keys);
    }
    servers.remove();
    finish_report(&[])
}

fn shell([page, section, text]: [&str; 3]) -> String {
    if page.is_empty() {
        return AGENT_TOKEN_SHELL.to_owned();
    }
    let object = format!("{SHELL_COMMIT}:docs/{page}");
    let page = run(Command::new("git")
        .args(["show", &object])
        .current_dir(repository()));
    let page = Markdown::parse(&page.unwrap());
    let blocks = page.blocks_with_language("sh run");
    // Without `|| exit`, bash would ignore a failure within a list.
    let script: String = blocks
        .filter(|block| block.section == section && block.code.contains(text))
        .map(|block| format!("{{\n{}}} || exit\n", block.code))
        .collect();
    assert_ne!(script, "", "{section}");
    script
}

/// Returns the seconds that a script takes on a settled cluster.
fn measure(servers: &TestNamespace, script: &str) -> f64 {
    servers.wait_for_cluster(3);
    servers.wait_for_rollout("deployment/consul-secure");
    recycle_volumes();
    let backup = servers.sh("convene backup list | grep -o '^[0-9]*_[^ ]*' | tail -n 1");
    let follower = servers.pod((servers.leader() + 1) % 3);
    let begun = Instant::now();
    let variables = [("BACKUP", backup.trim()), ("LOST", &follower)];
    servers.run_script(script, &variables).unwrap();
    begun.elapsed().as_secs_f64()
}
