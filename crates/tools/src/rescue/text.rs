//! What a rescue prints.

use super::action::{Consent, Loss, Noted, Obstacle, Step};
use super::commands::{Command, Commands};
use super::history::History;
use super::manager::Manager;
use crate::cluster::{ClusterView, PodState, names};
use crate::kubectl::quoted;
use crate::problems::causes;
use crate::show::{self, COLUMNS, wrapped};
use std::path::Path;

/// Where a person finds out how to use saved data.
pub const WAY_BACK: &str = "To make a snapshot of it, see docs/runbook.md#use-saved-data";
/// What begins a line that a shell does not run.
const COMMENT: &str = "   # ";

/// Returns the picture, and the causes that `doctor` names too.
pub fn with_causes(picture: String, view: &ClusterView) -> String {
    let causes: Vec<_> = causes(view).iter().map(show::finding).collect();
    format!("{picture}\n\n{}", causes.join("\n"))
        .trim_end()
        .to_owned()
}

pub fn step(number: usize, step: &Step, commands: &[Command]) -> String {
    let mut lines = vec![heading(number, step)];
    lines.extend(commands.iter().map(command));
    lines.join("\n")
}

fn heading(number: usize, step: &Step) -> String {
    let reason = format!("\n{number}. {}.", sentence(&step.reason));
    let loss = format!("   It can lose: {}.", step.loss.text());
    format!("{}\n{}", wrapped(&reason, "   "), wrapped(&loss, "   "))
}

/// Asks for `--yes` below a plan, and says which losses the person accepts with it.
pub fn confirmation(steps: &[Step], history: &History) -> String {
    let mut text = "\nNothing was changed. To carry this out, add --yes".to_owned();
    let can_lose = |step: &Step| !matches!(step.loss, Loss::Nothing | Loss::Acl);
    if steps.iter().any(can_lose) {
        text += "\nWith --yes, you accept what the steps above can lose.";
    }
    let loses_writes = |step: &Step| step.loss.consent() == Some(Consent::LoseWrites);
    if history.allowed.contains(&Consent::LoseWrites) {
        text += "\nBecause of --lost or --lose-writes, a later step may lose more writes, and does \
                 not ask.";
    } else if steps.iter().any(loses_writes) {
        text += "\nA later step may also lose the newest writes, if most servers have not stored \
                 them.\nIf one more disk turns out to be lost, the rescue stops and asks you.";
    }
    text
}

/// Returns the steps that remain, and then their commands as one block that a person can paste.
pub fn by_hand(steps: &[Step], commands: &Commands) -> String {
    let mut lines = vec!["\nThese steps remain:".to_owned()];
    lines.extend((1..).zip(steps).map(|(number, step)| heading(number, step)));
    let all: Vec<_> = steps
        .iter()
        .map_while(|step| commands.of(&step.action))
        .flatten()
        .collect();
    lines.push("\nThis block ends at its first failure. To take the steps by hand:".to_owned());
    lines.push(block(&all));
    lines.join("\n")
}

/// Chains commands by `&&`. From the first one that a shell cannot run, all are only comments.
pub fn block(commands: &[Command]) -> String {
    let (mut hints, mut chain, mut rest) = (Vec::new(), Vec::new(), Vec::new());
    for one in commands {
        let text = command(one);
        match one {
            Command::Hint(_) => hints.push(text),
            _ if text.starts_with(COMMENT) => rest.push(text),
            _ if !rest.is_empty() => {
                rest.extend(text.lines().map(|line| format!("{COMMENT}{}", line.trim())));
            }
            // `kubectl exec` can lose the end of an archive without an error.
            Command::Save(archives) => {
                chain.push(text);
                let files = archives.iter().map(|archive| path(&archive.file));
                chain.extend(files.map(|file| format!("   tar tf {file} >/dev/null")));
            }
            _ => chain.push(text),
        }
    }
    let chain = (!chain.is_empty()).then(|| chain.join(" &&\n"));
    let lines: Vec<_> = hints.into_iter().chain(chain).chain(rest).collect();
    lines.join("\n")
}

fn path(file: &Path) -> String {
    quoted(&file.to_string_lossy())
}

/// Writes a command so that `kubectl` can be pasted into a shell. The rest is a comment.
fn command(command: &Command) -> String {
    let comment = match command {
        Command::Kubectl { arguments, input } => {
            return kubectl(arguments, input.iter().map(|it| format!("<{}", path(it))));
        }
        Command::Save(archives) => {
            let directory = archives.first().and_then(|archive| archive.file.parent());
            let lines: Vec<_> = directory
                .map(|directory| format!("   mkdir -p -m 700 {}", path(directory)))
                .into_iter()
                .chain(archives.iter().map(|one| {
                    kubectl(&one.arguments, [format!("</dev/null >{}", path(&one.file))])
                }))
                .collect();
            return lines.join(" &&\n");
        }
        Command::Pause(arguments) | Command::Mount(arguments) | Command::CleanUp(arguments) => {
            return kubectl(arguments, []);
        }
        Command::Hint(hint) => hint.clone(),
        Command::Write { file, about, .. } => format!("{} {about}", path(file)),
        Command::Call {
            server,
            method,
            path: call,
            body,
        } => format!("{server}: {method} {call} {}", body.replace(",\"", ", \"")),
        Command::Snapshot {
            server,
            path: call,
            file,
        } => {
            format!("{server}: GET {call}, into {}", path(file))
        }
        Command::Restore { server, file } => {
            format!("{server}: PUT /v1/snapshot with {}", path(file))
        }
        Command::CopyKeys { from, to } => {
            format!("{from}: GET /v1/operator/keyring, and POST each key to {to}")
        }
        Command::NewToken {
            server,
            reset,
            file,
        } => format!(
            "{server}: PUT /v1/acl/bootstrap, into {}. If that names a reset index, again after \
             this:\n{}",
            path(file),
            kubectl(reset, ["INDEX".to_owned()])
        ),
    };
    wrapped(format!("{COMMENT}{comment}").trim_end(), "   #   ")
}

/// Continues a long command on further lines, as a shell allows.
fn kubectl(arguments: &[String], unquoted: impl IntoIterator<Item = String>) -> String {
    let mut text = "   kubectl".to_owned();
    for word in arguments.iter().map(|word| quoted(word)).chain(unquoted) {
        let [last, first] =
            [text.lines().last(), word.lines().next()].map(|line| line.map_or(0, str::len));
        text += if last + first + " \\ ".len() > COLUMNS {
            " \\\n     "
        } else {
            " "
        };
        text += &word;
    }
    text
}

pub fn obstacle(obstacle: &Obstacle) -> String {
    let mut lines = vec![wrapped(
        &format!("\n{}.", sentence(obstacle.what.trim_end_matches('?'))),
        "    ",
    )];
    for line in obstacle.advice.lines() {
        let is_command = line.starts_with(' ');
        lines.push(if is_command {
            line.to_owned()
        } else {
            wrapped(line, "    ")
        });
    }
    lines.join("\n")
}

/// Returns a text with a capital letter at its start, unless that is a server's name.
fn sentence(text: &str) -> String {
    let is_name = text
        .split(' ')
        .next()
        .is_some_and(|word| word.contains('-'));
    match text.split_at_checked(1) {
        Some((first, rest)) if !is_name => first.to_uppercase() + rest,
        _ => text.to_owned(),
    }
}

/// Names the servers that no node takes, although Kubernetes has had its time. Consul works
/// without them.
pub fn without_node(view: &ClusterView) -> Option<String> {
    let waiting = names(
        view.servers
            .iter()
            .filter(|server| matches!(server.state, PodState::Unscheduled(_)))
            .filter(|server| !view.is_slow(server)),
    );
    (!waiting.is_empty()).then_some(waiting)
}

/// Says what to change in the manifest, so that the same does not happen again.
pub fn advice(commands: &Commands, replicas_before: usize) -> Option<String> {
    let (view, history, replicas) = (commands.view, commands.history, commands.view.servers.len());
    let undo = match view.objects.label("meta.helm.sh/release-name") {
        Some(release) => format!(
            "take back your last change in Helm too, with its ConfigMaps: helm rollback {release}"
        ),
        None => "take back your last change of the StatefulSet in your manifest too".to_owned(),
    };
    let waiting = without_node(view).unwrap_or_default();
    let is_parallel =
        view.objects.stateful_set.pod_management_policy.as_deref() == Some("Parallel");
    let advice = [
        (
            replicas != replicas_before,
            format!("set replicas to {replicas} in your manifest"),
        ),
        (history.has(Noted::Undo), undo),
        (
            history.has(Noted::Expect),
            format!(
                "set bootstrap_expect to {replicas}: with 1, an empty server starts a cluster of \
                 its own"
            ),
        ),
        (
            history.has(Noted::Keyring),
            "all servers know all gossip keys: see `consul keyring -use` before you remove one"
                .into(),
        ),
        (
            !view.objects.keeps_data(),
            "add volumeClaimTemplates: the data is lost with its Pod".into(),
        ),
        (
            history.has(Noted::Start) && !is_parallel,
            "set podManagementPolicy to Parallel: a server needs the others to become ready".into(),
        ),
        (!waiting.is_empty(), format!("find a node for {waiting}")),
        (
            !view.extra.is_empty(),
            format!(
                "delete the claims of {} before you scale up: their old data could elect a leader \
                 of its own",
                names(&view.extra)
            ),
        ),
    ];
    let lines = advice.iter().filter(|(applies, _)| *applies);
    let lines: String = lines
        .map(|(_, text)| wrapped(&format!("\n  - {text}"), "    "))
        .collect();
    (!lines.is_empty()).then(|| format!("So that it does not happen again:{lines}"))
}

/// Says what a rescue leaves behind, however it ends.
pub fn left_behind(commands: &Commands) -> Vec<String> {
    let (view, mut lines) = (commands.view, Vec::new());
    if commands.directory.exists() {
        let directory = commands.directory.display();
        lines.push(wrapped(
            &format!(
                "{directory} has the files of this rescue. Saved data is as secret as a token. \
                 {WAY_BACK}"
            ),
            "",
        ));
    }
    if let Some(strategy) = view.paused_strategy() {
        let resume = command(&commands.strategy(strategy));
        lines.push(format!(
            "Rollouts are paused. The next rescue ends that, or this, when all \
            servers vote:\n{resume}"
        ));
    }
    if let Some(manager) = Manager::of(view).filter(|_| {
        [Noted::Start, Noted::Undo, Noted::Expect]
            .into_iter()
            .any(|noted| commands.history.has(noted))
    }) {
        lines.push(format!(
            "When your manifest is right, let it be managed again:\n   {}",
            manager.resume(view)
        ));
    }
    lines
}
