//! Tests a shutdown under faults: a failing Kubernetes API, an abandoned restart lock, and a
//! cluster that cannot commit.

mod ownership;
mod revert;

use super::rejoin::pruned::serve_pruning_leader;
use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::channel;
use std::thread::sleep;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use support::fake_agent::write_file;
use support::http::{MockRequest, serve};
use support::kubernetes::Kubernetes;
use support::mock_agent::{healthy, serve_agent};
use support::rpc::serve_peer;
use support::server::{LocalServer, new_ip};
use support::stateful_set::{LOCK, MARKER, api, installed, scale};
use support::wait::in_parallel;

const NAME: &str = "consul-server-2";
const SIBLINGS: [&str; 2] = ["consul-server-0", "consul-server-1"];
const EXTERNAL: [&str; 3] = ["vm-a", "vm-b", "vm-c"];

/// A mock leader in a StatefulSet of three, whose Pod is being deleted.
struct TerminatingLeader {
    kubernetes: Kubernetes,
    server: LocalServer,
    /// Counts the requests for the Pod. A waiting shutdown makes one per observation.
    polls: Arc<AtomicUsize>,
}

impl TerminatingLeader {
    /// The leader's last log index is 9, and that of its `followers` is `replicated`.
    fn new(followers: &[&str], replicated: u64) -> Self {
        let (kubernetes, mut server) = (api(), LocalServer::new(NAME));
        let mut peers = vec![(NAME, server.ip)];
        peers.extend(followers.iter().map(|name| (*name, new_ip())));
        let mut responses = responses(&server, &peers);
        for (name, ip) in peers {
            let index = if name == NAME { 9 } else { replicated };
            responses["Status.RaftStats"] = json!({"LastTerm": 1, "LastIndex": index});
            serve_peer(ip, responses.clone());
        }
        let address = SocketAddr::new(server.ip, 8500);
        serve_agent(address, responses);

        kubernetes.create_stateful_set("consul-server", &[server.ip; 3]);
        kubernetes.terminate(NAME);
        let polls = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&polls);
        let counting =
            kubernetes.serve_with_handler(SocketAddr::new(new_ip(), 6443), move |api, request| {
                counter.fetch_add(usize::from(request.path.ends_with(NAME)), SeqCst);
                Some(api.handle(request))
            });
        server
            .in_kubernetes(&counting)
            .set("CONSUL_HTTP_ADDR", &address.to_string());
        let this = Self {
            kubernetes,
            server,
            polls,
        };
        this.advertise(this.server.ip, true);
        this
    }

    fn advertise(&self, ip: IpAddr, is_service: bool) {
        let state = json!({"server": true, "advertise": ip, "outlives_pod": is_service});
        write_file(&self.server, "convene/state.json", state.to_string());
    }

    /// Makes the API server delay each response by the result of `delay`.
    fn delay_api(&mut self, delay: impl Fn(&MockRequest) -> Duration + Send + Sync + 'static) {
        let address = SocketAddr::new(new_ip(), 6443);
        let slow = self
            .kubernetes
            .serve_with_handler(address, move |api, request| {
                sleep(delay(request));
                Some(api.handle(request))
            });
        self.server.in_kubernetes(&slow);
    }

    /// Starts the preStop hook, with a grace period longer than any test's timeout.
    fn start_hook(&mut self) {
        let hook = self.server.convene(["leave", "--grace-period=1h"]);
        self.server.spawn(hook);
    }

    fn cause_and_plan(&self) -> [Value; 2] {
        let line = self.server.until("the cause", || {
            let mut log = self.server.log().into_iter();
            log.find(|line| line["cause"].is_string())
        });
        [line["cause"].clone(), line["plan"].clone()]
    }

    /// Fails unless the shutdown keeps waiting for three more observations.
    fn assert_waits(&self) {
        let expected = self.polls.load(SeqCst) + 3;
        self.server.until("more observations", || {
            (self.polls.load(SeqCst) >= expected).then_some(())
        });
    }

    fn lock_holder(&self) -> Value {
        self.kubernetes.get(LOCK)["spec"]["holderIdentity"].clone()
    }
}

fn responses(leader: &LocalServer, peers: &[(&str, IpAddr)]) -> Value {
    let mut responses = healthy(leader);
    responses["/v1/status/peers"] = peers.iter().map(|(_, ip)| format!("{ip}:8300")).collect();
    responses["/v1/agent/members"] = peers
        .iter()
        .map(
            |(name, ip)| json!({"Name": name, "Addr": ip, "Status": 1, "Tags": {"role": "consul"}}),
        )
        .collect();
    responses["/v1/operator/raft/configuration"]["Servers"] = peers
        .iter()
        .map(|(name, ip)| {
            let (address, leads) = (format!("{ip}:8300"), *name == NAME);
            json!({"ID": name, "Node": name, "Address": address, "Leader": leads, "Voter": true})
        })
        .collect();
    responses
}

#[test]
fn stalled_leader_stops_unless_it_is_restoring_a_snapshot_or_must_leave() {
    let [mut restoring, mut scaled_down, mut stalled] =
        [(); 3].map(|()| TerminatingLeader::new(&SIBLINGS, 5));
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let snapshot = format!("raft/snapshots/1-8-{}/state.bin", now.as_millis());
    write_file(&restoring.server, &snapshot, "restored");
    scale(&scaled_down.kubernetes, 2);
    for pod in [&mut restoring, &mut scaled_down, &mut stalled] {
        pod.start_hook();
        pod.cause_and_plan();
    }
    assert_eq!(stalled.server.wait_for_exit(), 0);
    assert_eq!(stalled.server.count("Restarting"), 1);
    restoring.assert_waits();
    scaled_down.assert_waits();
}

#[test]
fn pruned_server_announces_no_leave_when_it_joins_during_its_shutdown() {
    let (mut pod, peer) = (
        TerminatingLeader::new(&[], 9),
        LocalServer::new(SIBLINGS[0]),
    );
    let state = json!({"server": true, "advertise": pod.server.ip, "node_name": NAME});
    write_file(&pod.server, "convene/state.json", state.to_string());
    let exchanges = serve_pruning_leader(&peer, &pod.server);
    pod.kubernetes.create_or_replace_pod(&peer.name, peer.ip);
    scale(&pod.kubernetes, 1);
    pod.start_hook();
    // The mock agent fails each join, which is logged.
    let address = json!(format!("{}:8301", peer.ip));
    pod.server.until("a join", || {
        let mut log = pod.server.log().into_iter();
        log.find(|line| line["address"] == address && line["error"].is_string())
    });
    assert_eq!(exchanges.try_iter().count(), 0);
}

#[test]
fn scale_down_is_recognized_after_a_long_throttle() {
    let mut pod = TerminatingLeader::new(&SIBLINGS, 9);
    scale(&pod.kubernetes, 2);
    pod.kubernetes.fail("GET", "", 429);
    pod.start_hook();
    // Other errors are retried for only 5 s, which allows at most 16 requests.
    pod.server.until("more retries", || {
        (pod.kubernetes.failed_request_count() > 16).then_some(())
    });
    pod.kubernetes.clear_failures();
    assert_eq!(pod.cause_and_plan(), ["ScaledDown", "Leave"]);
}

#[test]
fn scale_down_is_recognized_after_a_read_has_timed_out() {
    let mut pod = TerminatingLeader::new(&SIBLINGS, 9);
    scale(&pod.kubernetes, 2);
    let requests = AtomicUsize::new(0);
    // After a timeout, other requests get only 300 ms.
    pod.delay_api(move |_| match requests.fetch_add(1, SeqCst) {
        0 => Duration::MAX,
        _ => Duration::from_millis(400),
    });
    pod.start_hook();
    assert_eq!(pod.cause_and_plan(), ["ScaledDown", "Leave"]);
}

#[test]
fn restart_is_a_warning_only_if_it_may_have_missed_a_scale_down() {
    let cases = [
        (true, "auto", "WARN"),
        (true, "never", "INFO"),
        (false, "auto", "INFO"),
    ];
    in_parallel(cases, |(api_fails, leave, level)| {
        let mut pod = TerminatingLeader::new(&SIBLINGS, 9);
        if api_fails {
            pod.kubernetes.fail("GET", "", 500);
        }
        pod.server.set("CONVENE_LEAVE", leave);
        pod.start_hook();
        let line = pod.server.until_logged("Restarting");
        assert_eq!(line["level"], level, "{line}");
    });
}

#[test]
fn throttled_lock_request_is_retried() {
    let mut pod = TerminatingLeader::new(&SIBLINGS, 9);
    pod.kubernetes.fail("GET", "leases", 429);
    pod.start_hook();
    pod.server.until("more retries", || {
        (pod.kubernetes.failed_request_count() > 20).then_some(())
    });
    pod.kubernetes.clear_failures();
    assert_eq!(pod.server.wait_for_exit(), 0);
    assert_eq!(pod.lock_holder(), NAME);
}

#[test]
fn unauthorized_means_uninstall_only_if_the_service_is_gone() {
    let mut pods = [
        (&SIBLINGS[..], "exists", ["Unknown", "Restart"]),
        (&SIBLINGS, "never existed", ["Unknown", "Restart"]),
        (&SIBLINGS, "is gone", ["TornDown", "Stop"]),
        (&EXTERNAL, "never existed", ["Replaced", "Leave"]),
        (&EXTERNAL, "is gone", ["Replaced", "Leave"]),
    ]
    .map(|(followers, service, expected)| {
        (TerminatingLeader::new(followers, 9), service, expected)
    });
    for (pod, service, _) in &mut pods {
        match *service {
            "is gone" => pod.advertise(new_ip(), true),
            "never existed" => pod.advertise(pod.server.ip, false),
            _ => {}
        }
        pod.kubernetes.fail("GET", "", 401);
        pod.start_hook();
    }
    for (pod, service, expected) in &pods {
        assert_eq!(pod.cause_and_plan(), *expected, "the Service {service}");
    }
}

#[test]
fn unauthorized_request_is_retried_only_with_a_per_pod_service() {
    for (has_service, expected) in [(true, "PodDeleted"), (false, "Unknown")] {
        let mut pod = TerminatingLeader::new(&SIBLINGS, 9);
        pod.advertise(pod.server.ip, has_service);
        pod.kubernetes.fail("GET", "", 401);
        pod.start_hook();
        pod.server.until("a retry or the cause", || {
            let log = pod.server.log();
            let has_cause = log.iter().any(|line| line["cause"].is_string());
            (has_cause || pod.polls.load(SeqCst) > 1).then_some(())
        });
        pod.kubernetes.clear_failures();
        assert_eq!(pod.cause_and_plan(), [expected, "Restart"]);
    }
}

#[test]
fn unauthorized_server_still_waits_for_the_other_voters() {
    let mut pod = TerminatingLeader::new(&SIBLINGS, 5);
    pod.kubernetes.fail("GET", "", 401);
    pod.start_hook();
    pod.cause_and_plan();
    pod.assert_waits();
}

#[test]
fn lock_is_taken_over_only_from_a_scaled_down_server_that_has_left() {
    let (inside, outside) = ("consul-server-1", "consul-server-5");
    for (holder, peer, is_taken) in [
        (outside, inside, true),
        (outside, outside, false),
        (inside, "vm-a", false),
    ] {
        let mut pod = TerminatingLeader::new(&["consul-server-0", peer], 9);
        scale(&pod.kubernetes, 2);
        let lease = json!({"spec": {"holderIdentity": holder}});
        pod.kubernetes.apply(LOCK, lease);
        pod.start_hook();
        pod.server.until_logged("RestartLockHeld");
        if is_taken {
            pod.server
                .until("the takeover", || (pod.lock_holder() == NAME).then_some(()));
        } else {
            pod.assert_waits();
            assert_eq!(pod.lock_holder(), holder, "{peer}");
        }
    }
}

#[test]
fn only_a_stall_ends_the_retries_of_a_throttled_shutdown() {
    let [mut healthy, mut stalled] = [9, 5].map(|index| TerminatingLeader::new(&SIBLINGS, index));
    for pod in [&mut healthy, &mut stalled] {
        scale(&pod.kubernetes, 2);
        pod.kubernetes.fail("GET", "", 429);
        pod.start_hook();
    }
    assert_eq!(stalled.server.wait_for_exit(), 0);
    assert_eq!(stalled.cause_and_plan(), ["Unknown", "Restart"]);
    healthy.assert_waits();
    healthy.kubernetes.clear_failures();
    assert_eq!(healthy.cause_and_plan(), ["ScaledDown", "Leave"]);
}

#[test]
fn denied_leadership_transfer_is_a_warning() {
    let mut pod = TerminatingLeader::new(&SIBLINGS, 9);
    let (agent, proxy) = (pod.server.agent(), SocketAddr::new(new_ip(), 8500));
    serve(proxy, move |request| {
        if request.path.contains("transfer-leader") {
            return Some((403, json!("Permission denied")));
        }
        Some((200, agent.get(&request.path)?))
    });
    pod.server.set("CONSUL_HTTP_ADDR", &proxy.to_string());
    pod.start_hook();
    assert_eq!(pod.server.until_logged("TokenMissing")["level"], "WARN");
}

#[test]
fn waiting_shutdown_removes_a_scaled_down_server_only_if_it_is_dead_and_that_is_recorded() {
    #[rustfmt::skip]
    let cases = [
        ("a restart", true, false, true, true),
        ("a leave", false, false, true, true),
        ("the server is running", true, true, true, false),
        ("the marker is not writable", true, false, false, false),
    ];
    in_parallel(
        cases,
        |(case, has_service, is_running, is_writable, is_removed)| {
            let (kubernetes, [other, mut server]) = installed("1h");
            let scaled_down = new_ip();
            let peers = [
                (SIBLINGS[0], other.ip),
                (SIBLINGS[1], server.ip),
                (NAME, scaled_down),
            ];
            let mut responses = responses(&server, &peers);
            responses["/v1/status/leader"] = json!(format!("{}:8300", other.ip));
            responses["Status.RaftStats"] = json!({"LastTerm": 1, "LastIndex": 9});
            for (_, ip) in &peers[..2 + usize::from(is_running)] {
                serve_peer(*ip, responses.clone());
            }
            let (address, (sender, requests)) = (SocketAddr::new(server.ip, 8500), channel());
            serve(address, move |request| {
                let _ = sender.send(request.path.clone());
                Some((200, responses[&request.path].clone()))
            });
            let node_ids = format!("{NAME}={NAME}");
            kubernetes.apply(
                MARKER,
                json!({"data": {"formed": "true", "node_ids": node_ids}}),
            );
            if !is_writable {
                kubernetes.fail("PUT", "configmaps", 403);
            }
            let state =
                json!({"server": true, "advertise": server.ip, "outlives_pod": has_service});
            write_file(&server, "convene/state.json", state.to_string());
            kubernetes.terminate(&server.name);
            server.set("CONSUL_HTTP_ADDR", &address.to_string());
            server.spawn(server.convene(["leave"]));

            let force_leave = format!("/v1/agent/force-leave/{NAME}");
            let has_removed = || requests.try_iter().any(|path| path == force_leave);
            if is_removed {
                server.until(case, || has_removed().then_some(()));
            } else {
                // The first attempt is due before the first notice.
                server.until_logged("ShutdownDelayed");
                assert!(!has_removed(), "{case}");
            }
        },
    );
}
