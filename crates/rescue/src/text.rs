//! Formats the output of `convene rescue`.

use super::action::{Blocker, Consent, Loss, Milestone, RescueStep};
use super::annotation::OtherRescue;
use super::commands::{CommandBuilder, StepCommand};
use super::gitops::GitOpsController;
use super::history::{RescueHistory, RescueRequest};
use super::rules::data_to_delete;
use convene_cluster::kubectl::quoted;
use convene_cluster::model::{PodState, View, names};
use convene_cluster::status;
use convene_cluster::transfer::RESTORE_HINT;
use convene_doctor::checks::{Check, Finding, Problem, causes, examine};
use convene_doctor::show;
use convene_report::terminal::{columns, fitted, wrapped};
use std::path::Path;

/// Points to the instructions for restoring from saved data.
/// The last line of a rescue that stops after its restore.
pub const RESTORED: &str =
    "\nThe snapshot is restored. To finish, run the command without --restore";
pub const DISCONNECTED: &str = "\nThe connection to Kubernetes failed or timed out, so the result \
    of this step is unknown. Its command may still be running.";
/// The prefix of a shell comment in the plan.
const COMMENT_PREFIX: &str = "   # ";

/// Returns the overview that precedes a plan. If the rescue `may_finish`, it omits the advice to
/// raise the memory limit, which would restart the servers for nothing.
pub fn before_plan(view: &View, may_finish: bool) -> String {
    let mut causes = causes(view);
    causes.retain(|(check, _)| !(may_finish && check.problem == Problem::OutOfMemory));
    // A retained volume is not among the causes, because those can stop a rescue.
    let findings = examine(view).findings.into_iter();
    causes.extend(findings.filter(|(check, _)| check.problem == Problem::VolumeReleased));
    with_causes(&status::summary_with_header(view), &causes, view)
}

/// Repeats the retained volumes below a plan, which is usually longer than a screen.
pub fn released_volumes(view: &View) -> Option<String> {
    let names = Vec::from_iter(view.released_volumes().iter().map(|volume| volume.name));
    (!names.is_empty()).then(|| {
        fitted(&format!(
            "\nWarning: this plan does not use the data on these retained volumes: {}.\nTo keep \
             their writes, follow docs/runbook.md#get-a-retained-volume-back instead.",
            names.join(", ")
        ))
    })
}

/// Returns what an unfinished earlier run means for `--lost` and `--restore`.
pub fn about_earlier_run(
    view: &View,
    request: &RescueRequest,
    history: &RescueHistory,
) -> Vec<String> {
    let Some(record) = &view.rescue_record else {
        return Vec::new();
    };
    let mut warnings = Vec::new();
    let overridden =
        names(view.all_servers().filter(|server| {
            server.is_named_in(&request.lost) && history.may_have_new_data(server)
        }));
    if !overridden.is_empty() {
        warnings.push(format!(
            "\nWarning: --lost does not apply to {overridden} until {:.0}. An earlier run has \
             emptied these servers or seen them empty, so they may have new data. If that data is \
             lost too, replace their disks: docs/runbook.md#a-disk-or-node-is-permanently-lost",
            record.emptied_expiry()
        ));
    }
    if request.restore.is_some() {
        warnings.push(
            "\nWarning: an earlier run did not finish, and may already have restored the snapshot. \
             Restoring it again discards all writes since. If Consul has the snapshot's data, omit \
             --restore."
                .to_owned(),
        );
    }
    warnings.iter().map(|text| wrapped(text, "    ")).collect()
}

pub fn other_rescue(OtherRescue { operator, expiry }: &OtherRescue) -> String {
    fitted(&format!(
        "\n{operator} is already rescuing this cluster. Wait, or contact them.\nTheir lock expires \
         at {expiry:.0}, unless their rescue takes another step."
    ))
}

/// Returns the overview of a rescue that cannot continue.
pub fn after_stop(view: &View) -> String {
    with_causes(&format!("\n{}", status::summary(view)), &causes(view), view)
}

/// Appends the causes that `doctor` would report to the cluster overview.
fn with_causes(overview: &str, causes: &[(&'static Check, Finding)], view: &View) -> String {
    let mut causes: Vec<_> = causes.iter().map(show::finding).collect();
    // A plan that restarts a container assumes that its data survives.
    let warning = view.objects.image_volume_warning();
    causes.extend(warning.map(|text| wrapped(&format!("Warning: {text}."), "    ")));
    format!("{overview}\n\n{}", causes.join("\n"))
        .trim_end()
        .to_owned()
}

pub fn step(number: usize, step: &RescueStep, commands: &[StepCommand]) -> String {
    let mut lines = vec![heading(number, step)];
    lines.extend(commands.iter().map(command));
    lines.join("\n")
}

fn heading(number: usize, step: &RescueStep) -> String {
    let reason = format!("\n{number}. {}.", capitalized(&step.reason));
    let loss = format!("   It can lose: {}.", step.loss.text());
    format!("{}\n{}", wrapped(&reason, "   "), wrapped(&loss, "   "))
}

/// Returns the text below a plan, which explains `--yes` and the losses that it accepts.
pub fn confirmation(steps: &[RescueStep], history: &RescueHistory) -> String {
    let mut text = "\nNothing was changed. To run this plan, add --yes".to_owned();
    let can_lose_data = |step: &RescueStep| !matches!(step.loss, Loss::Nothing | Loss::Acl);
    if steps.iter().any(can_lose_data) {
        text += "\nWith --yes, you accept the losses listed above.";
    }
    let loses_writes = |step: &RescueStep| step.loss.consent() == Some(Consent::LoseWrites);
    if history.allowed.contains(&Consent::LoseWrites) {
        text += "\nBecause of --lost or --lose-writes, later steps may lose more writes without \
                 confirmation.";
    } else if steps.iter().any(loses_writes) {
        text += "\nLater steps may also lose recent writes that a majority of servers has not \
                 persisted.\nIf another disk turns out to be lost, the rescue stops for \
                 confirmation.";
    }
    fitted(&text)
}

/// Lists the remaining steps, followed by their commands as one block to paste into a shell.
pub fn manual_steps(steps: &[RescueStep], commands: &CommandBuilder) -> String {
    let mut lines = vec!["\nThese steps remain:".to_owned()];
    lines.extend((1..).zip(steps).map(|(number, step)| heading(number, step)));
    let all_commands: Vec<_> = steps
        .iter()
        .map_while(|step| commands.of(&step.action))
        .flatten()
        .collect();
    lines.push(fitted(
        "\nThis block stops at the first failure. To run the steps by hand:",
    ));
    lines.push(shell_block(&all_commands));
    lines.join("\n")
}

/// Chains commands with `&&`. The first command that a shell cannot run, and everything after it,
/// is commented out.
pub fn shell_block(commands: &[StepCommand]) -> String {
    let (mut hints, mut chain, mut commented_out) = (Vec::new(), Vec::new(), Vec::new());
    for step_command in commands {
        let text = command(step_command);
        match step_command {
            StepCommand::Hint(_) => hints.push(text),
            _ if text.starts_with(COMMENT_PREFIX) => commented_out.push(text),
            _ if !commented_out.is_empty() => {
                commented_out.extend(
                    text.lines()
                        .map(|line| format!("{COMMENT_PREFIX}{}", line.trim())),
                );
            }
            // Verify each archive: `kubectl exec` can truncate output without reporting an error.
            StepCommand::Save(archives) => {
                chain.push(text);
                let files = archives.iter().map(|archive| quoted_path(&archive.file));
                chain.extend(files.map(|file| format!("   tar tf {file} >/dev/null")));
            }
            _ => chain.push(text),
        }
    }
    let chain = (!chain.is_empty()).then(|| chain.join(" &&\n"));
    let lines: Vec<_> = hints
        .into_iter()
        .chain(chain)
        .chain(commented_out)
        .collect();
    lines.join("\n")
}

fn quoted_path(file: &Path) -> String {
    quoted(&file.to_string_lossy())
}

/// Formats `kubectl` commands for pasting into a shell, and all others as comments.
fn command(command: &StepCommand) -> String {
    let comment = match command {
        StepCommand::Kubectl { arguments, input } => {
            return kubectl(
                arguments,
                input.iter().map(|it| format!("<{}", quoted_path(it))),
            );
        }
        StepCommand::Save(archives) => {
            let directory = archives.first().and_then(|archive| archive.file.parent());
            let lines: Vec<_> = directory
                .map(|directory| format!("   mkdir -p -m 700 {}", quoted_path(directory)))
                .into_iter()
                .chain(archives.iter().map(|archive| {
                    kubectl(
                        &archive.arguments,
                        [format!("</dev/null >{}", quoted_path(&archive.file))],
                    )
                }))
                .collect();
            return lines.join(" &&\n");
        }
        StepCommand::KillAgent(arguments)
        | StepCommand::PauseGitOps(arguments)
        | StepCommand::PrepareHelper(arguments)
        | StepCommand::CleanUp(arguments) => {
            return kubectl(arguments, []);
        }
        StepCommand::Hint(hint) => hint.replace('\n', " "),
        StepCommand::Write {
            file, description, ..
        } => format!("{} {description}", quoted_path(file)),
        StepCommand::Call {
            server,
            method,
            path: api_path,
            body,
        } => format!(
            "{server}: {method} {api_path} {}",
            body.replace(",\"", ", \"")
        ),
        StepCommand::Snapshot {
            server,
            consistency,
            file,
        } => {
            let api_path = consistency.path();
            format!("{server}: GET {api_path}, into {}", quoted_path(file))
        }
        StepCommand::Restore { server, file } => {
            format!("{server}: PUT /v1/snapshot with {}", quoted_path(file))
        }
        StepCommand::CopyKeys { from, to } => {
            format!("{from}: GET /v1/operator/keyring, and POST each key to {to}")
        }
        StepCommand::BootstrapAcls { server } => {
            format!("{server}: PUT /v1/acl/bootstrap, with your token as BootstrapSecret")
        }
        StepCommand::NewToken {
            server,
            reset: reset_arguments,
            file,
        } => format!(
            "{server}: PUT /v1/acl/bootstrap, into {}. If that returns a reset index, retry after \
             this:\n{}",
            quoted_path(file),
            kubectl(reset_arguments, ["INDEX".to_owned()])
        ),
    };
    wrapped(format!("{COMMENT_PREFIX}{comment}").trim_end(), "   #   ")
}

/// Formats a `kubectl` command, wrapping it with shell line continuations. The words in `unquoted`,
/// such as redirections, are appended without shell quoting.
fn kubectl(arguments: &[String], unquoted: impl IntoIterator<Item = String>) -> String {
    let mut text = "   kubectl".to_owned();
    for word in arguments.iter().map(|word| quoted(word)).chain(unquoted) {
        let [line_length, word_length] =
            [text.lines().last(), word.lines().next()].map(|line| line.map_or(0, str::len));
        text += if line_length + word_length + " \\ ".len() > columns() {
            " \\\n     "
        } else {
            " "
        };
        text += &word;
    }
    text
}

pub fn blocker(blocker: &Blocker) -> String {
    let mut lines = vec![wrapped(
        &format!("\n{}.", capitalized(blocker.problem.trim_end_matches('?'))),
        "    ",
    )];
    for line in blocker.advice.lines() {
        let is_command = line.starts_with(' ');
        lines.push(if is_command {
            line.to_owned()
        } else {
            wrapped(line, "    ")
        });
    }
    lines.join("\n")
}

/// Capitalizes the first letter, unless the text starts with a server name.
fn capitalized(text: &str) -> String {
    let starts_with_server_name = text
        .split(' ')
        .next()
        .is_some_and(|word| word.contains('-'));
    match text.split_at_checked(1) {
        Some((first, rest)) if !starts_with_server_name => first.to_uppercase() + rest,
        _ => text.to_owned(),
    }
}

/// Returns the names of the servers that are unscheduled and no longer count as starting. They do
/// not prevent a healthy result, so the output mentions them separately.
pub fn unscheduled_servers(view: &View) -> Option<String> {
    let unscheduled = names(
        view.servers
            .iter()
            .filter(|server| matches!(server.state, PodState::Unscheduled(_)))
            .filter(|server| !view.is_slow_to_start(server)),
    );
    (!unscheduled.is_empty()).then_some(unscheduled)
}

/// Returns the manifest changes that would prevent a recurrence, if any.
pub fn prevention_advice(commands: &CommandBuilder, replicas_before: usize) -> Option<String> {
    let (view, history, replicas) = (commands.view, commands.history, commands.view.servers.len());
    let rollback_advice = match view
        .objects
        .label_or_annotation("meta.helm.sh/release-name")
    {
        Some(release) => format!(
            "roll back your last change in Helm too, including its ConfigMaps: helm rollback \
             {}",
            quoted(release)
        ),
        None => "revert the last StatefulSet change in your manifest too".to_owned(),
    };
    let unscheduled = unscheduled_servers(view).unwrap_or_default();
    let is_parallel = convene_pod::starts_in_parallel(view.objects.stateful_set());
    let advice = [
        (
            replicas != replicas_before,
            format!("set replicas to {replicas} in your manifest"),
        ),
        (history.has_milestone(Milestone::RollBack), rollback_advice),
        (
            history.has_milestone(Milestone::BootstrapExpect),
            format!(
                "set bootstrap_expect to {replicas}: with 1, an empty server bootstraps its own \
                 cluster"
            ),
        ),
        (
            history.has_milestone(Milestone::Keyring),
            "all servers now have all gossip keys: see `consul keyring -use` before you remove one"
                .into(),
        ),
        (
            !view.keeps_data(),
            "mount a PVC at the data directory: otherwise the data is lost with the Pod".into(),
        ),
        (
            history.has_milestone(Milestone::Start) && !is_parallel,
            "set podManagementPolicy to Parallel: a server needs the others to become ready".into(),
        ),
        (
            !unscheduled.is_empty(),
            format!("find a node for {unscheduled}"),
        ),
        (
            !view.outside_replica_range.is_empty(),
            format!(
                "if no data is missing, delete {} before you scale up: their stale data could \
                 elect a second leader",
                data_to_delete(view, &Vec::from_iter(&view.outside_replica_range))
            ),
        ),
    ];
    let lines = advice.iter().filter(|(applies, _)| *applies);
    let lines: String = lines
        .map(|(_, text)| wrapped(&format!("\n  - {text}"), "    "))
        .collect();
    (!lines.is_empty()).then(|| format!("To prevent a recurrence:{lines}"))
}

/// Describes the files and paused automation that a rescue leaves behind, whatever its outcome.
pub fn left_behind(commands: &CommandBuilder) -> Vec<String> {
    let (view, mut lines) = (commands.view, Vec::new());
    if commands.directory.exists() {
        let directory = commands.directory.display();
        lines.push(wrapped(
            &format!(
                "The files from this rescue are in {directory}. Saved data contains secrets, so \
                 protect it like a token. {RESTORE_HINT}"
            ),
            "",
        ));
    }
    if let Some(strategy) = view.paused_strategy() {
        let resume = command(&commands.set_update_strategy(strategy));
        let advice = fitted(
            "Rollouts are paused. The next rescue resumes them, or run this once all servers are \
             voters:",
        );
        lines.push(format!("{advice}\n{resume}"));
    }
    let has_changed_manifest = [
        Milestone::Start,
        Milestone::RollBack,
        Milestone::BootstrapExpect,
    ]
    .into_iter()
    .any(|milestone| commands.history.has_milestone(milestone));
    if has_changed_manifest && let Some(controller) = GitOpsController::of(view) {
        lines.push(format!(
            "Once your manifest is corrected, resume reconciliation:\n {}",
            controller.resume_command(view)
        ));
    }
    lines
}
