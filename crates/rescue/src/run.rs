//! The main loop: collect a view of the cluster, do what [`next`] returns, repeat. This module only
//! carries out the decisions.

use super::action::{Action, Blocker, Loss, Milestone, RescueStep};
use super::commands::{CommandBuilder, StepCommand};
use super::execute::{execute, require_writable};
use super::history::{ActionError, ActionErrorKind, RescueHistory, RescueRequest};
use super::next::{RescueDecision, begin, explain_unhealthy, next};
use super::rules::plan;
use super::{annotation, text};
use convene_cluster::collect::Collector;
use convene_cluster::model::{RescueRecord, Server, View};
use convene_cluster::signals::InterruptSignals;
use convene_cluster::status;
use convene_cluster::transfer::archive::replay;
use convene_cluster::transfer::check_snapshot;
use convene_report::terminal::{fitted, print, wrapped};
use convene_report::{Code, Failure, Reason};
use k8s_openapi::jiff::Timestamp;
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::pin::pin;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The delay before the cluster's state is collected again.
const COLLECT_INTERVAL: Duration = Duration::from_secs(1);
/// How long to retry a failing Kubernetes API in the middle of a rescue.
const API_TIMEOUT: Duration = Duration::from_secs(60);
/// How often to repeat an unchanged "waiting" message.
const WAIT_MESSAGE_INTERVAL: Duration = Duration::from_secs(20);

/// The state of one `convene rescue` run.
struct Rescue<'a> {
    collector: Collector,
    request: &'a RescueRequest,
    view: View,
    history: RescueHistory,
    /// The local directory for saved data and other files of this run.
    directory: PathBuf,
    started: Instant,
}

/// Inspects the cluster and prints a plan, or executes it if the operator has confirmed.
pub async fn rescue(mut collector: Collector, request: &RescueRequest) -> Result<Code, Failure> {
    if let Some(file) = &request.restore
        && let Err(refusal) = check_snapshot(file).await
    {
        print(fitted(&refusal));
        return Ok(Code::NeedsOperator);
    }
    let (started, mut view) = (Instant::now(), collector.collect_for_rescue().await?);
    collector.read_released_volumes(&mut view).await;
    let history = begin(&view, request);
    let decision = next(&view, request, &history);
    let is_healthy = decision == RescueDecision::Healthy;
    // A confirmed rescue prints the causes again if it stops.
    let may_finish =
        request.is_confirmed || is_healthy || matches!(decision, RescueDecision::Do(_));
    print(text::before_plan(&view, may_finish));
    check_lost_names(&view, &request.lost)?;
    for warning in text::about_earlier_run(&view, request, &history) {
        print(warning);
    }
    let time = view.now.strftime("%Y%m%d-%H%M%S");
    let mut rescue = Rescue {
        directory: format!("consul-rescue-{}-{time}", view.kubectl.namespace).into(),
        history,
        collector,
        request,
        view,
        started,
    };
    // With --yes, continue even on a healthy cluster if an earlier rescue left its annotation, so
    // that this run removes the annotation.
    if is_healthy && !(request.is_confirmed && rescue.view.rescue_record.is_some()) {
        print("Consul works: there is nothing to rescue.");
        if let Some(servers) = text::unscheduled_servers(&rescue.view) {
            print(fitted(&format!(
                "However, these servers still need a node: {servers}."
            )));
        }
        return Ok(Code::Success);
    }
    if !request.is_confirmed {
        return Ok(rescue.show_plan());
    }
    let earlier_record = rescue.view.rescue_record.clone();
    let result = rescue.execute_plan().await;
    if !matches!(result, Ok(Code::Success)) {
        rescue.unlock(earlier_record).await;
    }
    for line in text::left_behind(&rescue.command_builder()) {
        print(line);
    }
    if rescue.history.has_restored() && !matches!(result, Ok(Code::Success)) {
        print(fitted(text::RESTORED));
    }
    result
}

/// Rejects `--lost` names that match no server, so that a typo is not silently accepted.
fn check_lost_names(view: &View, lost: &BTreeSet<String>) -> Result<(), Failure> {
    let mut valid_names: BTreeSet<_> = view.all_servers().flat_map(Server::identifiers).collect();
    for voter in view.all_servers().flat_map(|server| view.voters_of(server)) {
        valid_names.extend(voter.identifiers());
    }
    // Skip the check when resuming: the lost voters may already have been removed.
    if view.rescue_record.is_some() {
        return Ok(());
    }
    match lost.difference(&valid_names).next() {
        Some(name) => Err(Failure::new(
            Reason::InvalidConfiguration,
            format!("--lost: there is no server {name}"),
        )),
        None => Ok(()),
    }
}

impl Rescue<'_> {
    fn command_builder(&self) -> CommandBuilder<'_> {
        CommandBuilder {
            view: &self.view,
            request: self.request,
            history: &self.history,
            directory: &self.directory,
        }
    }

    fn show_plan(&self) -> Code {
        let blocker = match plan(&self.view, self.request, &self.history) {
            Ok(steps) if steps.is_empty() => explain_unhealthy(&self.view, &self.history),
            Ok(steps) => {
                for (number, step) in (1..).zip(&steps) {
                    self.show_step(number, step);
                }
                if let Some(warning) = text::released_volumes(&self.view) {
                    print(warning);
                }
                print(text::confirmation(&steps, &self.history));
                return Code::Negative;
            }
            Err(blocker) => Some(blocker),
        };
        blocker.map_or(Code::Success, |blocker| self.report_blocker(&blocker))
    }

    /// Prints a step with its commands, and returns those commands.
    fn show_step(&self, number: usize, step: &RescueStep) -> Vec<StepCommand> {
        let commands = self.command_builder().of(&step.action).unwrap_or_default();
        print(text::step(number, step, &commands));
        commands
    }

    fn report_blocker(&self, blocker: &Blocker) -> Code {
        print(text::blocker(blocker));
        if !blocker.manual_steps.is_empty() {
            print(text::manual_steps(
                &blocker.manual_steps,
                &self.command_builder(),
            ));
        }
        blocker.code()
    }

    async fn execute_plan(&mut self) -> Result<Code, Failure> {
        let replicas_before = self.view.servers.len();
        let mut signals = InterruptSignals::catch();
        let mut last_wait_message = (String::new(), Instant::now());
        loop {
            match next(&self.view, self.request, &self.history) {
                RescueDecision::Do(step) => {
                    if let Some(blocker) = unwritable_directory_blocker(&step) {
                        return Ok(self.report_blocker(&blocker));
                    }
                    let (kube, milestone) = (self.collector.kube(), step.action.milestone());
                    let emptied = &self.history.emptied;
                    if let Some(other) =
                        annotation::write(kube, &self.view.name, milestone, emptied).await?
                    {
                        print(text::other_rescue(&other));
                        return Ok(Code::TryAgain);
                    }
                    let is_read_only = step.action.is_read_only();
                    self.run_step(step, &mut signals).await;
                    self.store_emptied().await;
                    if self.history.last_error_kind() == Some(ActionErrorKind::Disconnected) {
                        return Ok(self.report_disconnect());
                    }
                    // On a signal, stop here only if the step was read-only. After a change,
                    // collect one more view first, to report what the rescue leaves behind.
                    if is_read_only && signals.was_received() {
                        return Ok(self.report_interrupt());
                    }
                }
                RescueDecision::Wait(blocker) => {
                    if last_wait_message.0 != blocker.problem
                        || last_wait_message.1.elapsed() > WAIT_MESSAGE_INTERVAL
                    {
                        let problem = blocker.problem.replace("\n ", "");
                        self.print_with_elapsed(&format!("waiting: {problem}"));
                        last_wait_message = (blocker.problem.clone(), Instant::now());
                    }
                    self.history.record_wait(&blocker, self.view.now);
                }
                RescueDecision::Healthy => return self.finish(replicas_before).await,
                RescueDecision::Stop(blocker) => {
                    print(text::after_stop(&self.view));
                    return Ok(self.report_blocker(&blocker));
                }
            }
            self.collect_again(&mut signals).await?;
            self.store_emptied().await;
            // After a restore, finish if possible, so that nobody runs the same command again.
            let can_finish = || {
                self.history.has_restored()
                    && next(&self.view, self.request, &self.history) == RescueDecision::Healthy
            };
            if signals.was_received() && !can_finish() {
                return Ok(self.report_interrupt());
            }
        }
    }

    /// Lets other operators resume an unfinished rescue. If this run has changed nothing, restores
    /// the annotation to `earlier_record`. Keeps the lock while a command may still be running.
    async fn unlock(&self, earlier_record: Option<RescueRecord>) {
        let (kube, name) = (self.collector.kube(), &self.view.name);
        let result = if self.history.is_read_only_so_far() {
            annotation::restore(kube, name, earlier_record).await
        } else if self.history.is_last_result_known() {
            annotation::release(kube, name).await
        } else {
            Ok(())
        };
        if let Err(error) = result {
            print(fitted(&format!(
                "Could not release this rescue's lock, so other operators have to wait until it \
                 expires: {error}"
            )));
        }
    }

    /// Stores newly emptied servers in the annotation immediately, because this process can be
    /// killed before its next step. After a failure, the next call retries.
    async fn store_emptied(&self) {
        let emptied = &self.history.emptied;
        if *emptied != self.view.emptied_by_rescue()
            && let Err(error) =
                annotation::update_emptied(self.collector.kube(), &self.view.name, emptied).await
        {
            self.print_with_elapsed(&format!(
                "could not update the rescue's annotation: {error}"
            ));
        }
    }

    fn report_interrupt(&self) -> Code {
        print("\nInterrupted. No change is partially applied.");
        if !self.history.has_restored() {
            print("Run the same command to resume.");
        }
        Code::TryAgain
    }

    fn report_disconnect(&self) -> Code {
        print(fitted(text::DISCONNECTED));
        if !self.history.has_restored() {
            print("Run the same command to resume.");
        }
        Code::Unavailable
    }

    /// Runs a step's commands, and records the result. After a failure, only cleanup commands run.
    /// A failed cleanup or GitOps pause fails the step only if the connection was lost.
    async fn run_step(&mut self, step: RescueStep, signals: &mut InterruptSignals) {
        let commands = self.show_step(self.history.attempts.len() + 1, &step);
        let mut step_error = commands.is_empty().then(|| {
            ActionError::from(io::Error::other(
                "information required for this step is unavailable",
            ))
        });
        for command in &commands {
            if step_error.is_some() && !matches!(command, StepCommand::CleanUp(_)) {
                continue;
            }
            if let Err(error) = self.run_command(command, signals).await {
                print(wrapped(&format!("   failed: {}", error.message), "     "));
                let is_optional = matches!(
                    command,
                    StepCommand::PauseGitOps(_) | StepCommand::CleanUp(_)
                );
                if !is_optional || error.kind == ActionErrorKind::Disconnected {
                    step_error = Some(error);
                }
            }
        }
        // Not every error shows that the connection was lost: a tunnel to an agent just closes. A
        // restore keeps its kind, which has its own advice.
        if let Some(error) = &mut step_error
            && !matches!(
                error.kind,
                ActionErrorKind::Disconnected
                    | ActionErrorKind::RestoreSent
                    | ActionErrorKind::RestoreNotApplied
            )
            && !(step.action.is_read_only() && signals.was_received())
            && !self.collector.kube().is_reachable().await
        {
            error.kind = ActionErrorKind::Disconnected;
        }
        let step_error = step_error.or_else(|| self.inspect_saved_logs(&commands).err());
        if step.action == Action::Restore && step_error.is_none() {
            self.print_with_elapsed("the snapshot is restored");
        }
        self.history
            .record_attempt(step.action, step_error, Timestamp::now());
    }

    /// Inspects the Raft logs that these commands saved, and records the results.
    fn inspect_saved_logs(&mut self, commands: &[StepCommand]) -> Result<(), ActionError> {
        if let [StepCommand::Save(archives)] = commands {
            for archive in archives {
                let log = (replay(&archive.file)?, Timestamp::now());
                self.history.logs.insert(archive.server.clone(), log);
            }
        }
        Ok(())
    }

    /// Runs a command. Signals abort only read-only commands.
    async fn run_command(
        &mut self,
        command: &StepCommand,
        signals: &mut InterruptSignals,
    ) -> Result<(), ActionError> {
        let mut execution = pin!(execute(command, &mut self.collector));
        while !(command.is_read_only() && signals.was_received()) {
            tokio::select! {
                result = &mut execution => return result,
                () = signals.next() => if !command.is_read_only() {
                    print("   The rescue will stop when this step finishes.");
                },
            }
        }
        Err(io::Error::from(io::ErrorKind::Interrupted).into())
    }

    async fn collect_again(&mut self, signals: &mut InterruptSignals) -> Result<(), Failure> {
        let (retry_start, was_accepting_writes) = (Instant::now(), self.view.accepts_writes());
        // Give Kubernetes time to reflect the last action, unless that action needs no time to take
        // effect, as with a save.
        let is_last_action_settled = self.history.waiting.is_none()
            && self.history.attempts.last().is_some_and(|attempt| {
                attempt.error.is_none() && attempt.action.settle_time().is_zero()
            });
        if !is_last_action_settled {
            sleep(COLLECT_INTERVAL).await;
        }
        self.view = loop {
            match self.collector.collect_for_rescue().await {
                Ok(view) => break view,
                Err(failure) if retry_start.elapsed() > API_TIMEOUT || signals.was_received() => {
                    return Err(failure);
                }
                Err(failure) => self.print_with_elapsed(&format!("waiting: {failure}")),
            }
            sleep(COLLECT_INTERVAL * 3).await;
        };
        self.history.observe(&self.view);
        if !was_accepting_writes && self.view.accepts_writes() {
            self.print_with_elapsed("Consul accepts writes");
        }
        Ok(())
    }

    fn print_with_elapsed(&self, text: &str) {
        let seconds = self.started.elapsed().as_secs();
        print(wrapped(&format!("{seconds:>4} s  {text}"), "        "));
    }

    async fn finish(&self, replicas_before: usize) -> Result<Code, Failure> {
        if self.view.rescue_record.is_some() {
            annotation::remove(self.collector.kube(), &self.view).await?;
        }
        let (status, seconds) = (
            status::summary(&self.view),
            self.started.elapsed().as_secs(),
        );
        print(format!(
            "\n{status}\nConsul works again, after {seconds} s."
        ));
        if let Some(advice) = text::prevention_advice(&self.command_builder(), replicas_before) {
            print(advice);
        }
        Ok(Code::Success)
    }
}

/// Returns a blocker if `step` risks a loss by starting stopped servers, and the working directory
/// is not writable. Such a step can precede the first save, and must not run if that save is bound
/// to fail.
fn unwritable_directory_blocker(step: &RescueStep) -> Option<Blocker> {
    if step.action.milestone() != Some(Milestone::Start) || step.loss == Loss::Nothing {
        return None;
    }
    let error = require_writable().err()?;
    Some(Blocker::needs_operator(
        format!("cannot save data in the current directory: {error}"),
        "Run the rescue in another directory.",
    ))
}
