//! One installation of the chart goes through what people do in a year, by the manual's own
//! commands. After each step, all servers vote, each has the whole state, and `doctor` has no
//! finding.
//!
//! There are three such lives, so that they can run at the same time.

mod bitnami;
mod security;
mod upkeep;

use serde_json::{Value, json};
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};
use support::kustomize;
use support::namespace::Servers;
use support::whole_state::WholeState;

/// The longest pause of writes in a planned step. A longer one means that the quorum was lost. The
/// tests of `restarts` have a tighter limit, and run on a calmer machine.
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// A light load, since the lives run beside other tests.
const WRITE_EVERY: Duration = Duration::from_millis(250);

struct Life {
    servers: Servers,
    /// The content of `my-values.yaml`.
    values: Value,
    state: WholeState,
}

/// What a client may notice of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Writes {
    /// No write is lost, and writes hardly pause.
    Continue,
    /// No write is lost.
    Pause,
    /// The step gives up writes, so the client does not run.
    Stop,
}

impl Life {
    /// Creates a namespace. The test's directory has the chart `deploy`, with the images of the
    /// test cluster as its defaults.
    fn new(values: Value) -> Self {
        let mut servers = Servers::new(&[]);
        servers.write_every = WRITE_EVERY;
        servers.sh(concat!("cp -R '", env!("CARGO_MANIFEST_DIR"), "/deploy' ."));
        let file = servers.directory.path().join("deploy/values.yaml");
        let mut defaults: Value =
            serde_saphyr::from_str(&fs::read_to_string(&file).unwrap()).unwrap();
        for (value, variable) in [("conveneImage", "CONVENE_IMAGE"), ("image", "CONSUL_IMAGE")] {
            let (repository, tag) = kustomize::image(variable);
            defaults[value]["repository"] = json!(repository);
            defaults[value]["tag"] = json!(tag);
        }
        fs::write(file, defaults.to_string()).unwrap();
        Self {
            servers,
            values,
            state: WholeState::default(),
        }
    }

    /// Takes one step, and checks the cluster afterwards. A failure names the step.
    fn step(&mut self, name: &str, writes: Writes, take: impl FnOnce(&Self)) {
        eprintln!("step: {name}");
        let begun = Instant::now();
        let checked = catch_unwind(AssertUnwindSafe(|| {
            self.take(writes, take);
            self.servers.assert_whole(&self.state);
            let token = self.servers.secret("consul-management-acl", "token");
            self.servers.assert_no_findings(&token.unwrap_or_default());
        }));
        assert!(checked.is_ok(), "this step has failed: {name}");
        eprintln!("{:.0?} for the step: {name}", begun.elapsed());
    }

    fn take(&self, writes: Writes, take: impl FnOnce(&Self)) {
        let count = self.values["replicaCount"].as_u64().unwrap_or(3);
        let step = || {
            take(self);
            self.servers.formed(count.try_into().unwrap());
        };
        if writes == Writes::Stop {
            return step();
        }
        let noticed = self.servers.under_writes(step);
        noticed.assert_kept();
        assert!(writes == Writes::Pause || noticed.pause() < MAX_PAUSE);
    }

    fn write_values(&self) {
        self.servers
            .write("my-values.yaml", &self.values.to_string());
    }

    /// Installs the chart as `install.md` says, but into the test's namespace.
    fn install(&self) {
        self.write_values();
        self.servers
            .sh("helm install consul deploy -f my-values.yaml --wait");
    }

    fn apply_values(&self) {
        self.write_values();
        self.run("operate.md", "Settings, memory, restart", &[]);
    }

    /// Runs all commands below a heading of the manual.
    #[track_caller]
    fn run(&self, page: &str, heading: &str, variables: &[(&str, &str)]) {
        if let Err(error) = self.servers.run_commands_with(page, heading, variables) {
            panic!("{page}, {heading}: {error}");
        }
    }

    /// Returns the status code with which Consul answers a token: 200 if it knows the token.
    fn status_of(&self, token: &str) -> u16 {
        let ip = self.servers.addresses()[0];
        self.servers.status(ip, "/v1/acl/token/self", token)
    }
}
