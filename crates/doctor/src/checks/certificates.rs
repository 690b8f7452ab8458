//! Checks for TLS certificates that are rejected, unsupported or about to expire.

use super::check::Finding;
use super::commands;
use super::log_search::{recent_log_line_where, repeated_log_line};
use super::wiring::diagnosed_by_servers;
use convene_cluster::model::{Server, View, names};
use convene_consul::log::{LogPattern, sender_ip};
use convene_network::certificate::{CA_EXPIRY_WARNING, REISSUE_COMMAND, REISSUE_PRECAUTION};
use convene_pod::volumes::{mount_at, volume_of};
use convene_report::{Advice, Reason, advice};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use std::collections::BTreeSet;
use std::path::Path;

/// Bounds on how long before expiry a server certificate is reported. The
/// `ConsulCertificateExpires` alert uses the upper bound.
const MIN_CERTIFICATE_WARNING: SignedDuration = SignedDuration::from_mins(15);
const MAX_CERTIFICATE_WARNING: SignedDuration = SignedDuration::from_hours(14 * 24);

pub fn certificate_rejected(view: &View) -> Option<Finding> {
    let line = ongoing_error(view, |line| LogPattern::CertificateRejected.matches(line));
    // A client agent can cause this line too, so on its own it counts only if a server sent it.
    let usage_line = ongoing_error(view, |text| {
        LogPattern::IncompatibleKeyUsage.matches(text)
            && (line.is_some() || is_from_a_server(view, text))
    });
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
    let usage_message = usage_line.map(|line| {
        format!("the certificate must allow both server and client authentication: {line}")
    });
    let details = [expiry_message.as_deref(), usage_message.as_deref(), line];
    let details = Vec::from_iter(details.into_iter().flatten());
    if details.is_empty() {
        return None;
    }
    let fix = if view.objects.consul_secure_pod.is_some() {
        advice![
            "if you manage the Secret consul-server-tls yourself, put a valid certificate into it",
            "otherwise consul-secure issues a new certificate within a minute, and the servers \
             reload it",
            commands::delete_server_certificate(view),
            "if this does not help, check what consul-secure is waiting for",
            commands::consul_secure_logs(view)
        ]
    } else {
        let suspects = servers_with_suspect_certificate(view);
        advice![
            format!(
                "put a valid certificate into {}, signed by a CA that all servers trust. If you \
                 have the CA files, create one with:",
                certificate_locations(view, &suspects)
            ),
            create_certificate_command(view),
            load_certificate_fix(view, &suspects)
        ]
    };
    Some(Finding::for_stateful_set(view, details.join("\n"), fix))
}

/// Reports certificates that Consul accepts but convene cannot use. It covers servers without
/// convene too, so that users can reissue before they adopt it.
pub fn certificate_unsupported(view: &View) -> Option<Finding> {
    let (servers, details): (Vec<_>, Vec<_>) = view
        .servers
        .iter()
        .filter_map(|server| {
            let cause = server.disk.get()?.unsupported_certificate?;
            Some((server, format!("{}: {cause}", server.name)))
        })
        .unzip();
    if servers.is_empty() {
        return None;
    }
    let load = if has_sub_path(view, &servers) {
        advice![
            "the kubelet never updates a subPath mount",
            commands::delete_pods(view, &servers)
        ]
    } else {
        reload_fix(view)
    };
    let fix = advice![
        "reissue each certificate with the same CA, key and names. This needs OpenSSL 3",
        Advice::command(REISSUE_COMMAND),
        REISSUE_PRECAUTION,
        format!("put new.pem into {}", certificate_locations(view, &servers)),
        load
    ];
    Some(Finding::for_stateful_set(view, details.join("\n"), fix))
}

/// Reports TLS files that `convene discover` cannot use, unless [`certificate_unsupported`] has a
/// more specific fix.
pub fn tls_files_unusable(view: &View) -> Option<Finding> {
    if certificate_unsupported(view).is_some() {
        return None;
    }
    let (servers, details) = diagnosed_by_servers(view, Reason::CertificateUnusable)?;
    let fix = advice![
        format!(
            "before any server restarts, correct {}, its key or the CA file",
            certificate_locations(view, &servers)
        ),
        load_certificate_fix(view, &servers)
    ];
    Some(Finding::for_stateful_set(view, details, fix))
}

/// Returns a recent log line that matches. A healthy cluster can log certificate errors briefly
/// during a rotation, so while writes succeed, the line must repeat.
fn ongoing_error(view: &View, matches: impl Fn(&str) -> bool) -> Option<&str> {
    if view.accepts_writes() {
        return repeated_log_line(view, matches);
    }
    let mut servers = view.servers.iter();
    let line = servers.find_map(|server| recent_log_line_where(view, server, &matches))?;
    Some(&line.text)
}

fn is_from_a_server(view: &View, line: &str) -> bool {
    sender_ip(line).is_some_and(|ip| view.servers.iter().any(|it| it.addresses.contains(&ip)))
}

/// Returns the steps that make the servers present a renewed certificate. All of them must, because
/// a running server keeps its old one, and a restarted server cannot join while they do.
fn load_certificate_fix(view: &View, suspects: &[&Server]) -> Advice {
    if has_sub_path(view, suspects) {
        return advice![
            "then restart these servers, because the kubelet never updates a subPath mount. Writes \
             can pause until they are back",
            commands::delete_together(view, suspects)
        ];
    }
    reload_fix(view)
}

/// Returns the steps that reload every server's certificate without a restart.
fn reload_fix(view: &View) -> Advice {
    let reloads = view
        .servers
        .iter()
        .map(|it| commands::reload(view, &it.name));
    advice![
        "wait two minutes for the kubelet to update that file. Then reload every server, or \
         restart it if its image has no pidof",
        Advice::from_iter(reloads)
    ]
}

/// Whether any of these servers mounts its certificate with a `subPath`.
fn has_sub_path(view: &View, servers: &[&Server]) -> bool {
    servers
        .iter()
        .filter_map(|server| mount_at(view.objects.container(), certificate_file(server)?))
        .any(|mount| mount.sub_path.is_some() || mount.sub_path_expr.is_some())
}

fn certificate_file(server: &Server) -> Option<&Path> {
    server.settings.rpc_tls.as_ref()?.cert_file.as_deref()
}

/// Returns the command that issues a certificate for the servers' datacenter and domain. It names
/// the CA files, because Consul would otherwise derive their names from the domain.
fn create_certificate_command(view: &View) -> Advice {
    let name = view
        .servers
        .iter()
        .filter(|server| server.disk.get().is_some())
        .map(|server| &server.settings.rpc_server_name)
        .find(|name| {
            name.chars()
                .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        });
    let (datacenter, domain) = name
        .and_then(|name| name.strip_prefix("server.")?.split_once('.'))
        .unwrap_or(("DATACENTER", "DOMAIN"));
    Advice::example(format!(
        "consul tls cert create -server -dc={datacenter} -domain={domain} -ca=CA_FILE -key=CA_KEY_FILE"
    ))
}

/// Returns the servers whose certificates may be invalid: those with an expired certificate or
/// without a leader, or else all servers.
fn servers_with_suspect_certificate(view: &View) -> Vec<&Server> {
    let suspects = view.servers_where(|server| {
        let expiry = server.disk.get().and_then(|disk| disk.certificate_expiry);
        !server.reports_leader() || expiry.is_some_and(|expiry| expiry < view.now)
    });
    if suspects.is_empty() {
        return view.servers.iter().collect();
    }
    suspects
}

fn certificate_locations(view: &View, servers: &[&Server]) -> String {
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
fn certificate_location(view: &View, server: &Server) -> Option<String> {
    let file = certificate_file(server)?;
    let secret = mount_at(view.objects.container(), file).and_then(|mount| {
        volume_of(view.objects.pod_spec(), mount)?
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
pub fn certificate_expiring(view: &View) -> Option<Finding> {
    Finding::per_server(view, "pod", |server| {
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
            .then(|| (format!("it expires at {expiry}"), fix.into()))
    })
}

pub fn ca_expiring(view: &View) -> Option<Finding> {
    let expiry = earliest_ca_expiry(view)
        .filter(|expiry| (view.now..view.now + CA_EXPIRY_WARNING).contains(expiry))?;
    let mut fix =
        advice!["rotate the CA before it expires: docs/security.md#a-new-certificate-authority"];
    if view.objects.consul_secure_pod.is_some() {
        fix = advice![
            fix,
            Advice::command(commands::convene_command(view, "rotate ca trust"))
        ];
    }
    Some(Finding::for_stateful_set(
        view,
        format!("it expires at {expiry}"),
        fix,
    ))
}

pub fn ca_expired(view: &View) -> Option<Finding> {
    let expiry = earliest_ca_expiry(view).filter(|expiry| *expiry < view.now)?;
    let fix = if view.objects.consul_secure_pod.is_some() {
        advice![
            "rotate the CA: docs/security.md#if-the-ca-has-already-expired",
            Advice::command(commands::convene_command(view, "rotate ca trust --force"))
        ]
    } else {
        let servers = Vec::from_iter(&view.servers);
        advice![
            "create a new CA, and add it to the CA file of every agent and application:",
            Advice::example("consul tls ca create"),
            format!(
                "put a certificate from the new CA into {}:",
                certificate_locations(view, &servers)
            ),
            create_certificate_command(view),
            load_certificate_fix(view, &servers)
        ]
    };
    let details = format!("it expired at {expiry}");
    Some(Finding::for_stateful_set(view, details, fix))
}

fn earliest_ca_expiry(view: &View) -> Option<Timestamp> {
    view.servers
        .iter()
        .filter_map(|server| server.disk.get()?.ca_expiry)
        .min()
}

#[cfg(test)]
pub(super) mod tests {
    use crate::checks::Severity;
    use crate::checks::fixtures::*;
    use convene_network::certificate::Unsupported;

    pub const CASES: &[CheckCase] = &[
        (
            "CertificateRejected",
            |view| {
                log(
                    view,
                    "agent: error getting server health from server: error=\"x509: certificate has expired\"",
                )
            },
            |view| {
                log(
                    view,
                    "agent: Failed to check for updates: error=\"x509: certificate signed by unknown authority\"",
                )
            },
        ),
        (
            "CertificateRejected",
            |view| disk(view, 1).certificate_expiry = JUST_NOW.parse().ok(),
            |view| disk(view, 1).certificate_expiry = "2026-01-02T00:00:00Z".parse().ok(),
        ),
        (
            "CertificateRejected",
            |view| log(view, &key_usage_error(&address(2).ip().to_string())),
            // A client agent's certificate.
            |view| log(view, &key_usage_error("10.9.9.9")),
        ),
        (
            "CertificateEnds",
            |view| set_certificate(view, "312h", "8760h"),
            |view| set_certificate(view, "360h", "8760h"),
        ),
        (
            "CertificateEnds",
            |view| set_certificate(view, "9m", "10m"),
            |view| set_certificate(view, "8h", "24h"),
        ),
        (
            "CertificateUnusable",
            |view| disk(view, 1).unsupported_certificate = Some(Unsupported::Version1),
            |view| set_certificate(view, "8000h", "8760h"),
        ),
        (
            "CertificateUnusable",
            |view| set_diagnosis(view, "CertificateUnusable"),
            |view| view.servers[1].diagnoses = Some(Vec::new()),
        ),
        (
            "AuthorityEnds",
            |view| disk(view, 1).ca_expiry = "2026-03-31T00:00:00Z".parse().ok(),
            |view| disk(view, 1).ca_expiry = "2026-04-02T00:00:00Z".parse().ok(),
        ),
        (
            "AuthorityEnds",
            |view| disk(view, 1).ca_expiry = JUST_NOW.parse().ok(),
            |view| disk(view, 1).ca_expiry = None,
        ),
    ];

    fn key_usage_error(sender: &str) -> String {
        format!(
            "[ERROR] agent.server.rpc: failed to read byte: conn=from={sender}:41234 error=\"tls: \
             failed to verify certificate: x509: certificate specifies an incompatible key usage\""
        )
    }

    #[test]
    fn key_usage_error_of_the_receiving_server_is_quoted() {
        let mut view = example_cluster(3);
        let of_sender =
            "agent.server.raft: failed to heartbeat: remote error: tls: bad certificate";
        let of_receiver = key_usage_error("10.9.9.9");
        log(&mut view, &format!("{of_receiver}\n{of_sender}"));
        let message = super::certificate_rejected(&view).unwrap().message;
        assert!(message.contains(&of_receiver), "{message}");
    }

    /// Server 2 has restarted with a renewed certificate, and rejects those of the others.
    fn after_one_restart() -> View {
        let mut view = example_cluster(3);
        log(
            &mut view,
            "error getting server health: x509: certificate has expired",
        );
        for server in &mut view.servers {
            server.settings.rpc_tls = Some(convene_consul::credentials::Tls {
                cert_file: Some("/tls/cert.pem".into()),
                ..Default::default()
            });
        }
        agent(&mut view, 2).leader = None;
        view.servers[2].is_stalled = true;
        view
    }

    #[test]
    fn certificate_fix_reloads_every_server_and_blames_no_disk() {
        let view = after_one_restart();
        assert_eq!(reported_checks(&view), ["CertificateRejected"]);
        let fix = findings(&view).remove(0).1.fix.to_string();
        assert_eq!(fix.matches("kill -HUP").count(), 3, "{fix}");
        assert!(!fix.contains("delete pod"), "{fix}");
    }

    #[test]
    fn expired_ca_explains_rejected_certificates() {
        for has_consul_secure in [false, true] {
            let mut view = after_one_restart();
            if has_consul_secure {
                add_consul_secure(&mut view);
            }
            disk(&mut view, 1).ca_expiry = JUST_NOW.parse().ok();
            set_diagnosis(&mut view, "CertificateUnusable");
            assert_eq!(severities(&view, "AuthorityEnds"), [Severity::Error]);
            assert_eq!(crate::checks::causes(&view).len(), 1);
            assert!(!advises(&view, "delete secret"));
            assert_eq!(advises(&view, "kill -HUP"), !has_consul_secure);
        }
    }

    /// The servers keep their connections, so the cluster can outlive its CA for a while.
    #[test]
    fn ca_is_a_warning_before_its_expiry_and_an_error_afterwards() {
        for (expiry, severity) in [
            ("2026-01-02T00:00:00Z", Severity::Warning),
            (JUST_NOW, Severity::Error),
        ] {
            let mut view = example_cluster(3);
            disk(&mut view, 1).ca_expiry = expiry.parse().ok();
            assert_eq!(severities(&view, "AuthorityEnds"), [severity]);
        }
    }

    #[test]
    fn certificate_in_a_sub_path_needs_a_restart() {
        let mut view = after_one_restart();
        let mount = json!({"name": "tls", "mountPath": "/tls/cert.pem", "subPath": "cert.pem"});
        view.edit_container(|it| it.volume_mounts.get_or_insert_default().push(typed(mount)));
        for number in [0, 1] {
            disk(&mut view, number).certificate_expiry = LONG_AGO.parse().ok();
        }
        assert!(advises(&view, "delete pod consul-server-0 consul-server-1"));
        assert!(advises(&view, "--wait=false"));
    }

    #[test]
    fn hung_disk_is_reported_next_to_a_certificate_error() {
        let mut view = after_one_restart();
        view.servers[2].disk_wait_seconds = Some(30);
        assert_eq!(
            reported_checks(&view),
            ["NotStoring", "CertificateRejected"]
        );
    }

    /// Gives server 1 a certificate that expires after `remaining`, out of a total `lifetime`.
    fn set_certificate(view: &mut View, remaining: &str, lifetime: &str) {
        let remaining: k8s_openapi::jiff::SignedDuration = remaining.parse().unwrap();
        disk(view, 1).certificate_expiry = Some(view.now + remaining);
        disk(view, 1).certificate_lifetime = lifetime.parse().ok();
    }

    #[test]
    fn suggested_certificate_has_the_datacenter_and_domain_of_the_servers() {
        for (domain, expected) in [
            ("-domain=cluster.local.", "-dc=eu1 -domain=cluster.local "),
            ("-domain=$(DOMAIN)", "-dc=DATACENTER -domain=DOMAIN "),
        ] {
            let mut view = example_cluster(3);
            for server in &mut view.servers {
                server.settings = Settings::read(["agent", "-datacenter=eu1", domain], []);
            }
            log(
                &mut view,
                "agent.server.raft: error=\"x509: certificate is not valid\"",
            );
            assert_eq!(reported_checks(&view), ["CertificateRejected"]);
            assert!(advises(&view, expected), "{:?}", findings(&view));
        }
    }
}
