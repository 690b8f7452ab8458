//! Formats the status of a cluster: whether it accepts writes, and the state of each server. Colors
//! are stripped later if the output is not a terminal.

use crate::model::{Server, View, WriteAvailability};
use clap::builder::styling::{AnsiColor, Style};
use convene_pod::Image;
use convene_report::terminal::{self, terminal_columns, wrapped};
use std::collections::BTreeSet;

/// The replication lag, in log entries, that is normal under write load.
const NORMAL_LAG: u64 = 1;

const GREEN: Style = AnsiColor::Green.on_default().bold();
pub const RED: Style = AnsiColor::Red.on_default().bold();
pub const YELLOW: Style = AnsiColor::Yellow.on_default().bold();

/// Returns the status summary, headed by the context, namespace and StatefulSet.
pub fn summary_with_header(view: &View) -> String {
    format!("{}\n{}", header(view), summary(view))
}

/// Returns the line with the context, the namespace and the StatefulSet.
pub fn header(view: &View) -> String {
    let mut parts = Vec::from_iter(
        view.kubectl
            .context
            .iter()
            .map(|it| format!("context {it}")),
    );
    parts.push(format!("namespace {}", view.kubectl.namespace));
    parts.push(format!("statefulset {}", view.name));
    terminal::headline(&parts, terminal_columns())
}

/// Returns the status summary: whether Consul accepts writes, and one line per server.
pub fn summary(view: &View) -> String {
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
pub fn leader_name_or_address(view: &View) -> String {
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

pub fn kv_entry_count(server: &Server) -> Option<usize> {
    server.agent.get()?.keys
}

/// The tag of the agent's image, which need not be the version of its Consul.
pub fn image_tag<'a>(view: &View, server: &'a Server) -> Option<&'a str> {
    let mut containers = server.pod_spec()?.containers.iter();
    Image::of(containers.find(|container| container.name == view.objects.container().name)?).tag
}

/// Returns a server's replication lag in log entries, if it is above normal.
pub fn lag(view: &View, server: &Server) -> Option<u64> {
    let health = view.most_current_server()?.1.autopilot_health.as_ref()?;
    let highest_index = health.iter().map(|entry| entry.last_index).max()?;
    let server_health = health
        .iter()
        .find(|health| Some(&health.id) == server.node_id.as_ref())?;
    Some(highest_index - server_health.last_index).filter(|lag| *lag > NORMAL_LAG)
}
