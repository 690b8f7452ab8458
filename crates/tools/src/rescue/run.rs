//! The main loop: collect a view, do what [`next`] returns, repeat. The decisions are made
//! elsewhere.

use super::action::{Loss, Noted, Obstacle, Step};
use super::archive::{Content, content, replay};
use super::commands::{Command, Commands};
use super::execute::{execute, require_writable};
use super::history::{Failed, History, Request};
use super::next::{Next, begin, next, not_healthy};
use super::progress::{Progress, TICK};
use super::rules::plan;
use super::signals::Signals;
use super::{annotation, text};
use crate::cluster::{ClusterView, Server};
use crate::collect::Collector;
use crate::show::{self, wrapped};
use convene_report::{Code, Failure, Reason};
use k8s_openapi::jiff::Timestamp;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The delay between two views.
const COLLECT_INTERVAL: Duration = Duration::from_secs(1);
/// How long to retry a failing Kubernetes API in the middle of a rescue.
const API_TIMEOUT: Duration = Duration::from_secs(60);
/// How often to repeat an unchanged "waiting" message.
const REPEAT: Duration = Duration::from_secs(20);

struct Rescue<'a> {
    collector: Collector,
    request: &'a Request,
    view: ClusterView,
    history: History,
    directory: PathBuf,
    began: Instant,
    tell: &'a dyn Fn(&str),
}

/// Inspects the cluster and prints a plan, or executes it if the operator has confirmed.
pub async fn rescue(
    mut collector: Collector,
    request: &Request,
    tell: &dyn Fn(&str),
) -> Result<Code, Failure> {
    if let Some(refusal) = request.restore.as_deref().and_then(why_no_snapshot) {
        tell(&wrapped(&refusal, "    "));
        return Ok(Code::NeedsPerson);
    }
    let (began, view) = (Instant::now(), collector.collect().await?);
    tell(&text::with_causes(show::placed_picture(&view), &view));
    check_names(&view, &request.lost)?;
    let time = view.now.strftime("%Y%m%d-%H%M%S");
    let mut rescue = Rescue {
        directory: format!("consul-rescue-{}-{time}", view.kubectl.namespace).into(),
        history: begin(&view, request),
        collector,
        request,
        view,
        began,
        tell,
    };
    let is_healthy = next(&rescue.view, request, &rescue.history) == Next::Healthy;
    if is_healthy && !(request.is_confirmed && rescue.view.rescue.is_some()) {
        tell("Consul works: there is nothing to rescue.");
        if let Some(waiting) = text::without_node(&rescue.view) {
            tell(&format!(
                "However, these servers still need a node: {waiting}."
            ));
        }
        return Ok(Code::Done);
    }
    if !request.is_confirmed {
        return Ok(rescue.show_plan());
    }
    let earlier = rescue.view.rescue.clone();
    let ended = rescue.carry_out().await;
    // A rescue that changed nothing must not lock out other operators.
    if !matches!(ended, Ok(Code::Done))
        && rescue.history.has_only_read()
        && let Err(error) =
            annotation::put_back(rescue.collector.kube(), &rescue.view.name, earlier).await
    {
        tell(&format!(
            "Could not remove this rescue's annotation: {error}"
        ));
    }
    for line in text::left_behind(&rescue.commands()) {
        tell(&line);
    }
    ended
}

/// Returns the reason why `file` cannot be restored, if any. A corrupt snapshot can crash the
/// leader.
fn why_no_snapshot(file: &Path) -> Option<String> {
    let why = match content(file) {
        Ok(Content::Snapshot) => return None,
        Ok(Content::SavedData) => format!("It contains a server's saved data. {}", text::WAY_BACK),
        Ok(Content::Other) => "Create one with `consul snapshot save`.".to_owned(),
        // Omit the error, because it can quote secrets from the file.
        Err(_) => "It is truncated, or was not written by `consul snapshot save`.".to_owned(),
    };
    let file = file.display();
    Some(format!(
        "{file} is not a Consul snapshot, so nothing was changed. {why}"
    ))
}

/// Rejects `--lost` names that match no server, so that a typo is not silently accepted.
fn check_names(view: &ClusterView, lost: &BTreeSet<String>) -> Result<(), Failure> {
    let mut known: BTreeSet<_> = view.all().flat_map(Server::labels).collect();
    for voter in view.all().flat_map(|server| view.voters_of(server)) {
        known.extend(voter.labels());
    }
    // Skip the check when resuming: the lost voters may already have been removed.
    match lost
        .difference(&known)
        .next()
        .filter(|_| view.rescue.is_none())
    {
        Some(name) => Err(Failure::new(
            Reason::InvalidConfiguration,
            format!("--lost: there is no server {name}"),
        )),
        None => Ok(()),
    }
}

impl Rescue<'_> {
    fn commands(&self) -> Commands<'_> {
        Commands {
            view: &self.view,
            request: self.request,
            history: &self.history,
            directory: &self.directory,
        }
    }

    fn show_plan(&self) -> Code {
        let obstacle = match plan(&self.view, self.request, &self.history) {
            Ok(steps) if steps.is_empty() => not_healthy(&self.view, &self.history),
            Ok(steps) => {
                self.show_steps(&steps);
                (self.tell)(&text::confirmation(&steps, &self.history));
                return Code::No;
            }
            Err(obstacle) => Some(obstacle),
        };
        obstacle.map_or(Code::Done, |obstacle| self.stop_at(&obstacle))
    }

    fn show_steps(&self, steps: &[Step]) {
        for (number, step) in (1..).zip(steps) {
            let commands = self.commands().of(&step.action).unwrap_or_default();
            (self.tell)(&text::step(number, step, &commands));
        }
    }

    fn stop_at(&self, obstacle: &Obstacle) -> Code {
        (self.tell)(&text::obstacle(obstacle));
        if !obstacle.by_hand.is_empty() {
            (self.tell)(&text::by_hand(&obstacle.by_hand, &self.commands()));
        }
        obstacle.code()
    }

    async fn carry_out(&mut self) -> Result<Code, Failure> {
        let replicas = self.view.servers.len();
        let mut signals = Signals::catch();
        let mut said = (String::new(), Instant::now());
        loop {
            match next(&self.view, self.request, &self.history) {
                Next::Do(step) => {
                    if let Some(obstacle) = why_not_saved_later(&step) {
                        return Ok(self.stop_at(&obstacle));
                    }
                    let (kube, noted) = (self.collector.kube(), step.action.noted());
                    if let Some(other) = annotation::write(kube, &self.view.name, noted).await? {
                        (self.tell)(&format!(
                            "\n{other} is already rescuing this cluster. Wait, or contact them."
                        ));
                        return Ok(Code::TryAgain);
                    }
                    let only_reads = step.action.only_reads();
                    self.take(step, &mut signals).await;
                    // After a change, collect one more view, to report what the rescue leaves
                    // behind.
                    if only_reads && signals.has_come() {
                        return Ok(self.stop_by_signal());
                    }
                }
                Next::Wait(obstacle) => {
                    if said.0 != obstacle.what || said.1.elapsed() > REPEAT {
                        let what = obstacle.what.replace("\n ", "");
                        self.tell_time(&format!("waiting: {what}"));
                        said = (obstacle.what.clone(), Instant::now());
                    }
                    self.history.note_wait(&obstacle, self.view.now);
                }
                Next::Healthy => return self.finish(replicas).await,
                Next::Stop(obstacle) => {
                    (self.tell)(&text::with_causes(
                        format!("\n{}", show::picture(&self.view)),
                        &self.view,
                    ));
                    return Ok(self.stop_at(&obstacle));
                }
            }
            self.collect_again(&mut signals).await?;
            if signals.has_come() {
                return Ok(self.stop_by_signal());
            }
        }
    }

    fn stop_by_signal(&self) -> Code {
        (self.tell)(
            "\nInterrupted. No change is partially applied; run the same command to resume.",
        );
        Code::TryAgain
    }

    /// Runs a step's commands until one fails, and records the result.
    async fn take(&mut self, step: Step, signals: &mut Signals) {
        let commands = self.commands().of(&step.action).unwrap_or_default();
        (self.tell)(&text::step(self.history.done.len() + 1, &step, &commands));
        let mut failed = commands.is_empty().then(|| {
            Failed::from(io::Error::other(
                "information required for this step is unavailable",
            ))
        });
        for command in &commands {
            if failed.is_some() && !matches!(command, Command::CleanUp(_)) {
                continue;
            }
            if let Err(error) = self.run(command, signals).await {
                (self.tell)(&wrapped(&format!("   failed: {}", error.message), "     "));
                if !matches!(command, Command::Pause(_) | Command::CleanUp(_)) {
                    failed = Some(error);
                }
            }
        }
        let failed = failed.or_else(|| self.read_logs(&commands).err());
        self.history
            .note_action(step.action, failed, Timestamp::now());
    }

    /// Inspects the Raft logs that these commands saved, and records the results.
    fn read_logs(&mut self, commands: &[Command]) -> Result<(), Failed> {
        if let [Command::Save(archives)] = commands {
            for archive in archives {
                let log = (replay(&archive.file)?, Timestamp::now());
                self.history.logs.insert(archive.server.clone(), log);
            }
        }
        Ok(())
    }

    /// Runs a command and shows its progress. Signals abort only read-only commands.
    async fn run(&mut self, command: &Command, signals: &mut Signals) -> Result<(), Failed> {
        let mut progress = Progress::new(match command {
            Command::Save(archives) => archives,
            _ => &[],
        });
        let mut work = pin!(execute(command, &mut self.collector));
        while !(command.only_reads() && signals.has_come()) {
            tokio::select! {
                ended = &mut work => return ended,
                () = sleep(TICK) => progress.show(self.tell),
                () = signals.next() => if !command.only_reads() {
                    (self.tell)("   The rescue will stop when this step finishes.");
                },
            }
        }
        Err(io::Error::from(io::ErrorKind::Interrupted).into())
    }

    async fn collect_again(&mut self, signals: &mut Signals) -> Result<(), Failure> {
        let (since, wrote) = (Instant::now(), self.view.accepts_writes());
        // Give Kubernetes time to reflect an action. A save has no effect to wait for.
        let has_saved = self.history.waiting.is_none()
            && self
                .history
                .done
                .last()
                .is_some_and(|done| done.failed.is_none() && done.action.takes().is_zero());
        if !has_saved {
            sleep(COLLECT_INTERVAL).await;
        }
        self.view = loop {
            match self.collector.collect().await {
                Ok(view) => break view,
                Err(failure) if since.elapsed() > API_TIMEOUT || signals.has_come() => {
                    return Err(failure);
                }
                Err(failure) => self.tell_time(&format!("waiting: {failure}")),
            }
            sleep(COLLECT_INTERVAL * 3).await;
        };
        self.history.see(&self.view);
        if !wrote && self.view.accepts_writes() {
            self.tell_time("Consul accepts writes");
        }
        Ok(())
    }

    fn tell_time(&self, text: &str) {
        let seconds = self.began.elapsed().as_secs();
        (self.tell)(&wrapped(&format!("{seconds:>4} s  {text}"), "        "));
    }

    async fn finish(&self, replicas_before: usize) -> Result<Code, Failure> {
        if self.view.rescue.is_some() {
            annotation::remove(self.collector.kube(), &self.view).await?;
        }
        let (picture, seconds) = (show::picture(&self.view), self.began.elapsed().as_secs());
        (self.tell)(&format!(
            "\n{picture}\nConsul works again, after {seconds} s."
        ));
        if let Some(advice) = text::advice(&self.commands(), replicas_before) {
            (self.tell)(&advice);
        }
        Ok(Code::Done)
    }
}

/// Checks that the working directory is writable before starting stopped servers. Such a step can
/// precede the first save, and must not run if that save is bound to fail.
fn why_not_saved_later(step: &Step) -> Option<Obstacle> {
    if step.action.noted() != Some(Noted::Start) || step.loss == Loss::Nothing {
        return None;
    }
    let error = require_writable().err()?;
    Some(Obstacle::person(
        format!("cannot save data in the current directory: {error}"),
        "Run the rescue in another directory.",
    ))
}
