//! Runs `convene doctor`, and the fixes that it prints.

use super::TestNamespace;
use crate::command::convene;
use crate::deadline::BoundedOutput;
use serde_json::Value;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

/// The delay between `doctor` runs. It is long because a run takes seconds of CPU time, and a
/// finding can persist for a minute.
const DOCTOR_INTERVAL: Duration = Duration::from_secs(8);

impl TestNamespace {
    /// Asserts that `convene doctor` eventually reports no findings. A single run is not enough,
    /// because `doctor` also reports transient conditions such as an election.
    #[track_caller]
    pub fn assert_no_findings(&self, token: &str) {
        self.wait_for_findings("doctor to report no findings", token, <[Value]>::is_empty);
    }

    /// Like [`Self::assert_no_findings`], for servers that deserve one finding.
    #[track_caller]
    pub fn assert_only_finding(&self, reason: &str, token: &str) {
        self.wait_for_findings(&format!("no finding but {reason}"), token, |findings| {
            findings.iter().map(|it| &it["reason"]).eq([reason])
        });
    }

    /// Waits until `doctor` reports `reason`, and returns all of its findings.
    #[track_caller]
    pub fn wait_for_finding(&self, reason: &str, token: &str) -> Vec<Value> {
        self.wait_for_findings(reason, token, |findings| {
            findings.iter().any(|it| it["reason"] == reason)
        })
    }

    /// Waits until `doctor` reports `reason`, and runs its fix as printed. Then waits until that
    /// finding is gone, and no new one is left.
    #[track_caller]
    pub fn follow_fix(&self, reason: &str, token: &str) {
        self.follow_edited_fix(reason, token, str::to_owned);
    }

    /// Like [`Self::follow_fix`], and also runs the `kubectl` commands that are commented out.
    #[track_caller]
    pub fn follow_destructive_fix(&self, reason: &str, token: &str) {
        self.follow_edited_fix(reason, token, |fix| fix.replace("# kubectl ", "kubectl "));
    }

    #[track_caller]
    fn follow_edited_fix(&self, reason: &str, token: &str, edit: fn(&str) -> String) {
        let before = self.wait_for_finding(reason, token);
        let (fixed, others): (Vec<_>, Vec<_>) =
            before.iter().partition(|it| it["reason"] == reason);
        let fix = edit(fixed[0]["fix"].as_str().unwrap());
        self.run_script(&fix, &[("CONSUL_HTTP_TOKEN", token)])
            .unwrap();
        self.wait_for_findings("the fix to work", token, |findings| {
            let is_old = |it: &Value| others.iter().any(|other| other["reason"] == it["reason"]);
            findings.iter().all(is_old)
        });
    }

    #[track_caller]
    fn wait_for_findings(
        &self,
        what: &str,
        token: &str,
        is_expected: impl Fn(&[Value]) -> bool,
    ) -> Vec<Value> {
        self.until(what, || {
            let output = Command::new(convene())
                .args(["doctor", "--output=json", "--namespace", &self.namespace])
                .env("CONSUL_HTTP_TOKEN", token)
                .bounded_output()
                .unwrap();
            let report: Value = serde_json::from_slice(&output.stdout).ok()?;
            eprintln!("{:#}", report["findings"]);
            let findings = report["findings"].as_array()?;
            assert_eq!(output.status.success(), findings.is_empty());
            if !is_expected(findings) {
                sleep(DOCTOR_INTERVAL);
                return None;
            }
            Some(findings.clone())
        })
    }
}
