//! Checks of the servers' disks and the data on them. Each check quotes its evidence and works
//! without a token.

use super::check::Finding;
use super::commands::{self, doubled};
use super::log_search::recent_log_line;
use convene_cluster::model::{PodState, Server, View, names};
use convene_consul::log::LogPattern;
use convene_consul::recovery::WAL_SEGMENT_SIZE;
use convene_kubernetes::LogLine;
use convene_pod::IMAGE_USER;
use convene_report::{Advice, advice};
use kube::ResourceExt;
use serde_json::json;

/// The disk usage, in percent, at which a disk is reported as nearly full.
const NEARLY_FULL_PERCENT: u8 = 90;

pub fn disk_full(view: &View) -> Option<Finding> {
    Finding::per_server(view, "pod", |server| {
        Some((why_full(view, server)?, disk_space_fix(view, server)))
    })
}

/// Returns the evidence that a server's disk is full, if there is any.
fn why_full(view: &View, server: &Server) -> Option<String> {
    // The Raft log tries to create its next segment only once, and stays sealed if that fails. So
    // its error may be stale: ignore it if the disk now has room.
    let line = recent_log_line(view, server, LogPattern::NoSpace);
    let is_resolved = |line: &&LogLine| {
        LogPattern::WalSealed.matches(&line.text) && has_room_for_segment(server) == Some(true)
    };
    if let Some(line) = line.filter(|line| !is_resolved(line)) {
        return Some(line.text.clone());
    }
    if used_percent(server) == Some(100) {
        return Some("the disk is 100% full".to_owned());
    }
    let lacks_room =
        sealed_log_line(view, server).is_some() && has_room_for_segment(server) == Some(false);
    lacks_room.then(|| {
        format!(
            "the next Raft log segment needs {} MiB",
            WAL_SEGMENT_SIZE >> 20
        )
    })
}

fn has_room_for_segment(server: &Server) -> Option<bool> {
    server.disk.get()?.has_room()
}

/// Returns the log line showing that the running agent's Raft log is sealed and rejects writes.
fn sealed_log_line<'a>(view: &View, server: &'a Server) -> Option<&'a LogLine> {
    server.agent.get()?;
    let lines = server.log.items_or_empty().iter().rev();
    lines
        .take_while(|line| !LogPattern::Started.matches(&line.text))
        .find(|line| LogPattern::WalSealed.matches(&line.text))
        // Accept an old line during an outage: without a leader, a server attempts a write only
        // after it wins an election, so the error is rarely repeated.
        .filter(|line| view.is_recent(line.time) || !view.accepts_writes())
}

/// Returns the servers whose disks were full, and that need a restart before they can write again.
pub fn servers_with_sealed_log(view: &View) -> Vec<&Server> {
    view.servers_where(|server| {
        sealed_log_line(view, server).is_some() && why_full(view, server).is_none()
    })
}

pub fn log_sealed(view: &View) -> Option<Finding> {
    let servers = servers_with_sealed_log(view);
    let line = sealed_log_line(view, servers.first()?)?;
    let fix = advice![
        "this backs up the data and restarts the agents. Under convene run, they restart \
         automatically",
        commands::rescue(view)
    ];
    Some(Finding::for_stateful_set(
        view,
        format!("{}: {}", names(servers), line.text),
        fix,
    ))
}

pub fn disk_hangs(view: &View) -> Option<Finding> {
    Finding::per_server(view, "pod", |server| {
        if !server.is_disk_hung() {
            return None;
        }
        let seconds = server.disk_wait_seconds?;
        let fix = advice![
            "do not stop any other server. Repair this disk: docs/runbook.md#a-disk-hangs",
            commands::describe(view, &format!("pod {}", server.name))
        ];
        Some((
            format!("a disk write has been pending for {seconds} s"),
            fix,
        ))
    })
}

/// Finds a stalled log without evidence from the disk. The cause may just as well be the network or
/// a certificate.
pub fn log_stalled(view: &View) -> Option<Finding> {
    Finding::per_server(view, "pod", |server| {
        // Ignore a stall just after a restart, when the leader's backoff can delay replication by
        // 10 s.
        let has_just_started = server.started.is_some_and(|time| view.is_recent(time));
        if !server.is_stalled || has_just_started || server.is_disk_hung() {
            return None;
        }
        if let Some(line) = recent_log_line(view, server, LogPattern::ReadOnlyFileSystem) {
            let fix = advice![
                "do not stop any other server. The volume of this one has turned read-only",
                commands::delete_pods(view, &[server]).only_if("repair the volume, and then run")
            ];
            return Some((line.text.clone(), fix));
        }
        let error = recent_log_line(view, server, LogPattern::Error);
        let fix = advice![
            "do not stop any other server. If this one is loading a snapshot, see whether it is \
             slow or deadlocked: docs/recovery.md#a-restore-deadlocks-a-server",
            "otherwise its log shows the cause",
            commands::logs(view, &server.name)
        ];
        let details = error.map_or("it has logged no error", |line| &line.text);
        Some((details.to_owned(), fix))
    })
}

fn used_percent(server: &Server) -> Option<u8> {
    server.disk.get()?.used_percent
}

pub fn disk_nearly_full(view: &View) -> Option<Finding> {
    Finding::per_server(view, "pod", |server| {
        let percent = used_percent(server).filter(|percent| *percent >= NEARLY_FULL_PERCENT)?;
        Some((
            format!("the disk is {percent}% full"),
            disk_space_fix(view, server),
        ))
    })
}

/// Returns the fix for a full disk. The fix first backs up any reachable server, with a KV export
/// because a snapshot would need space on the same disk.
fn disk_space_fix(view: &View, server: &Server) -> Advice {
    let source = commands::reachable_server(view);
    let backup_commands = advice![
        "first back up the KV store and the data directory. Do not delete a Pod while its disk \
         is full. Once there is space, the agent may need a restart: \
         docs/runbook.md#the-disk-is-full",
        commands::export_keys(view, source),
        commands::download_raft_data(view, source),
    ];
    let claim = server.claim().and_then(|it| view.objects.claim(&it.name));
    let size = claim.and_then(|claim| {
        claim
            .spec
            .as_ref()?
            .resources
            .as_ref()?
            .requests
            .as_ref()?
            .get("storage")
    });
    let Some((claim, doubled_size)) = claim.zip(size.and_then(|size| doubled(&size.0))) else {
        if server.keeps_data() {
            return advice![backup_commands, "then free space on this volume"];
        }
        return advice![
            backup_commands,
            "then give the StatefulSet a larger volume. The new Pods start empty, so import the KV \
             entries:",
            Advice::example("consul kv import @FILE")
        ];
    };
    let change = json!({"spec": {"resources": {"requests": {"storage": doubled_size}}}});
    let expand_command = commands::patch_live(view, &format!("pvc {}", claim.name_any()), &change);
    advice![
        backup_commands,
        "then expand the PVCs: docs/storage.md#grow-the-disks",
        expand_command
    ]
}

/// Returns the log line showing that an agent lacks permission to open its data.
fn data_permission_error<'a>(view: &View, server: &'a Server) -> Option<&'a str> {
    if server.agent.get().is_some() {
        return None;
    }
    let data_dir = view.objects.data_path();
    server
        .unresolved_log()
        .iter()
        .map(|line| line.text.as_str())
        .rfind(|line| LogPattern::FileForbidden.matches(line) && line.contains(&data_dir))
}

pub fn data_not_readable(view: &View) -> Option<Finding> {
    let objects = &view.objects;
    let mounts = Vec::from_iter(objects.data_volumes().all().map(|it| it.mount));
    if mounts.is_empty() {
        return None;
    }
    let user = objects.agent().configured_user().unwrap_or(IMAGE_USER);
    let chown_container = json!({
        "name": "own-data",
        "image": objects.container().image,
        "command": ["chown", "-R", user.to_string(), objects.data_path()],
        "securityContext": {"runAsUser": 0, "runAsNonRoot": false},
        "volumeMounts": mounts,
        "resources": objects.container().resources.clone().unwrap_or_default(),
    });
    let fix = advice![
        "this init container changes the owner of the files. Remove it once all servers are healthy",
        commands::patch_template(
            view,
            &json!({"spec": {"initContainers": [chown_container]}})
        )
    ];
    Finding::per_server(view, "pod", |server| {
        let line = data_permission_error(view, server)?;
        Some((format!("runs as user {user}: {line}"), fix.clone()))
    })
}

/// Returns the node affinity of an unscheduled Pod's volume, if another server's volume has the
/// same affinity and Pod anti-affinity blocks scheduling.
fn conflicting_volume_affinity<'a>(view: &View, server: &'a Server) -> Option<&'a String> {
    let PodState::Unscheduled(why) = &server.state else {
        return None;
    };
    let affinity = server.claim()?.nodes.get()?.as_ref()?;
    let mut scheduled_servers = view.servers.iter().filter(|other| other.node.is_some());
    let is_shared = scheduled_servers
        .any(|other| other.claim().and_then(|claim| claim.nodes.get()?.as_ref()) == Some(affinity));
    (is_shared && why.contains("anti-affinity")).then_some(affinity)
}

pub fn volumes_on_one_node(view: &View) -> Option<Finding> {
    let rule = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": null}});
    let patch = commands::patch_template(view, &json!({"spec": {"affinity": rule}}));
    let fix = advice![
        "allow the servers to share the node. Later, move them one at a time: \
         docs/runbook.md#a-disk-or-node-is-permanently-lost",
        patch
    ];
    Finding::per_server(view, "pod", |server| {
        let affinity = conflicting_volume_affinity(view, server)?;
        Some((
            format!("its volume requires a node with {affinity}"),
            fix.clone(),
        ))
    })
}

pub fn data_diverged(view: &View) -> Option<Finding> {
    Finding::per_server(view, "pod", |server| {
        let (server_log, leader_log) = (server.last_log()?, view.leader()?.last_log()?);
        let lost = format!("--lost={}", server.name);
        let fix = advice![
            "export its KV entries and compare them with those on the leader",
            commands::export_keys(view, &server.name),
            commands::rescue_with(view, &lost, "only then discard its data")
        ];
        let details = format!(
            "its last log entry is (term, index) {server_log:?}, but the leader's is {leader_log:?}"
        );
        view.has_diverged(server).then_some((details, fix))
    })
}

#[cfg(test)]
pub(super) mod tests;
