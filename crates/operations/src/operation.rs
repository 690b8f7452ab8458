//! What `backup`, `replace-disk` and `rotate` share: the servers, the timeout and the waits.

use crate::output::print_prose;
use convene_cluster::collect::Collector;
use convene_cluster::invocation::convene_command;
use convene_cluster::model::View;
use convene_cluster::signals::until_signal;
use convene_cluster::status;
use convene_kubernetes::{self as kubernetes, Kube};
use convene_report::terminal::print;
use convene_report::{Code, Failure, Reason};
use k8s_openapi::jiff::SignedDuration;
use std::fmt::Display;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The delay between two observations during a wait.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// How often to repeat the line of a wait whose cause has not changed.
const REMINDER_INTERVAL: Duration = Duration::from_secs(10);
/// How long the same command counts as a repetition of an earlier run. Later, it is probably about
/// another incident.
pub(crate) const REPEAT_PERIOD: SignedDuration = SignedDuration::from_hours(1);
/// The name of the StatefulSet in convene's chart and kustomizations.
const OWN_STATEFUL_SET: &str = "consul-server";

/// Whether the operator has passed `--yes`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consent {
    Given,
    /// The command only prints its plan.
    Missing,
}

/// One run of a command.
pub struct Operation {
    pub(crate) collector: Collector,
    pub(crate) kube: Kube,
    /// The StatefulSet as it was when the command started, without its Pods.
    pub(crate) servers: View,
    started: Instant,
    timeout: Duration,
    /// The last progress line, and when it was printed.
    last_wait: Option<(String, Instant)>,
}

impl Operation {
    /// Reads the StatefulSet, and prints the context and the namespace.
    pub async fn begin(collector: Collector, timeout: Duration) -> Result<Self, Failure> {
        let servers = collector.collect_stateful_set().await?;
        print(status::header(&servers));
        Ok(Self {
            kube: collector.kube().clone(),
            collector: collector.without_key_counts(),
            servers,
            started: Instant::now(),
            timeout,
            last_wait: None,
        })
    }

    /// Reports what the command is waiting for, and sleeps until the next observation. Fails once
    /// the command has timed out.
    pub(crate) async fn wait_for(&mut self, what: impl Display) -> Result<(), Failure> {
        let (what, seconds) = (what.to_string(), self.started.elapsed().as_secs());
        if self.started.elapsed() >= self.timeout {
            let message = format!(
                "timed out after {seconds} s while waiting for {what}. Run the same command again \
                 to continue"
            );
            return Err(Failure::new(Reason::OperationUnfinished, message));
        }
        let is_known = (self.last_wait.as_ref())
            .is_some_and(|(last, at)| *last == what && at.elapsed() < REMINDER_INTERVAL);
        if !is_known {
            print_prose(format!("{seconds:>4} s  waiting for {what}"));
            self.last_wait = Some((what, Instant::now()));
        }
        sleep(POLL_INTERVAL).await;
        Ok(())
    }

    /// Waits after a failed request, unless repeating it cannot help.
    pub(crate) async fn wait_after(&mut self, error: kubernetes::Error) -> Result<(), Failure> {
        if error.is_forbidden() || error.is_unauthorized() {
            return Err(error.into());
        }
        self.wait_for(format!("the Kubernetes API: {error}")).await
    }

    /// Returns a command of convene's CLI for the same servers. `words` must already be quoted.
    pub(crate) fn command(&self, words: &str) -> String {
        convene_command(&self.servers, words)
    }

    /// Formats a `kubectl` command for the servers' cluster and namespace.
    pub(crate) fn kubectl(&self, words: &[&str]) -> String {
        self.servers.kubectl.command_line(words)
    }

    /// Whether the servers can be those of convene's chart, to which its Jobs and Secrets belong.
    pub(crate) fn may_be_own_chart(&self) -> bool {
        self.servers.name == OWN_STATEFUL_SET && !self.servers.objects.is_hashicorps_chart()
    }
}

/// Runs a command until it returns or the operator presses Ctrl-C.
pub async fn until_interrupted(
    command: impl Future<Output = Result<Code, Failure>>,
) -> Result<Code, Failure> {
    let message = "interrupted. A Job or a restart that has started keeps running. Run the same \
                   command again to continue";
    until_signal(Reason::OperationUnfinished, message, command).await
}
