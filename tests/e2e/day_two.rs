//! Tests `convene backup`, `replace-disk` and `rotate` on the secure chart with clients. Each command
//! is killed in every phase, and run again.

mod backup;
mod disk;
mod rotate;

use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use support::command::{code_and_reasons, convene, repository};
use support::deadline::BoundedOutput;
use support::kustomize::image_values;
use support::namespace::TestNamespace;
use support::whole_state::{Acls, WholeState};
use support::writer::LIGHT_WRITE_INTERVAL;

const CLIENTS: &str = "app.kubernetes.io/component=client";
/// Bounds the runs of an interrupted command, in case each prints something new.
const MAX_RUNS: usize = 60;

struct Release {
    servers: TestNamespace,
    state: WholeState,
    /// Everything that the commands have printed.
    output: RefCell<String>,
}

impl Release {
    fn install(values: &str) -> Self {
        let mut servers = TestNamespace::new(&["secure"]);
        servers.write_interval = LIGHT_WRITE_INTERVAL;
        // The namespace's Pod Security level rejects the clients until they have no host port,
        // which would collide with other tests.
        servers.sh(&format!(
            "helm install consul '{}/deploy' --set-string '{}' --set 'client.enabled=true,{values}'",
            repository().display(),
            image_values("CONVENE_IMAGE")
        ));
        let path = "/spec/template/spec/containers/0/ports/0/hostPort";
        let patch = json!([{"op": "remove", "path": path}]);
        servers.kubectl(&format!(
            "patch daemonset consul-client --type=json -p {patch}"
        ));
        servers.wait_for_cluster(3);
        servers.wait_for_rollout("deployment/consul-secure");
        servers.wait_for_rollout("daemonset/consul-client");
        Self {
            state: servers.store_whole_state(Acls::On),
            servers,
            output: RefCell::default(),
        }
    }

    fn command(&self, words: &str) -> Command {
        let mut command = Command::new(convene());
        command
            .args(words.split(' '))
            .args(["--log-format=json", "--log-level=warn"])
            .env("CONVENE_NAMESPACE", &self.servers.namespace)
            .env("CONVENE_TIMEOUT", "10m");
        command
    }

    /// Runs a command, and returns its exit code and reasons, as in `78 JobFailed`.
    fn run(&self, words: &str) -> String {
        let output = self.command(words).bounded_output().unwrap();
        let text = [&output.stdout[..], &output.stderr].concat();
        self.record(words, str::from_utf8(&text).unwrap());
        code_and_reasons(&output)
    }

    /// Kills the command whenever it prints a line that it has not printed before, and runs it again
    /// until it succeeds. A command that would then begin anew must have `is_done`, which says that
    /// the kill came too late.
    fn run_interrupted(&self, words: &str, mut is_done: impl FnMut() -> bool) {
        let mut seen = BTreeSet::new();
        for _ in 0..MAX_RUNS {
            let mut child = self.command(words).stdout(Stdio::piped()).spawn().unwrap();
            let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
            let has_new_line = lines.any(|line| {
                let line = line.unwrap();
                self.record(words, &line);
                // Times, IDs and ordinals do not make a line new.
                seen.insert(line.replace(|it: char| it.is_ascii_hexdigit() || it == ' ', ""))
            });
            if !has_new_line {
                assert!(child.wait().unwrap().success(), "{words}");
                return;
            }
            child.kill().unwrap();
            child.wait().unwrap();
            if is_done() {
                return;
            }
        }
        panic!("{words} did not finish in {MAX_RUNS} runs");
    }

    fn record(&self, words: &str, text: &str) {
        eprintln!("{words}: {text}");
        *self.output.borrow_mut() += &format!("{text}\n");
    }

    /// Runs `work` under a writer, and asserts that no write and no other data is lost.
    fn without_loss(&self, work: impl FnOnce()) {
        self.servers.disturb(3, work).0.assert_none_lost();
        self.servers.assert_whole_state(&self.state);
    }

    fn uids(&self, what: &str) -> Vec<Value> {
        let objects = self.servers.get(what).into_iter();
        objects.map(|it| it["metadata"]["uid"].clone()).collect()
    }

    /// Deletes a server's Pod, and keeps Kubernetes from replacing it until `work` has returned.
    fn without_server(&self, pod: &str, work: impl FnOnce()) {
        self.servers.kubectl("create quota no-pods --hard=pods=0");
        self.servers
            .kubectl("wait quota/no-pods --for=jsonpath={.status.hard.pods}=0");
        self.servers.kubectl(&format!("delete pod {pod}"));
        work();
        self.servers.kubectl("delete quota no-pods");
        // This ends the controller's backoff.
        self.servers
            .kubectl("annotate statefulset consul-server --overwrite test=retry");
    }
}
