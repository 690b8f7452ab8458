//! Formats the findings as text or JSON. Colors are stripped later if the output is not a terminal.

use crate::checks::{Check, DoctorReport, Finding, Problem, Severity};
use convene_cluster::model::{View, WriteAvailability};
use convene_cluster::status::{
    RED, YELLOW, image_tag, kv_entry_count, lag, leader_name_or_address, summary_with_header,
};
use convene_report::terminal::{self, fitted, terminal_columns, wrapped};
use convene_report::{Advice, Layout};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The checks whose findings appear under `warnings` in the status JSON.
const STATUS_WARNINGS: [Problem; 3] = [
    Problem::SameZone,
    Problem::DiskFull,
    Problem::DiskNearlyFull,
];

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
    let mut lines = vec![format!("{}\n{versions}", summary_with_header(view))];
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
