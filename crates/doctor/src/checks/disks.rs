//! Checks for why servers with intact data are failing. Each check quotes its evidence and works
//! without a token.

use super::check::Finding;
use super::fixes::{commented_out, doubled};
use super::logs::wrong_datacenter;
use super::manifests::{needs_leader, selects};
use crate::cluster::{ClusterState, PodState, Server, WriteAvailability, names};
use convene_consul::log::LogPattern;
use convene_consul::recovery::WAL_SEGMENT_SIZE;
use convene_kubernetes::LogLine;
use convene_network::certificate::CA_EXPIRY_WARNING;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::jiff::SignedDuration;
use kube::ResourceExt;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::Path;

/// Bounds on how long before expiry a server certificate is reported. The
/// `ConsulCertificateExpires` alert uses the upper bound.
const MIN_CERTIFICATE_WARNING: SignedDuration = SignedDuration::from_mins(15);
const MAX_CERTIFICATE_WARNING: SignedDuration = SignedDuration::from_hours(14 * 24);
/// The disk usage, in percent, at which a disk is reported as nearly full.
const NEARLY_FULL_PERCENT: u8 = 90;
/// How long after a container starts its RPC port is certainly open. Includes Raft's 10 s timeout,
/// because a failed dial is logged that long after it began.
const PORT_OPEN_DELAY: SignedDuration = SignedDuration::from_secs(20);
/// How long a failed liveness probe can explain a restart. The kubelet's backoff can be five
/// minutes.
const PROBE_FAILURE_WINDOW: SignedDuration = SignedDuration::from_mins(6);
/// Kubernetes' default `failureThreshold` for probes.
const DEFAULT_FAILURE_THRESHOLD: i32 = 3;

pub fn disk_full(view: &ClusterState) -> Option<Finding> {
    view.per_server_finding("pod", |server| {
        Some((why_full(view, server)?, disk_space_fix(view, server)))
    })
}

/// Returns the evidence that a server's disk is full, if there is any.
fn why_full(view: &ClusterState, server: &Server) -> Option<String> {
    // The Raft log tries to create its next segment only once, and stays sealed if that fails. So
    // its error may be stale: ignore it if the disk now has room.
    let line = view.recent_log_line(server, LogPattern::NoSpace);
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
fn sealed_log_line<'a>(view: &ClusterState, server: &'a Server) -> Option<&'a LogLine> {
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
pub fn servers_with_sealed_log(view: &ClusterState) -> Vec<&Server> {
    (view.servers.iter())
        .filter(|server| {
            sealed_log_line(view, server).is_some() && why_full(view, server).is_none()
        })
        .collect()
}

pub fn log_sealed(view: &ClusterState) -> Option<Finding> {
    let servers = servers_with_sealed_log(view);
    let line = sealed_log_line(view, servers.first()?)?;
    let fix = format!(
        "# this backs up the data and restarts the agents. Under convene run, they restart \
         automatically\n{}",
        view.rescue_command()
    );
    Some(view.finding(format!("{}: {}", names(servers), line.text), fix))
}

pub fn log_stalled(view: &ClusterState) -> Option<Finding> {
    view.per_server_finding("pod", |server| {
        // Ignore a stall just after a restart, when the leader's backoff can delay replication by
        // 10 s.
        let has_just_started = server.started.is_some_and(|time| view.is_recent(time));
        let is_explained =
            why_full(view, server).is_some() || sealed_log_line(view, server).is_some();
        let details = match server.disk_wait_seconds {
            Some(seconds) if server.is_disk_hung() => {
                format!("a disk write has been pending for {seconds} s")
            }
            _ if server.is_stalled && !has_just_started && !is_explained => {
                "its Raft log is stalled behind the leader's".to_owned()
            }
            _ => return None,
        };
        let fix = format!(
            "# do not stop any other server. A server that is loading a large snapshot recovers \
             automatically. Otherwise repair its disk: docs/runbook.md#a-disk-hangs\n{}",
            view.kubectl(&format!("describe pod {}", server.name))
        );
        Some((details, fix))
    })
}

fn used_percent(server: &Server) -> Option<u8> {
    server.disk.get()?.used_percent
}

pub fn disk_nearly_full(view: &ClusterState) -> Option<Finding> {
    view.per_server_finding("pod", |server| {
        let percent = used_percent(server).filter(|percent| {
            *percent >= NEARLY_FULL_PERCENT && why_full(view, server).is_none()
        })?;
        Some((
            format!("the disk is {percent}% full"),
            disk_space_fix(view, server),
        ))
    })
}

/// Returns the fix for a full disk. The fix first backs up any reachable server, with a KV export
/// because a snapshot would need space on the same disk.
fn disk_space_fix(view: &ClusterState, server: &Server) -> String {
    let (source, data_dir) = (view.reachable_server(), view.objects.data_path());
    let backup_commands = format!(
        "# first back up the KV store and the data directory. Do not delete a Pod while its disk \
         is full. Once there is space, the agent may need a restart: \
         docs/runbook.md#the-disk-is-full\n\
         {} >{source}-keys.json\n\
         {} >{source}.tar && tar tf {source}.tar >/dev/null",
        view.exec_with_token(source, "consul kv export -stale"),
        view.exec(source, &format!("tar c -h -C {data_dir} raft")),
    );
    let mut claims = view.objects.claims.items_or_empty().iter();
    let claim = claims.find(|pvc| {
        server
            .claim()
            .is_some_and(|server_claim| server_claim.name == pvc.name_any())
    });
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
        let next_step = if server.keeps_data() {
            "then free space on this volume"
        } else {
            "then give the StatefulSet a larger volume. The new Pods start empty, so import the \
             KV entries: consul kv import @FILE"
        };
        return format!("{backup_commands}\n# {next_step}");
    };
    let change = json!({"spec": {"resources": {"requests": {"storage": doubled_size}}}});
    let expand_command = view.kubectl(&format!("patch pvc {} -p '{change}'", claim.name_any()));
    format!(
        "{backup_commands}\n# then expand the PVCs: docs/operate.md#larger-disks\n{expand_command}"
    )
}

pub fn certificate_rejected(view: &ClusterState) -> Option<Finding> {
    // Certificates contain the datacenter's name, so a wrong datacenter causes certificate errors
    // too. Report only that root cause.
    if wrong_datacenter(view).is_some() {
        return None;
    }
    // A healthy cluster can log certificate errors briefly during a rotation. So while writes
    // succeed, require the error to repeat.
    let line = match view.writes() {
        WriteAvailability::Accepted => {
            view.repeated_log_line(|line| LogPattern::CertificateRejected.matches(line))
        }
        _ => view.servers.iter().find_map(|server| {
            Some(
                view.recent_log_line(server, LogPattern::CertificateRejected)?
                    .text
                    .as_str(),
            )
        }),
    };
    let expiry_message = view.servers.iter().find_map(|server| {
        let expiry = server
            .disk
            .get()?
            .certificate_expiry
            .filter(|expiry| *expiry < view.now)?;
        Some(format!(
            "the certificate of {} expired at {expiry}",
            server.name
        ))
    });
    let details: Vec<_> = expiry_message.as_deref().into_iter().chain(line).collect();
    details.first()?;
    let fix = if view.objects.consul_secure_pod.is_some() {
        let delete_command = view.kubectl(
            "delete secret -l app.kubernetes.io/managed-by=consul-secure \
             --field-selector metadata.name=consul-server-tls",
        );
        format!(
            "# if you manage the Secret consul-server-tls yourself, put a valid certificate into \
             it\n\
             # otherwise consul-secure issues a new certificate within a minute, and the servers \
             reload it\n\
             {delete_command}\n\
             # if this does not help, check what consul-secure is waiting for\n{}",
            view.consul_secure_log_command()
        )
    } else {
        let suspects = servers_with_suspect_certificate(view);
        format!(
            "# put a valid certificate into {}, signed by a CA that all servers trust. If you \
             have the CA files, create one with: consul tls cert create -server\n\
             # then restart the servers that use it\n{}",
            certificate_locations(view, &suspects),
            view.delete_pods_command(&suspects)
        )
    };
    Some(view.finding(details.join("\n"), fix))
}

/// Returns the servers whose certificates may be invalid: those with an expired certificate or
/// without a leader, or else all servers.
fn servers_with_suspect_certificate(view: &ClusterState) -> Vec<&Server> {
    let suspects: Vec<_> = view
        .servers
        .iter()
        .filter(|server| {
            let expiry = server.disk.get().and_then(|disk| disk.certificate_expiry);
            !server.reports_leader() || expiry.is_some_and(|expiry| expiry < view.now)
        })
        .collect();
    if suspects.is_empty() {
        return view.servers.iter().collect();
    }
    suspects
}

fn certificate_locations(view: &ClusterState, servers: &[&Server]) -> String {
    let locations: BTreeSet<_> = servers
        .iter()
        .filter_map(|server| certificate_location(view, server))
        .collect();
    if locations.is_empty() {
        return format!("the files of {}", names(servers.iter().copied()));
    }
    Vec::from_iter(locations).join(", ")
}

/// Describes where a server's certificate is stored: its file, and its Secret if any.
fn certificate_location(view: &ClusterState, server: &Server) -> Option<String> {
    let file = server.settings.rpc_tls.as_ref()?.cert_file.as_deref()?;
    let secret = view
        .objects
        .container
        .volume_mounts
        .iter()
        .flatten()
        .filter(|mount| file.starts_with(Path::new(&mount.mount_path)))
        .find_map(|mount| {
            let mut volumes = view.objects.pod_spec.volumes.iter().flatten();
            volumes
                .find(|volume| volume.name == mount.name)?
                .secret
                .clone()?
                .secret_name
        });
    let secret = secret.map(|name| format!(" of the Secret {name}"));
    Some(format!(
        "the file {}{}",
        file.display(),
        secret.unwrap_or_default()
    ))
}

/// Finds a certificate in the last quarter of its lifetime. cert-manager renews when a third is
/// left, so short-lived certificates alone do not trigger this.
pub fn certificate_expiring(view: &ClusterState) -> Option<Finding> {
    view.per_server_finding("pod", |server| {
        let disk = server.disk.get()?;
        let expiry = disk
            .certificate_expiry
            .filter(|expiry| *expiry >= view.now)?;
        let quarter_lifetime = disk.certificate_lifetime? / 4;
        let warning_period =
            quarter_lifetime.clamp(MIN_CERTIFICATE_WARNING, MAX_CERTIFICATE_WARNING);
        let fix = format!(
            "renew {}: docs/security.md#a-new-certificate-or-agents-token",
            certificate_locations(view, &[server])
        );
        (expiry.duration_since(view.now) < warning_period)
            .then(|| (format!("it expires at {expiry}"), fix))
    })
}

pub fn ca_expiring(view: &ClusterState) -> Option<Finding> {
    let expiry = view
        .servers
        .iter()
        .filter_map(|server| server.disk.get()?.ca_expiry)
        .min()
        .filter(|expiry| expiry.duration_since(view.now) < CA_EXPIRY_WARNING)?;
    Some(view.finding(
        format!("it expires at {expiry}"),
        "rotate the CA before it expires: docs/security.md#a-new-certificate-authority",
    ))
}

pub fn server_port_closed(view: &ClusterState) -> Option<Finding> {
    if view.accepts_writes() {
        return None;
    }
    // Consider only errors about the current address of a server whose port should already have
    // been open when the error was logged.
    let (line, port) = (view.servers.iter().flat_map(Server::unresolved_log).rev())
        .filter(|line| {
            view.is_recent(line.time) && LogPattern::VoteNotDelivered.matches(&line.text)
        })
        .find_map(|line| {
            let (_, error) = line.text.split_once("error")?;
            let target = view.servers_with_data().find(|server| {
                let port = server.settings.server_port;
                let address = server
                    .addresses
                    .first()
                    .map(|ip| std::net::SocketAddr::new(*ip, port));
                address.is_some_and(|address| error.contains(&format!("{address}: ")))
                    && server
                        .started
                        .is_some_and(|started| line.time.duration_since(started) > PORT_OPEN_DELAY)
            })?;
            Some((&line.text, target.settings.server_port))
        })?;
    let labels = view.objects.pod_labels();
    let fixes: Vec<_> = view
        .objects
        .policies
        .items_or_empty()
        .iter()
        .filter(|policy| {
            let selector = policy
                .spec
                .as_ref()
                .and_then(|spec| spec.pod_selector.as_ref());
            selector.is_none_or(|selector| selects(&selector.match_labels, &labels))
        })
        .map(|policy| allow_servers_command(view, policy))
        .collect();
    let fix = match view.objects.policies.why_unknown() {
        Some(why) => {
            format!("open port {port} between the servers. NetworkPolicies were not checked: {why}")
        }
        None if fixes.is_empty() => {
            format!(
                "no NetworkPolicy selects the servers: open port {port} in the firewall between \
                 their nodes"
            )
        }
        None => fixes.join("\n"),
    };
    Some(view.finding(line, fix))
}

/// Returns the command that patches a NetworkPolicy to allow traffic between the servers.
fn allow_servers_command(view: &ClusterState, policy: &NetworkPolicy) -> String {
    let spec = json!(policy.spec);
    let mut change = serde_json::Map::new();
    // Add a rule for both directions. That is harmless, because rules for a direction that is not
    // in `policyTypes` have no effect.
    for (direction, peers) in [("ingress", "from"), ("egress", "to")] {
        let rules = spec
            .get(direction)
            .and_then(|rules| rules.as_array().cloned());
        let mut rules = rules.unwrap_or_default();
        rules.push(json!({peers: [{"podSelector": view.objects.stateful_set.selector}]}));
        change.insert(direction.to_owned(), rules.into());
    }
    view.patch(
        &format!("networkpolicy/{}", policy.name_any()),
        &json!({ "spec": change }),
    )
}

/// Returns the log line showing that an agent lacks permission to open its data.
pub fn data_permission_error<'a>(view: &ClusterState, server: &'a Server) -> Option<&'a str> {
    let data_dir = view.objects.data_path();
    let mut lines = server
        .unresolved_log()
        .iter()
        .map(|line| line.text.as_str());
    let line =
        lines.rfind(|line| LogPattern::FileForbidden.matches(line) && line.contains(&data_dir));
    line.filter(|_| server.agent.get().is_none())
}

pub fn data_not_readable(view: &ClusterState) -> Option<Finding> {
    let objects = &view.objects;
    // The mount is the same for all servers, so the server name can be empty.
    let (mount, _) = objects.data_volume(&objects.pod_spec_of(""))?;
    let container_context = objects
        .container
        .security_context
        .clone()
        .unwrap_or_default();
    let pod_context = objects
        .pod_spec
        .security_context
        .clone()
        .unwrap_or_default();
    // The default, 100, is the UID of the user `consul` in Consul's image.
    let user = container_context
        .run_as_user
        .or(pod_context.run_as_user)
        .unwrap_or(100);
    let chown_container = json!({
        "name": "own-data",
        "image": objects.container.image,
        "command": ["chown", "-R", user.to_string(), objects.data_path()],
        "securityContext": {"runAsUser": 0, "runAsNonRoot": false},
        "volumeMounts": [mount],
        "resources": objects.container.resources.clone().unwrap_or_default(),
    });
    let fix = format!(
        "# this init container changes the owner of the files. Remove it once all servers are \
         healthy\n{}",
        view.patch_template_commands(&json!({"spec": {"initContainers": [chown_container]}}))
    );
    view.per_server_finding("pod", |server| {
        let line = data_permission_error(view, server)?;
        Some((format!("runs as user {user}: {line}"), fix.clone()))
    })
}

pub fn probe_kills_servers(view: &ClusterState) -> Option<Finding> {
    // A probe that needs a leader fails during every outage, so its failure is a symptom. It counts
    // as the cause only if ACLs deny the probe.
    let needs_leader = needs_leader(&view.objects.container.liveness_probe);
    let liveness = view.objects.container.liveness_probe.as_ref()?;
    let threshold = liveness
        .failure_threshold
        .unwrap_or(DEFAULT_FAILURE_THRESHOLD);
    let none_is_ready = view.servers.iter().all(|server| !server.is_ready);
    let message = view
        .servers
        .iter()
        .filter(|server| server.start_count > 1)
        .find_map(|server| {
            server
                .warning_events
                .items_or_empty()
                .iter()
                .rev()
                .find_map(|event| {
                    let (message, time) =
                        (event.message.as_ref()?, event.last_timestamp.as_ref()?.0);
                    // Restarting a hung server is correct. The probe is at fault only if it fails
                    // while the agent responds, or if no server is ready.
                    let fails_while_responsive = server.agent.get().is_some()
                        && Some(time) > server.started
                        && view.is_recent(time);
                    // A probe can fail once or twice during any restart, so require
                    // `failureThreshold` failures.
                    let is_cause = message.starts_with("Liveness probe failed")
                        && event.count.unwrap_or(1) >= threshold
                        && (LogPattern::Denied.matches(message) || !needs_leader)
                        && (fails_while_responsive
                            || none_is_ready && view.is_within(PROBE_FAILURE_WINDOW, time));
                    is_cause.then_some(message)
                })
        })?;
    let port = view.servers.first()?.settings.server_port;
    let probe = json!({"exec": null, "httpGet": null, "tcpSocket": {"port": port}});
    let mut container = json!({"name": view.objects.container.name, "livenessProbe": probe});
    let mut fix = String::new();
    if LogPattern::Denied.matches(message) {
        fix = format!(
            "# ACLs deny the probes. If ACLs are not bootstrapped yet, create the initial \
             management token and store it safely\n\
             {}\n",
            view.consul_cli("acl bootstrap")
        );
        container
            .as_object_mut()?
            .insert("readinessProbe".into(), probe);
    }
    fix += "# this probe needs neither a token nor a leader\n";
    fix += &view.patch_template_commands(&json!({"spec": {"containers": [container]}}));
    Some(view.finding(message.trim(), fix))
}

/// Returns the node affinity of an unscheduled Pod's volume, if another server's volume has the
/// same affinity and Pod anti-affinity blocks scheduling.
pub fn conflicting_volume_affinity<'a>(
    view: &ClusterState,
    server: &'a Server,
) -> Option<&'a String> {
    let PodState::Unscheduled(why) = &server.state else {
        return None;
    };
    let affinity = server.claim()?.nodes.get()?.as_ref()?;
    let mut scheduled_servers = view.servers.iter().filter(|other| other.node.is_some());
    let is_shared = scheduled_servers
        .any(|other| other.claim().and_then(|claim| claim.nodes.get()?.as_ref()) == Some(affinity));
    (is_shared && why.contains("anti-affinity")).then_some(affinity)
}

pub fn volumes_on_one_node(view: &ClusterState) -> Option<Finding> {
    let rule = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": null}});
    let patch = view.patch_template_commands(&json!({"spec": {"affinity": rule}}));
    let fix = format!(
        "# allow the servers to share the node. Later, move them one at a time: \
         docs/runbook.md#a-disk-or-node-is-permanently-lost\n\
         {patch}"
    );
    view.per_server_finding("pod", |server| {
        let affinity = conflicting_volume_affinity(view, server)?;
        Some((
            format!("its volume requires a node with {affinity}"),
            fix.clone(),
        ))
    })
}

pub fn data_diverged(view: &ClusterState) -> Option<Finding> {
    view.per_server_finding("pod", |server| {
        let (server_log, leader_log) = (server.last_log()?, view.leader()?.last_log()?);
        let declare_lost = format!("{} --lost={}", view.rescue_command(), server.name);
        let fix = format!(
            "# export its KV entries and compare them with those on the leader\n\
             {} >{}-keys.json\n\
             # only then discard its data\n{}",
            view.exec_with_token(&server.name, "consul kv export -stale"),
            server.name,
            commented_out(&declare_lost)
        );
        let details = format!(
            "its last log entry is (term, index) {server_log:?}, but the leader's is {leader_log:?}"
        );
        view.has_diverged(server).then_some((details, fix))
    })
}

#[cfg(test)]
pub(super) mod tests;
