//! Lifecycle tests, which take one Helm release through a year's worth of operations using the
//! commands in the docs. After each step, all servers must be voters and have the complete state,
//! and `doctor` must report no findings.
//!
//! The operations are split into three lifecycles so that they can run concurrently.

mod bitnami;
mod security;
mod upkeep;

use serde_json::{Value, json};
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};
use support::kustomize;
use support::namespace::TestNamespace;
use support::whole_state::WholeState;
use support::writer::LIGHT_WRITE_INTERVAL;

/// The maximum write pause in a planned step. A longer one means that quorum was lost. The
/// `restarts` tests have a tighter limit and run under less load.
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// A Helm release under test, and the data that it must preserve.
struct Lifecycle {
    servers: TestNamespace,
    /// The content of `my-values.yaml`.
    values: Value,
    state: WholeState,
}

/// The disruption to writes that a step is allowed to cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Disruption {
    /// No write is lost, and no pause reaches [`MAX_PAUSE`].
    BriefPause,
    /// No write is lost, but writes may pause for any length of time.
    LongPause,
    /// The step discards writes by design, so no writer runs.
    DataLoss,
}

impl Lifecycle {
    /// Creates a namespace, and copies the chart to `deploy` in the test directory with the test
    /// cluster's images as its defaults.
    fn new(values: Value) -> Self {
        let mut servers = TestNamespace::new(&[]);
        servers.write_interval = LIGHT_WRITE_INTERVAL;
        servers.sh(concat!("cp -R '", env!("CARGO_MANIFEST_DIR"), "/deploy' ."));
        let file = servers.directory.path().join("deploy/values.yaml");
        let mut defaults: Value =
            serde_saphyr::from_str(&fs::read_to_string(&file).unwrap()).unwrap();
        for (value, variable) in [("conveneImage", "CONVENE_IMAGE"), ("image", "CONSUL_IMAGE")] {
            let (repository, tag) = kustomize::image_from_env(variable);
            defaults[value]["repository"] = json!(repository);
            defaults[value]["tag"] = json!(tag);
        }
        if kustomize::closes_idle_connections() {
            defaults["extraConfig"]["limits"]["rpc_handshake_timeout"] = json!("0s");
        }
        fs::write(file, defaults.to_string()).unwrap();
        Self {
            servers,
            values,
            state: WholeState::default(),
        }
    }

    /// Runs a step and then checks the cluster. A failure message includes the step's name.
    fn step(&mut self, name: &str, allowed: Disruption, action: impl FnOnce(&Self)) {
        eprintln!("step: {name}");
        let started = Instant::now();
        let checked = catch_unwind(AssertUnwindSafe(|| {
            self.run_and_check_writes(allowed, action);
            self.servers.assert_whole_state(&self.state);
            let token = self.servers.secret("consul-management-acl", "token");
            self.servers.assert_no_findings(&token.unwrap_or_default());
        }));
        assert!(checked.is_ok(), "step failed: {name}");
        eprintln!("{:.0?} for the step: {name}", started.elapsed());
    }

    fn run_and_check_writes(&self, allowed: Disruption, action: impl FnOnce(&Self)) {
        let count = self.values["replicaCount"].as_u64().unwrap_or(3);
        let step = || {
            action(self);
            self.servers.wait_for_cluster(count.try_into().unwrap());
        };
        if allowed == Disruption::DataLoss {
            return step();
        }
        let writes = self.servers.under_write_load(step);
        writes.assert_none_lost();
        assert!(allowed == Disruption::LongPause || writes.longest_pause() < MAX_PAUSE);
    }

    fn write_values(&self) {
        self.servers
            .write_file("my-values.yaml", &self.values.to_string());
    }

    /// Installs the chart as described in `install.md`, but into the test's namespace.
    fn install(&self) {
        self.write_values();
        self.servers
            .sh("helm install consul deploy -f my-values.yaml --wait");
    }

    fn apply_values(&self) {
        self.write_values();
        self.run("operate.md", "Change settings or restart the servers", &[]);
    }

    /// Runs all commands under a heading of a docs page.
    #[track_caller]
    fn run(&self, page: &str, heading: &str, variables: &[(&str, &str)]) {
        if let Err(error) = self.servers.run_commands_with(page, heading, variables) {
            panic!("{page}, {heading}: {error}");
        }
    }

    /// Returns the HTTP status of a token lookup, which is 200 if the token is valid.
    fn token_status(&self, token: &str) -> u16 {
        let ip = self.servers.addresses()[0];
        self.servers.status(ip, "/v1/acl/token/self", token)
    }
}
