//! Tests that the documented commands and the examples expose no token, key or data.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use support::command::{repository, write_script};
use support::deadline::BoundedOutput;
use support::markdown::Markdown;

/// What identifies a block that saves a secret or Consul's data on the user's machine.
const SAVES: [&str; 5] = [
    "new.snap",
    "new.yaml",
    "token.hcl",
    ">keys.json",
    ":/consul/data ",
];
/// Prints data, or for `kubectl cp` creates the destination.
const KUBECTL: &str = r#"#!/bin/sh
for last; do :; done
if [ "$1" = cp ]; then mkdir "$last"; else echo "name: consul-gossip"; fi"#;

fn read(file: &str) -> String {
    fs::read_to_string(repository().join(file)).unwrap()
}

/// Runs a script with the usual umask, and returns the files that it has created, each with whether
/// every user can read it.
fn created_files(script: &str) -> Vec<(PathBuf, bool)> {
    let [tools, work] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    write_script(&tools.path().join("kubectl"), KUBECTL);
    for name in ["consul", "chown"] {
        write_script(&tools.path().join(name), "#!/bin/sh");
    }
    let script = script.replace("/etc/consul.d", ".");
    Command::new("bash")
        .args(["-c", &format!("umask 022\n{script}")])
        .env("PATH", format!("{}:/usr/bin:/bin", tools.path().display()))
        .env("SERVERS", "server")
        .current_dir(&work)
        .bounded_output()
        .unwrap();
    let files = fs::read_dir(&work).unwrap().map(Result::unwrap);
    files
        .map(|file| {
            (
                file.path(),
                file.metadata().unwrap().permissions().mode() & 0o004 != 0,
            )
        })
        .collect()
}

#[test]
fn saved_secrets_are_private() {
    let mut scripts = vec![format!(
        ". {}/deploy/components/backup/lib.sh; echo >backup.snap",
        repository().display()
    )];
    scripts.push(convene_report::to_private_file("echo", "a.snap"));
    for page in fs::read_dir(repository().join("docs")).unwrap() {
        let page = page.unwrap().path();
        if page.extension().is_some_and(|it| it == "md") {
            let page = Markdown::parse(&fs::read_to_string(page).unwrap());
            let blocks = page.blocks_with_language("sh").map(|it| it.code.clone());
            scripts.extend(blocks.filter(|code| SAVES.iter().any(|it| code.contains(it))));
        }
    }
    assert!(scripts.len() >= 9, "{scripts:?}");
    for script in scripts {
        let files = created_files(&script);
        assert!(!files.is_empty(), "{script}");
        for (file, is_public) in files {
            assert!(!is_public || file.ends_with("ca.pem"), "{file:?}: {script}");
        }
    }
    assert!(read("deploy/examples/consul.service").contains("\nStateDirectoryMode=0750\n"));
}

#[test]
fn token_of_sync_is_not_copied_with_other_secrets() {
    let page = Markdown::parse(&read("docs/security.md"));
    let mut copies = page.blocks_with_language("sh").map(|block| &block.code);
    let for_clients = copies.find(|code| code.contains("secret/consul-client-acl"));
    assert!(!for_clients.unwrap().contains("consul-sync-acl"));
}

#[test]
fn headers_of_the_bases_show_the_secure_component() {
    for base in ["server", "client"] {
        let text = read(&format!("deploy/{base}/kustomization.yaml"));
        assert!(text.contains("components: [deploy/components/secure]"));
        assert!(!text.contains("apply -k deploy/"));
    }
}

#[test]
fn prometheus_example_verifies_the_servers() {
    let example: serde_json::Value =
        serde_saphyr::from_str(&read("deploy/examples/prometheus.yaml")).unwrap();
    let tls = &example["scrape_configs"][0]["tls_config"];
    assert!(tls["ca_file"].is_string() && tls["insecure_skip_verify"].is_null());
}
