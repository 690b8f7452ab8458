//! Checks that `docs/reference/` matches the flags, the doc comments, the Roles and the Helm
//! values. `UPDATE=1` regenerates the pages.

use clap::{Arg, Command, CommandFactory};
use convene::cli::{Cli, example};
use convene_consul::config::command::RENDERED_CONFIG;
use convene_consul::raft_files::MOVED_SNAPSHOT;
use convene_doctor::checks::{CHECKS, Severity};
use convene_report::Reason;
use convene_report::metrics::{CaMetrics, Metrics};
use convene_rules::volume::STATE;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::Path;
use support::files::assert_up_to_date;

/// A rule of a Role.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RbacRule {
    resources: Vec<String>,
    #[serde(default)]
    resource_names: Vec<String>,
    verbs: Vec<String>,
}

fn read(file: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).unwrap()
}

/// Returns each item between `start` and `end` with its doc comment, for example `("Usage = 64",
/// "Invalid usage or configuration.")`.
fn documented_items(file: &str, start: &str, end: &str) -> Vec<(String, String)> {
    let text = read(file);
    let (_, after) = text.split_once(start).unwrap();
    let (mut items, mut comment) = (Vec::new(), Vec::new());
    for line in after.split(end).next().unwrap().lines().map(str::trim) {
        match line.strip_prefix("/// ") {
            Some(words) => comment.push(words),
            None if line.is_empty() || line.starts_with("//") || line.starts_with("#[") => {}
            None => items.push((
                line.trim_end_matches(',').to_owned(),
                std::mem::take(&mut comment).join(" "),
            )),
        }
    }
    items
}

fn table(columns: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let line = |cells: Vec<String>| format!("| {} |\n", cells.join(" | "));
    let head = line(columns.iter().map(ToString::to_string).collect())
        + &"|---".repeat(columns.len())
        + "|\n";
    rows.into_iter().fold(head, |table, cells| {
        table
            + &line(
                cells
                    .iter()
                    .map(|cell| cell.replace('|', "\\|").replace('\n', " "))
                    .collect(),
            )
    })
}

fn code(text: impl std::fmt::Display) -> String {
    format!("`{text}`")
}

/// Returns a table row for a flag or argument: its syntax, environment variable, default and help
/// text.
fn argument(argument: &Arg) -> Vec<String> {
    let variable = argument
        .get_env()
        .map_or_default(|name| code(name.display()));
    let default = argument
        .get_default_values()
        .iter()
        .map(|value| code(value.display()))
        .collect();
    let takes_value = argument.get_action().takes_values();
    let aliases = argument.get_visible_aliases().unwrap_or_default();
    let names: Vec<String> = (argument.get_short().map(|short| format!("-{short}")))
        .into_iter()
        .chain([argument.to_string()])
        .chain(aliases.iter().map(|alias| format!("--{alias}")))
        .map(code)
        .collect();
    let help = argument.get_long_help().or(argument.get_help()).unwrap();
    vec![
        names.join(", "),
        variable,
        if takes_value { default } else { String::new() },
        help.to_string().replace("\n\n", ". "),
    ]
}

/// Renders the arguments of a command, or an empty string if it has none of its own. `described`
/// maps each row so far to the first command that has it, so a repeated argument becomes a link.
fn arguments(
    command: &Command,
    title: &str,
    described: &mut BTreeMap<Vec<String>, String>,
) -> String {
    let is_inherited =
        |argument: &&Arg| argument.is_global_set() && command.get_name() != "convene";
    let shown = command.get_arguments().filter(|argument| {
        !["help", "version"].contains(&argument.get_id().as_str()) && !is_inherited(argument)
    });
    let (mut rows, mut links) = (Vec::new(), Vec::new());
    for shown in shown {
        let row = argument(shown);
        if let Some(first) = described.get(&row) {
            let name = match shown.get_long() {
                Some(long) => format!("--{long}"),
                None => shown.to_string(),
            };
            links.push(format!("[`{name}`](#{first})"));
        } else {
            described.insert(row.clone(), title.replace(' ', "-"));
            rows.push(row);
        }
    }
    let mut text = String::new();
    if !rows.is_empty() {
        let columns = ["Argument", "Environment variable", "Default", "Description"];
        write!(text, "\n{}", table(&columns, rows)).unwrap();
    }
    if !links.is_empty() {
        let also = if text.is_empty() { "" } else { " also" };
        writeln!(text, "\nThis command{also} accepts {}.", links.join(", ")).unwrap();
    }
    text
}

fn commands() -> String {
    let mut cli = Cli::command();
    cli.build();
    let mut described = BTreeMap::new();
    let mut text = format!(
        "This page lists convene's commands and their flags. You can also set a flag through its environment variable, if it has one. An empty environment variable is treated as unset.\n\nThese flags apply to all commands:\n{}",
        arguments(&cli, "convene", &mut described)
    );
    write!(
        text,
        "\n```text\n{}\n```\n",
        cli.get_after_long_help().unwrap()
    )
    .unwrap();
    for command in subcommands(&cli) {
        let name = command.get_name();
        let example = example(name).unwrap();
        write!(text, "\n## convene {name}\n\n{}\n\n", about(command)).unwrap();
        write!(text, "```sh example\n{example}\n```\n").unwrap();
        text += &arguments(command, &format!("convene {name}"), &mut described);
        text += &exit_codes(command, &format!("convene {name}"), &mut described);
        for nested in subcommands(command) {
            let title = format!("convene {name} {}", nested.get_name());
            write!(text, "\n### {title}\n\n{}\n", about(nested)).unwrap();
            text += &arguments(nested, &title, &mut described);
            text += &exit_codes(nested, &title, &mut described);
        }
    }
    text
}

/// Renders a command's own list of exit codes, or a link if an earlier command has the same.
fn exit_codes(
    command: &Command,
    title: &str,
    described: &mut BTreeMap<Vec<String>, String>,
) -> String {
    let Some(codes) = command.get_after_long_help() else {
        return String::new();
    };
    let anchor = title.replace(' ', "-");
    match described
        .entry(vec![codes.to_string()])
        .or_insert(anchor.clone())
    {
        first if *first == anchor => format!("\n```text\n{codes}\n```\n"),
        first => format!("\nIt has [the same exit codes](#{first}).\n"),
    }
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command
        .get_subcommands()
        .filter(|command| command.get_name() != "help")
}

/// Returns a command's description as one paragraph.
fn about(command: &Command) -> String {
    let about = command.get_long_about().or(command.get_about()).unwrap();
    let about = about.to_string().replace("\n\n", ". ");
    format!("{}.", about.trim_end_matches('.'))
}

/// Lists the checks of one severity. Those that are also reasons are described on that page.
fn checks_of(severity: Severity) -> String {
    let reasons = documented_items("crates/report/src/reason.rs", "\nreasons! {\n", "\n}");
    let mut descriptions = BTreeMap::<_, Vec<_>>::new();
    for check in CHECKS.iter().filter(|check| check.severity == severity) {
        let same_name = descriptions.entry(check.reason.to_string()).or_default();
        same_name.push(check.description);
    }
    let (shared, own): (Vec<_>, Vec<_>) = descriptions.into_iter().partition(|(name, _)| {
        let prefix = format!("{name} => ");
        reasons.iter().any(|(item, _)| item.starts_with(&prefix))
    });
    let rows = own.into_iter().flat_map(|(name, all)| {
        all.into_iter()
            .map(move |it| vec![code(&name), it.to_owned()])
    });
    let shared = Vec::from_iter(shared.into_iter().map(|(name, _)| code(name)));
    format!(
        "{}\nThese checks have the meaning of the [reason](reasons.md) with the same name: {}.\n",
        table(&["Check", "Description"], rows),
        shared.join(", ")
    )
}

fn checks() -> String {
    format!(
        "`convene doctor` runs the checks below, and prints a fix for each finding. A check with several causes has a row for each. Some warnings of `inject` use these names too.\n\n## Errors\n\n{}\n## Warnings\n\n{}",
        checks_of(Severity::Error),
        checks_of(Severity::Warning)
    )
}

fn reasons() -> String {
    let codes = documented_items("crates/report/src/reason.rs", "pub enum Code {\n", "\n}");
    let codes: Vec<(&str, &str, &str)> = codes
        .iter()
        .map(|(item, meaning)| {
            item.split_once(" = ")
                .map(|(name, code)| (name, code, meaning.as_str()))
                .unwrap()
        })
        .collect();
    let mut reasons: Vec<Vec<String>> =
        documented_items("crates/report/src/reason.rs", "\nreasons! {\n", "\n}")
            .into_iter()
            .map(|(item, comment)| {
                let (reason, name) = item.split_once(" => ").unwrap();
                let (_, number, _) = codes.iter().find(|(code, ..)| *code == name).unwrap();
                let (meaning, fix) = comment
                    .split_once(" To do: ")
                    .unwrap_or((&comment, "Nothing."));
                let needs_operator = Reason::OPERATOR_WAITS
                    .map(|it| it.to_string())
                    .contains(&reason.to_owned());
                let mark = if needs_operator {
                    "**Needs an operator.** "
                } else {
                    ""
                };
                vec![
                    code(reason),
                    meaning.to_owned(),
                    format!("{mark}{fix}"),
                    number.to_string(),
                ]
            })
            .collect();
    reasons.sort();
    let codes = codes
        .into_iter()
        .map(|(_, code, meaning)| vec![code.to_owned(), meaning.to_owned()]);
    format!(
        "A reason is a short identifier, such as `PeerUnknown`, for what convene is doing, what it is waiting for, or why it failed. Reasons appear in Kubernetes Events (`kubectl describe pod`), in the `reason` field of convene's log, and in the container's termination message.\n\nThe [exit code](#exit-codes) in the last column applies only if convene exits for that reason. For most reasons, a server waits instead of exiting. A wait that is marked **Needs an operator** lasts until you act, and fires [a critical alert](../monitoring.md#conveneneedsoperator).\n\n{}\n## Exit codes\n\n\
         convene uses the exit codes below. An exit code of 128 + n means that the process was terminated by signal n. Any other exit code comes from the Consul agent.\n\n{}",
        table(&["Reason", "Meaning", "What to do", "Exit code"], reasons),
        table(&["Exit code", "Meaning"], codes)
    )
}

/// Returns a table row for each rule of a Role. The comment above a rule gives its purpose and what
/// happens without it.
fn rules(file: &str) -> Vec<Vec<String>> {
    let text = read(file);
    let rules = text
        .split("\nrules:\n")
        .nth(1)
        .unwrap()
        .split("\n---")
        .next()
        .unwrap();
    let (mut rows, mut comment, mut rule) = (Vec::new(), String::new(), String::new());
    for line in rules.lines().chain(["  #"]) {
        let Some(words) = line.strip_prefix("  #") else {
            rule += &format!("{line}\n");
            continue;
        };
        if !rule.is_empty() {
            let RbacRule {
                resources,
                resource_names,
                verbs,
            } = serde_saphyr::from_str::<Vec<RbacRule>>(&std::mem::take(&mut rule))
                .unwrap()
                .remove(0);
            let names = match &resource_names[..] {
                [] => "any".to_owned(),
                [name] => code(name),
                [first, .., last] => format!("{} to {}", code(first), code(last)),
            };
            let comment = std::mem::take(&mut comment);
            let (why, without) = comment.trim().split_once(" Without it: ").unwrap();
            let without = if without.starts_with("convene ") {
                without.to_owned()
            } else {
                without[..1].to_uppercase() + &without[1..]
            };
            rows.push(vec![
                resources.join(", "),
                names,
                verbs.join(", "),
                why.to_owned(),
                without,
            ]);
        }
        comment += words;
    }
    rows
}

fn permissions() -> String {
    let columns = [
        "Resource",
        "Resource names",
        "Verbs",
        "Purpose",
        "Without it",
    ];
    let servers = rules("deploy/server/access.yaml");
    let chart = rules("deploy/hashicorp-chart/access.yaml")
        .into_iter()
        .filter(|rule| !servers.contains(rule));
    let chart = table(&columns, chart);
    let selector = rules("deploy/examples/init-container-selector.yaml");
    let selector = table(&columns, selector);
    let failover = rules("deploy/components/fast-failover/access.yaml");
    let failover = table(&columns, failover);
    let sync = table(&columns, rules("deploy/sync/access/access.yaml"));
    format!(
        "This page lists the Kubernetes RBAC permissions that convene uses, and what happens if one is missing. Consul clients need no permissions unless they run [`convene sync`](#convene-sync). The `secure` component has [its own Role](../../deploy/components/secure/access.yaml), which lets it read and write the Secrets that it manages.\n\nThe Consul servers use the Role in [deploy/server/access.yaml](../../deploy/server/access.yaml):\n\n{}\n\
         Three permissions are optional, at the cost shown in the table: `create` on Events, `get` on Services, and `patch` on Pods. So is `delete` on the ConfigMap, except on OpenShift. If you cannot grant one of the other permissions, remove the whole Role instead. convene then [discovers the servers through DNS](../security.md#run-the-servers-without-a-role).\n\n\
         ## Fast failover\n\n\
         `inject --fast-failover` and the Helm value `fastFailover.enabled` add [another Role](../../deploy/components/fast-failover/access.yaml):\n\n{failover}\n\
         ## A label selector\n\n\
         `--discover=k8s:SELECTOR` needs permission to list Pods, which the servers' Role does not grant. The Role in [deploy/examples/init-container-selector.yaml](../../deploy/examples/init-container-selector.yaml) is a minimal replacement for it. With that Role, convene uses neither a cluster marker nor a restart lock:\n\n{selector}\n\
         ## HashiCorp's chart\n\n\
         Servers installed with HashiCorp's Helm chart use the Role in [deploy/hashicorp-chart/access.yaml](../../deploy/hashicorp-chart/access.yaml). It differs from the servers' Role above in these rules:\n\n{chart}\n\
         ## convene sync\n\n\
         `convene sync` uses the ClusterRole in [deploy/sync/access/access.yaml](../../deploy/sync/access/access.yaml):\n\n{sync}",
        table(&columns, servers)
    )
}

fn files() -> String {
    let constants = documented_items(
        "src/volume.rs",
        "const DIRECTORY: &str = \"convene\";\n",
        "\n\n",
    );
    let files = constants.into_iter().map(|(item, comment)| {
        let item = item
            .replace("command::RENDERED_CONFIG", &format!("{RENDERED_CONFIG:?}"))
            .replace("raft_files::MOVED_SNAPSHOT", &format!("{MOVED_SNAPSHOT:?}"))
            .replace("convene_rules::volume::STATE", &format!("{STATE:?}"));
        vec![code(item.split('"').nth(1).unwrap()), comment]
    });
    format!(
        "convene uses the files below. All paths are relative to the Consul agent's data directory.\n\nTreat `convene/archive`, `convene/log-copy` and the `recovery-*.snap` snapshots that `convene recover` saves as sensitive. They hold copies of Consul's data, which can include ACL tokens and gossip encryption keys. The other files contain no secrets.\n\n{}",
        table(&["File", "Description"], files)
    )
}

/// Returns a table of the Helm values, each described by the comment above it.
fn values_table() -> String {
    let text = read("deploy/values.yaml");
    let (mut rows, mut comment, mut parent) = (Vec::new(), String::new(), String::new());
    for line in text.lines() {
        let (name, default) = line.split_once(':').unwrap_or_default();
        if let Some(words) = line.trim_start().strip_prefix("# ") {
            words.clone_into(&mut comment);
        } else if name.is_empty() {
            comment.clear();
        } else if default.is_empty() {
            parent = format!("{name}.");
        } else {
            let name = match name.strip_prefix("  ") {
                Some(name) => format!("{parent}{name}"),
                None => name.to_owned(),
            };
            rows.push(vec![
                code(name),
                code(default.trim()),
                std::mem::take(&mut comment),
            ]);
        }
    }
    table(&["Value", "Default", "Description"], rows)
}

fn values() -> String {
    format!(
        "All values are optional, but set `conveneImage.repository` unless the nodes already have convene's image. See [the chart's README](../../deploy/README.md) for examples.\n\n{}",
        values_table()
    )
}

/// Returns a table of the metrics, parsed from their Prometheus exposition.
fn metrics() -> String {
    let metrics = Metrics::default();
    metrics.set_phase("running");
    metrics.set_waiting(Some(Reason::PeerUnknown));
    metrics.set_restart_step_duration("lock", 1.0);
    metrics.set_pvc_terminating(false);
    metrics.set_ca(Some(CaMetrics {
        expiry_unix_seconds: 1,
        lifetime_seconds: 1,
    }));
    let (mut rows, mut help) = (Vec::new(), "");
    let text = metrics.text();
    for line in text.lines() {
        if let Some(words) = line.strip_prefix("# HELP ") {
            help = words.split_once(' ').unwrap().1;
        } else if !line.starts_with('#') {
            // Drop the metric's value and its label value.
            let name = line.split([' ', '=']).next().unwrap();
            let end = if name.contains('{') { "}" } else { "" };
            rows.push(vec![code(format!("{name}{end}")), help.to_owned()]);
        }
    }
    format!(
        "`convene run` serves these Prometheus metrics at `/metrics` on its [probe port](servers.md#probes).\n\n{}",
        table(&["Metric", "Description"], rows)
    )
}

#[test]
fn the_reference_is_up_to_date() {
    let pages = [
        ("commands", "Commands", commands()),
        ("checks", "Doctor checks", checks()),
        ("reasons", "Reasons and exit codes", reasons()),
        ("permissions", "Permissions", permissions()),
        ("files", "Files on the volume", files()),
        ("values", "Helm chart values", values()),
        ("metrics", "Metrics", metrics()),
    ];
    for (name, title, text) in pages {
        assert_up_to_date(
            &format!("docs/reference/{name}.md"),
            &format!("<!-- Generated by `make reference`. Do not edit. -->\n\n# {title}\n\n{text}"),
        );
    }
}

/// Each named warning of `inject` is a `Problem`, but not each is a check of `doctor`.
#[test]
fn reference_explains_every_problem() {
    let problems = documented_items(
        "crates/pod/src/checks/problem.rs",
        "pub enum Problem {\n",
        "\n}",
    );
    let pages = read("docs/reference/checks.md") + &read("docs/reference/reasons.md");
    assert!(!problems.is_empty());
    for (name, _) in problems {
        assert!(pages.contains(&format!("\n| `{name}` |")), "{name}");
    }
}
