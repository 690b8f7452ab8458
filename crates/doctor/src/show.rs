//! Formats the cluster status and the findings as text or JSON. Colors are stripped later if the
//! output is not a terminal.

use crate::checks::{Check, DoctorReport, Finding, Problem, Severity};
use crate::cluster::{Server, View, WriteAvailability};
use clap::builder::styling::{AnsiColor, Style};
use convene_pod::Image;
use convene_report::terminal::{self, fitted, terminal_columns, wrapped};
use convene_report::{Advice, Layout};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The replication lag, in log entries, that is normal under write load.
const NORMAL_LAG: u64 = 1;
/// The checks whose findings appear under `warnings` in the status JSON.
const STATUS_WARNINGS: [Problem; 3] = [
    Problem::SameZone,
    Problem::DiskFull,
    Problem::DiskNearlyFull,
];

const GREEN: Style = AnsiColor::Green.on_default().bold();
const RED: Style = AnsiColor::Red.on_default().bold();
const YELLOW: Style = AnsiColor::Yellow.on_default().bold();

/// Returns the status summary, headed by the context, namespace and StatefulSet.
pub fn status_with_header(view: &View) -> String {
    let mut parts = Vec::from_iter(
        view.kubectl
            .context
            .iter()
            .map(|it| format!("context {it}")),
    );
    parts.push(format!("namespace {}", view.kubectl.namespace));
    parts.push(format!("statefulset {}", view.name));
    let header = terminal::headline(&parts, terminal_columns());
    format!("{header}\n{}", status(view))
}

/// Returns the status summary: whether Consul accepts writes, and one line per server.
pub fn status(view: &View) -> String {
    let (color, parts) = headline(view);
    let headline = terminal::headline(&parts, terminal_columns());
    let rows: Vec<_> = view.all_servers().map(|server| row(view, server)).collect();
    let mut text = format!("{color}{headline}{color:#}");
    for cells in &rows {
        let mut line = "  ".to_owned();
        for (column, cell) in cells.iter().enumerate() {
            // Pad each cell to its column's width, and omit a column that is empty in all rows.
            let widths = rows.iter().filter_map(|row| Some(row.get(column)?.len()));
            if let Some(width @ 1..) = widths.max() {
                line += &format!("{cell:width$}   ");
            }
        }
        text += &format!("\n{}", wrapped(line.trim_end(), "      "));
    }
    text
}

/// Returns the color and the parts of the status summary's first line.
fn headline(view: &View) -> (Style, Vec<String>) {
    match view.reported_writes() {
        WriteAvailability::Accepted => {
            let local_voters = view.servers_where(|server| view.votes(server)).len();
            let tolerance = match view.failure_tolerance() {
                Some(0) => "tolerates no failure".to_owned(),
                Some(1) => "tolerates 1 failure".to_owned(),
                Some(count) => format!("tolerates {count} failures"),
                None => "failure tolerance unknown".to_owned(),
            };
            let (leader, replicas) = (leader_name_or_address(view), view.servers.len());
            let voters_text = match view.raft_peer_count() {
                // The other Raft peers run outside this StatefulSet.
                Some(peers) if peers > replicas => {
                    format!("{local_voters} of {peers} Raft peers are voters in this StatefulSet")
                }
                _ => format!("{local_voters} of {} voters reachable", view.voters().len()),
            };
            let state = "● Consul accepts writes".to_owned();
            (
                GREEN,
                vec![state, format!("leader {leader}"), voters_text, tolerance],
            )
        }
        WriteAvailability::Refused => {
            let mut parts = vec![
                "● Consul accepts NO writes".to_owned(),
                "no leader".to_owned(),
            ];
            let voters = view.voters();
            if !voters.is_empty() {
                let reachable_voters = view
                    .all_servers()
                    .filter(|server| voters.iter().any(|voter| voter.is(server)));
                parts.push(format!(
                    "{} of {} voters reachable",
                    reachable_voters.count(),
                    voters.len()
                ));
            }
            (RED, parts)
        }
        WriteAvailability::SeveralLeaders => (
            RED,
            vec![
                "● Do not write now".to_owned(),
                format!(
                    "{} servers are leaders of separate clusters",
                    view.leaders().len()
                ),
            ],
        ),
        WriteAvailability::Unknown => (
            YELLOW,
            vec!["● It is unknown whether Consul accepts writes".to_owned()],
        ),
    }
}

/// Returns the leader's name, or else its address. Empty if no leader is known.
fn leader_name_or_address(view: &View) -> String {
    let address = view
        .most_current_server()
        .and_then(|(_, agent)| agent.leader);
    view.leader()
        .map(|leader| leader.name.clone())
        .or(address.map(|address| address.to_string()))
        .unwrap_or_default()
}

/// Returns the cells of a server's line: name, zone, node, Consul version and state.
fn row(view: &View, server: &Server) -> [String; 5] {
    let mut details = vec![view.role_text(server)];
    details.extend(lag(view, server).map(|lag| format!("{lag} entries behind")));
    if !view.accepts_writes() {
        details.extend(kv_entry_count(server).map(|keys| format!("{keys} keys")));
    }
    if should_show_last_index(view)
        && let Some((term, index)) = server.last_log()
    {
        details.push(format!("last log index {index} in term {term}"));
    }
    if view
        .outside_replica_range
        .iter()
        .any(|other| other.name == server.name)
    {
        details.push("outside the StatefulSet's replica range".to_owned());
    }
    [
        server.name.clone(),
        server
            .zone
            .iter()
            .map(|zone| format!("zone {zone}"))
            .collect(),
        server.node.clone().unwrap_or_default(),
        (server.version().map(str::to_owned))
            .or_else(|| Some(format!("image tag {}", image_tag(view, server)?)))
            .unwrap_or_default(),
        details.join(", "),
    ]
}

/// Whether to show the last log indexes. They matter only if they differ, and some server has no
/// leader to catch up from.
fn should_show_last_index(view: &View) -> bool {
    let positions: BTreeSet<_> = view.all_servers().filter_map(Server::last_log).collect();
    positions.len() > 1
        && view
            .servers_with_data()
            .any(|server| !server.reports_leader())
}

fn kv_entry_count(server: &Server) -> Option<usize> {
    server.agent.get()?.keys
}

/// The tag of the agent's image, which need not be the version of its Consul.
fn image_tag<'a>(view: &View, server: &'a Server) -> Option<&'a str> {
    let mut containers = server.pod_spec()?.containers.iter();
    Image::of(containers.find(|container| container.name == view.objects.container().name)?).tag
}

/// Returns a server's replication lag in log entries, if it is above normal.
fn lag(view: &View, server: &Server) -> Option<u64> {
    let health = view.most_current_server()?.1.autopilot_health.as_ref()?;
    let highest_index = health.iter().map(|entry| entry.last_index).max()?;
    let server_health = health
        .iter()
        .find(|health| Some(&health.id) == server.node_id.as_ref())?;
    Some(highest_index - server_health.last_index).filter(|lag| *lag > NORMAL_LAG)
}

/// Formats a finding as a block of lines, because the commands in its fix are too long for a table.
pub fn finding((check, finding): &(&Check, Finding)) -> String {
    format!("{}{}", problem(check, finding), fix(&finding.fix))
}

fn problem(check: &Check, finding: &Finding) -> String {
    let (severity, color) = match check.severity {
        Severity::Error => ("ERROR", RED),
        Severity::Warning => ("WARNING", YELLOW),
    };
    let message = finding.message.replace('\n', "\n    ");
    let title = format!(
        "{color}{severity}{color:#} {} {}",
        check.reason, finding.object
    );
    format!(
        "{}\n{}\n",
        fitted(&title),
        wrapped(&format!("    {message}"), "    ")
    )
}

fn fix(advice: &Advice) -> String {
    advice.render(Layout::Script("    fix: "), terminal_columns()) + "\n"
}

/// Returns one line for each version of convene, with the places where it runs.
fn convene_versions(view: &View, own_version: &str) -> String {
    let mut places = BTreeMap::from([(own_version, vec!["this command"])]);
    for server in &view.servers {
        if let Some(version) = &server.convene_version {
            places.entry(version).or_default().push(&server.name);
        }
    }
    let line = |(version, places): (&str, Vec<&str>)| {
        wrapped(&format!("{}: convene {version}", places.join(", ")), "    ") + "\n"
    };
    places.into_iter().map(line).collect()
}

/// Returns what `convene doctor` prints. `own_version` is that of this program.
pub fn report(view: &View, report: &DoctorReport, own_version: &str) -> String {
    let versions = convene_versions(view, own_version);
    let mut lines = vec![format!("{}\n{versions}", status_with_header(view))];
    let (resolved, others): (Vec<_>, Vec<_>) = report
        .findings
        .iter()
        .partition(|(check, _)| check.is_resolved_by_inject && report.inject_advice.is_some());
    lines.extend(others.into_iter().map(finding));
    if let Some(inject) = &report.inject_advice {
        let heading = terminal::heading("RECOMMENDED: convene inject resolves every finding below");
        lines.push(format!("{heading}\n{}", fix(inject)));
        for (check, finding) in resolved {
            let mut text = problem(check, finding);
            if finding.fix != *inject {
                text += &fix(&finding
                    .fix
                    .clone()
                    .only_if("only if you stay without convene:"));
            }
            lines.push(text);
        }
    }
    for why in &report.not_checked {
        lines.push(wrapped(&format!("not checked: {why}"), "    "));
    }
    let (namespace, count) = (&view.kubectl.namespace, report.findings.len());
    lines.push(format!("{namespace}/{}: findings: {count}", view.name));
    lines.join("\n")
}

/// Returns the JSON output of `convene doctor`. The field `look` holds the status summary, and
/// keeps that name for compatibility.
pub fn report_json(view: &View, report: &DoctorReport, own_version: &str) -> Value {
    let findings = report.findings.iter().map(|(check, finding)| {
        json!({
            "reason": check.reason,
            "severity": check.severity,
            "object": finding.object,
            "message": finding.message,
            "fix": finding.fix.to_string(),
        })
    });
    json!({
        "namespace": view.kubectl.namespace,
        "stateful_set": view.name,
        "leader": leader_name_or_address(view),
        "look": status_json(view, report),
        "findings": findings.collect::<Vec<_>>(),
        "not_checked": report.not_checked,
        "convene_version": own_version,
    })
}

/// Returns the status summary as JSON.
pub fn status_json(view: &View, report: &DoctorReport) -> Value {
    let servers = view.all_servers().map(|server| {
        json!({
            "name": server.name,
            "zone": server.zone,
            "node": server.node,
            "version": server.version(),
            "image_tag": image_tag(view, server),
            "convene_version": server.convene_version,
            "role": view.role(server),
            "message": view.role_text(server),
            "behind": lag(view, server),
            "keys": kv_entry_count(server),
            "cluster": server.agent.get().map(|agent| &agent.cluster_id),
        })
    });
    let warnings = report
        .findings
        .iter()
        .filter(|(check, _)| STATUS_WARNINGS.contains(&check.problem))
        .map(|(_, finding)| &finding.message);
    json!({
        "context": view.kubectl.context,
        "namespace": view.kubectl.namespace,
        "stateful_set": view.name,
        "accepts_writes": (view.reported_writes() != WriteAvailability::Unknown).then(|| view.accepts_writes()),
        "leader": view.leader().map(|leader| &leader.name),
        "may_fail": view.failure_tolerance(),
        "raft_peers": view.raft_peer_count(),
        "servers": servers.collect::<Vec<_>>(),
        "warnings": warnings.collect::<Vec<_>>(),
    })
}
