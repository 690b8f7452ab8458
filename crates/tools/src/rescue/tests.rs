//! Each rule of a rescue, with a cluster that needs it, and often with one that is nearly the same,
//! but forbids it. `tests/votes` searches for what these cases miss.

mod log_snapshot;

use super::commands::{Command, Commands};
use super::{
    Action, Consent, Failed, FailureKind, History, Loss, Needs, Next, Request, begin, missing,
    next, plan, text,
};
use crate::cluster::{
    Agent, CatalogNode, Claim, ClusterView, Disk, InitContainer, KeyId, Known, PodState, RaftRole,
    RaftServer, RescueNote, Server, Storage, Stored, Writes,
};
use crate::collect::pod::note_restart;
use crate::collect::view_of;
use crate::show;
use convene_kubernetes::LogLine;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr};

mod slow;

/// Returns the time so many seconds before the view.
fn ago(seconds: i64) -> Timestamp {
    "2026-12-22T12:00:00Z".parse::<Timestamp>().unwrap() - SignedDuration::from_secs(seconds)
}

const DAY: i64 = 86_400;

fn ip(number: usize) -> IpAddr {
    format!("10.0.0.{number}").parse().unwrap()
}

fn socket(number: usize) -> SocketAddr {
    SocketAddr::new(ip(number), 8300)
}

fn id(number: usize) -> String {
    format!("00000000-0000-0000-0000-{number:012}")
}

fn name(number: usize) -> String {
    format!("consul-{number}")
}

fn names(numbers: &[usize]) -> Vec<String> {
    numbers.iter().map(|number| name(*number)).collect()
}

/// Healthy servers with claims. The first one leads.
fn healthy(size: usize) -> ClusterView {
    let container = json!({
        "name": "consul", "image": "consul:1.22.6", "args": ["agent", "-bootstrap-expect=3"],
        "readinessProbe": {}, "volumeMounts": [{"name": "data", "mountPath": "/consul/data"}],
    });
    let stateful_set = json!({
        "metadata": {"name": "consul", "uid": "u"},
        "spec": {
            "replicas": size, "serviceName": "consul", "selector": {},
            "template": {"metadata": {"labels": {"app": "consul"}}, "spec": {"containers": [container]}},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}}],
        },
        "status": {"replicas": size, "currentRevision": "new", "updateRevision": "new"},
    });
    let mut view = view_of(serde_json::from_value(stateful_set).unwrap());
    (view.kubectl.context, view.kubectl.namespace) = (Some("prod".into()), "consul".into());
    view.now = ago(0);
    view.rollout.numbers = [("old".into(), 1), ("new".into(), 2)].into();
    view.servers = (0..size).map(|number| server(&view, number)).collect();
    view
}

fn server(view: &ClusterView, number: usize) -> Server {
    let all = 0..view.servers.len();
    let members: Vec<Value> = all.clone()
        .map(|number| json!({"Name": name(number), "Addr": ip(number), "Status": 1, "Tags": {"id": id(number), "build": "1.21.5:a"}}))
        .collect();
    let mut agent = Agent {
        leader: Some(socket(0)),
        commits: Some(true),
        keys: Some(50),
        members: serde_json::from_value(json!(members)).unwrap(),
        log_end: Some((2, 100)),
        cluster_id: Some("c1".into()),
        ..Agent::default()
    };
    lists(&mut agent, &all.clone().collect::<Vec<_>>());
    let pod = json!({"metadata": {"uid": "p"}, "spec": view.objects.pod_spec_of(&name(number))});
    Server {
        name: name(number),
        ordinal: number as u32,
        node_name: name(number),
        node_id: Some(id(number)),
        addresses: vec![ip(number)],
        state: PodState::Running,
        is_ready: true,
        node: Some(format!("node-{number}")),
        revision: Some("new".into()),
        created: Some(ago(DAY)),
        started: Some(ago(DAY)),
        starts: 1,
        storage: Storage::Claim(Claim {
            name: format!("data-{}", name(number)),
            created: ago(100 * DAY + 5),
            has_source: false,
            volume: Some(format!("pv-{number}")),
            nodes: Known::Is(None),
            is_replaceable: false,
        }),
        disk: Known::Is(Disk {
            has_raft: true,
            first_start: Some(ago(100 * DAY)),
            members: all.map(|number| (name(number), vec![ip(number)])).collect(),
            ..Disk::default()
        }),
        agent: Known::Is(agent),
        pod: serde_json::from_value(pod).unwrap(),
        ..Server::default()
    }
}

fn lists(agent: &mut Agent, voters: &[usize]) {
    agent.peers = voters.iter().map(|voter| socket(*voter)).collect();
    agent.raft = Some(
        voters
            .iter()
            .map(|&voter| RaftServer {
                id: id(voter),
                node: name(voter),
                address: socket(voter).to_string(),
                leader: false,
                voter: true,
            })
            .collect::<Vec<_>>(),
    );
}

pub(crate) fn known<T>(fact: &mut Known<T>) -> &mut T {
    let Known::Is(fact) = fact else {
        panic!("unknown")
    };
    fact
}

fn agent(view: &mut ClusterView, number: usize) -> &mut Agent {
    known(&mut view.servers[number].agent)
}

fn disk(view: &mut ClusterView, number: usize) -> &mut Disk {
    known(&mut view.servers[number].disk)
}

fn claim(server: &mut Server) -> &mut Claim {
    let Storage::Claim(claim) = &mut server.storage else {
        panic!("no claim")
    };
    claim
}

fn leaderless(size: usize) -> ClusterView {
    let mut view = healthy(size);
    for number in 0..size {
        let agent = agent(&mut view, number);
        (agent.leader, agent.commits) = (None, Some(false));
    }
    view
}

/// A server starts in a new Pod, and finds an empty directory on its old claim.
fn empty(view: &mut ClusterView, number: usize) {
    let server = &mut view.servers[number];
    server.agent = Known::Is(Agent {
        commits: Some(false),
        ..Agent::default()
    });
    server.disk = Known::Is(Disk {
        has_raft: true,
        first_start: Some(ago(90)),
        ..Disk::default()
    });
    (server.node_id, server.addresses) = (Some(id(number + 10)), vec![ip(number + 10)]);
    (server.created, server.started) = (Some(ago(100)), Some(ago(90)));
}

/// A server's claim was deleted with its Pod.
fn lose(view: &mut ClusterView, number: usize) {
    empty(view, number);
    claim(&mut view.servers[number]).created = ago(100);
}

fn stop(view: &mut ClusterView, number: usize, state: PodState) {
    let server = &mut view.servers[number];
    (server.agent, server.disk, server.node_id) = (Known::default(), Known::default(), None);
    (server.started, server.is_ready) = (None, false);
    server.starts = match state {
        PodState::Down(_) => 5,
        PodState::OutOfReach => 1,
        _ => 0,
    };
    server.state = state;
}

fn crash(view: &mut ClusterView, number: usize, said: &str) {
    stop(
        view,
        number,
        PodState::Down("is in CrashLoopBackOff".into()),
    );
    let (time, text) = (ago(5), said.to_owned());
    view.servers[number].log = Known::Is(vec![LogLine { time, text }]);
}

fn silence(view: &mut ClusterView, number: usize) {
    view.servers[number].agent = Known::Unknown("no answer".into());
}

/// The StatefulSet asks only for so many servers. The claims of the others stay.
fn scale(view: &mut ClusterView, replicas: usize) {
    (replicas..view.servers.len()).for_each(|number| stop(view, number, PodState::Missing));
    view.extra = view.servers.split_off(replicas);
    view.extra
        .iter_mut()
        .for_each(|number| number.created = None);
}

/// These servers see only themselves in gossip.
fn isolate(view: &mut ClusterView, numbers: &[usize]) {
    for &number in numbers {
        let own =
            json!([{"Name": name(number), "Addr": view.servers[number].addresses[0], "Status": 1}]);
        agent(view, number).members = serde_json::from_value(own).unwrap();
    }
}

fn two_disks() -> ClusterView {
    let mut view = leaderless(3);
    lose(&mut view, 1);
    lose(&mut view, 2);
    view
}

/// The first server leads an empty cluster of its own.
fn two_clusters() -> ClusterView {
    let mut view = healthy(3);
    (agent(&mut view, 1).leader, agent(&mut view, 2).leader) = (Some(socket(1)), Some(socket(1)));
    let first = agent(&mut view, 0);
    (first.keys, first.cluster_id) = (Some(0), Some("c2".into()));
    lists(first, &[0]);
    view.servers[0].stored = Some(Stored::default());
    view.servers[1].stored = stored(50, 0);
    view
}

fn stored(keys: usize, services: usize) -> Option<Stored> {
    Some(Stored {
        keys,
        services,
        ..Stored::default()
    })
}

fn changed(mut view: ClusterView, change: impl FnOnce(&mut ClusterView)) -> ClusterView {
    change(&mut view);
    view
}

fn lost(numbers: &[usize]) -> Request {
    Request {
        lost: names(numbers).into_iter().collect(),
        ..Request::default()
    }
}

type Outcome = Result<Vec<Action>, Needs>;

/// The actions of the plan, after a minute in which nothing has changed.
fn outcome_of(view: &ClusterView, request: &Request) -> Outcome {
    let mut history = begin(view, request);
    (history.led_at, history.acted_at) = (ago(60), ago(60));
    outcome_after(view, request, &history)
}

fn outcome_after(view: &ClusterView, request: &Request, history: &History) -> Outcome {
    match plan(view, request, history) {
        Ok(steps) => Ok(steps.into_iter().map(|step| step.action).collect()),
        Err(obstacle) => Err(obstacle.needs),
    }
}

fn outcome(view: &ClusterView) -> Outcome {
    outcome_of(view, &Request::default())
}

/// Lets time pass until the rescue does not wait any more. Returns how long that took, and what
/// follows.
fn waited(mut view: ClusterView, request: &Request, mut history: History) -> (i64, Next) {
    loop {
        match next(&view, request, &history) {
            Next::Wait(obstacle) => history.note_wait(&obstacle, view.now),
            next => return (view.now.duration_since(ago(0)).as_secs(), next),
        }
        view.now += SignedDuration::from_secs(1);
    }
}

#[track_caller]
fn stops(view: ClusterView) -> (i64, Needs) {
    let request = Request::default();
    let history = begin(&view, &request);
    match waited(view, &request, history) {
        (seconds, Next::Stop(obstacle)) => (seconds, obstacle.needs),
        (_, next) => panic!("{next:?}"),
    }
}

fn save(numbers: &[usize]) -> Action {
    Action::Save(names(numbers))
}

fn stopped(number: usize) -> Action {
    Action::SaveStopped(name(number))
}

fn join(servers: &[usize], to: usize) -> Action {
    Action::Join {
        servers: names(servers),
        to: ip(to),
    }
}

fn adopt(servers: &[usize], stopped: &[usize], source: usize) -> Outcome {
    let adopt = Action::Adopt {
        servers: names(servers),
        stopped: names(stopped),
        source: name(source),
    };
    Ok(vec![save(&[0, 1, 2]), adopt])
}

/// What the last step of the plan can lose.
fn loss(view: &ClusterView) -> Loss {
    let steps = plan(view, &Request::default(), &History::default());
    steps.unwrap().pop().unwrap().loss
}

/// What the person reads if there is no step.
fn advice(view: &ClusterView) -> String {
    let request = Request::default();
    match waited(view.clone(), &request, begin(view, &request)) {
        (_, Next::Stop(obstacle)) => obstacle.advice,
        (_, next) => panic!("{next:?}"),
    }
}

fn lead(server: usize, lost: &[usize]) -> Action {
    Action::Lead {
        server: name(server),
        lost: names(lost),
        uses_snapshot: false,
    }
}

fn commands(view: &ClusterView, action: &Action) -> Vec<Command> {
    let (request, history) = (&Request::default(), &History::default());
    let directory = "saved".as_ref();
    Commands {
        view,
        request,
        history,
        directory,
    }
    .of(action)
    .unwrap()
}

/// The words of each `kubectl` of an action, after the flags for the cluster.
fn kubectls(view: &ClusterView, action: &Action) -> Vec<String> {
    (commands(view, action).into_iter())
        .filter_map(|command| match command {
            Command::Kubectl { arguments, .. } | Command::Pause(arguments) => {
                Some(arguments[2..].join(" "))
            }
            _ => None,
        })
        .collect()
}

#[test]
fn a_healthy_cluster_needs_nothing() {
    let view = healthy(3);
    assert_eq!(
        next(&view, &Request::default(), &History::default()),
        Next::Healthy
    );
    assert_eq!(view.writes(), Writes::Accepted);
}

#[test]
fn a_certain_loss_of_the_majority_waits_for_nothing() {
    let (view, request) = (two_disks(), Request::default());
    assert_eq!(outcome(&view), Ok(vec![save(&[0]), lead(0, &[1, 2])]));
    let mut history = begin(&view, &request);
    history.note_action(save(&[0]), None, ago(0));
    let Next::Do(step) = next(&view, &request, &history) else {
        panic!()
    };
    assert_eq!(
        (step.action, step.loss),
        (lead(0, &[1, 2]), Loss::Writes(names(&[1, 2])))
    );
}

#[test]
fn no_leader_is_forced_beside_a_majority() {
    assert_eq!(stops(leaderless(3)), (60, Needs::Person));
    assert_eq!(
        outcome(&changed(leaderless(3), |view| lose(view, 2))),
        Ok(vec![save(&[0, 1]), join(&[2], 1)])
    );
    let may_have_one = changed(leaderless(3), |view| {
        crash(view, 1, "");
        lose(view, 2);
    });
    assert_eq!(stops(may_have_one), (2, Needs::Person));
}

#[test]
fn the_newest_log_leads_after_the_older_ones_are_fenced() {
    let mut view = leaderless(5);
    (2..5).for_each(|number| lose(&mut view, number));
    agent(&mut view, 1).log_end = Some((2, 101));
    let expected = vec![
        save(&[0, 1]),
        Action::SetAside(name(0)),
        lead(1, &[2, 3, 4]),
    ];
    assert_eq!(outcome(&view), Ok(expected));
    let peers = kubectls(&view, &lead(1, &[])).remove(0);
    assert!(
        peers.starts_with("exec consul-1 ") && peers.contains(&id(1)) && !peers.contains(&id(0))
    );
    // An unknown log is not an old one.
    agent(&mut view, 1).log_end = None;
    assert_eq!(outcome(&view), Err(Needs::Person));
    // With convene, the marker is the fence.
    agent(&mut view, 1).log_end = Some((2, 100));
    (disk(&mut view, 0).has_convene, view.has_marker) = (true, Some(true));
    assert_eq!(outcome(&view), Ok(vec![save(&[0, 1]), lead(0, &[2, 3, 4])]));
    let recover = kubectls(&view, &lead(0, &[2, 3, 4])).remove(0);
    assert!(recover.ends_with(
        "convene recover --yes --stopped=consul-2,consul-3,consul-4,10.0.0.2,10.0.0.3,10.0.0.4"
    ));
}

#[test]
fn a_server_that_does_not_answer_is_neither_present_nor_lost() {
    let slow = changed(leaderless(3), |view| {
        silence(view, 1);
        lose(view, 2);
    });
    assert_eq!(stops(slow.clone()), (60, Needs::Person));
    let forbidden = changed(slow, |view| {
        view.servers[1].disk = Known::Unknown("forbidden".into())
    });
    assert_eq!(stops(forbidden), (60, Needs::Access));
    assert_eq!(
        outcome(&changed(two_clusters(), |view| silence(view, 2))),
        Err(Needs::Person)
    );
}

#[test]
fn an_empty_directory_is_a_lost_disk_only_on_a_new_claim() {
    // Seconds since the claim and the Pod were created, since the node ID was written, and the
    // Pod's starts.
    for (claim_age, pod_age, id_age, starts, is_lost) in [
        (100, 100, 90, 1, true),
        // The Pod has been replaced since.
        (1000, 100, 990, 1, true),
        (100 * DAY + 5, 100, 90, 1, false),
        // The disk was replaced a day ago, and is not mounted today.
        (DAY, 100, 90, 1, false),
        (DAY, DAY, 90, 2, false),
        // With OrderedReady, a claim is younger than the first server.
        (100 * DAY - 5, 100, 100 * DAY - 30, 1, false),
    ] {
        let mut view = two_disks();
        claim(&mut view.servers[1]).created = ago(claim_age);
        (view.servers[1].created, view.servers[1].starts) = (Some(ago(pod_age)), starts);
        disk(&mut view, 1).first_start = Some(ago(id_age));
        let forced = Ok(vec![save(&[0]), lead(0, &[1, 2])]);
        let expected = if is_lost {
            forced.clone()
        } else {
            Err(Needs::Person)
        };
        assert_eq!(
            outcome(&view),
            expected,
            "{claim_age} {pod_age} {id_age} {starts}"
        );
        assert_eq!(outcome_of(&view, &lost(&[1])), forced);
        disk(&mut view, 1).has_set_aside = true;
        assert_eq!(outcome(&view), forced);
    }
}

#[test]
fn a_new_claim_that_no_pod_has_used_is_lost_unless_it_was_restored() {
    let mut view = two_disks();
    stop(
        &mut view,
        2,
        PodState::Unscheduled("Insufficient cpu".into()),
    );
    assert_eq!(outcome(&view), Ok(vec![save(&[0]), lead(0, &[1, 2])]));
    claim(&mut view.servers[2]).has_source = true;
    assert_eq!(outcome(&view), Err(Needs::Time));
    view.now = ago(-600);
    assert_eq!(outcome(&view), Err(Needs::Person));
}

#[test]
fn data_that_the_person_gives_up_is_fenced_first() {
    let fenced = |state: PodState| {
        let mut view = changed(leaderless(3), |view| lose(view, 2));
        stop(&mut view, 1, state);
        assert_eq!(outcome(&view), Err(Needs::Person));
        let actions = outcome_of(&view, &lost(&[1])).unwrap();
        assert_eq!((&actions[0], &actions[2]), (&save(&[0]), &lead(0, &[1, 2])));
        kubectls(&view, &actions[1])
    };
    let beside = fenced(PodState::Down("crashes".into()));
    assert!(beside[0].starts_with("create ") && beside[2].starts_with("delete pod consul-1 "));
    let replaced = fenced(PodState::OutOfReach);
    assert!(replaced[0].starts_with("patch pv pv-1 ") && replaced[0].contains("Retain"));
    assert!(replaced[1].starts_with("delete pvc data-consul-1 "));
}

#[test]
fn no_leader_is_forced_beside_data_that_cannot_be_fenced() {
    let mut view = changed(leaderless(3), |view| lose(view, 2));
    stop(&mut view, 1, PodState::OutOfReach);
    view.servers[1].storage = Storage::Volume;
    assert_eq!(outcome_of(&view, &lost(&[1])), Err(Needs::Person));
    // Its Pod has started on another node.
    empty(&mut view, 1);
    view.servers[1].state = PodState::Running;
    let forced = vec![save(&[0]), lead(0, &[1, 2])];
    assert_eq!(outcome_of(&view, &lost(&[1])), Ok(forced));
}

#[test]
fn a_cluster_is_not_healthy_while_most_disks_are_without_a_node() {
    let mut view = two_clusters();
    (1..3).for_each(|number| stop(&mut view, number, PodState::Unscheduled(String::new())));
    assert_eq!(missing(&view, &History::default()).len(), 2);
    // New claims have no data.
    for server in &mut view.servers[1..] {
        claim(server).created = ago(DAY);
    }
    assert_eq!(missing(&view, &History::default()).len(), 0);
}

#[test]
fn beside_a_leader_no_server_is_emptied_while_other_data_is_unknown() {
    let mut view = changed(healthy(5), |view| crash(view, 1, ""));
    let emptied = vec![save(&[0, 2, 3, 4]), Action::SetAside(name(1))];
    assert_eq!(outcome_of(&view, &lost(&[1])), Ok(emptied));
    crash(&mut view, 2, "");
    assert_eq!(outcome_of(&view, &lost(&[1])), Err(Needs::Person));
    // With OrderedReady, Kubernetes would wait for the damaged server.
    stop(&mut view, 2, PodState::Missing);
    let created = vec![save(&[0, 3, 4]), Action::CreatePod(name(2))];
    assert_eq!(outcome_of(&view, &lost(&[1])), Ok(created));
}

#[test]
fn a_lost_voter_stays_while_the_leader_needs_the_answers_of_its_successor() {
    let mut view = changed(healthy(3), |view| empty(view, 1));
    view.servers[2].node_id = Some(id(7));
    agent(&mut view, 0).members = None;
    assert_eq!(outcome(&view), Ok(vec![]));
}

#[test]
fn servers_that_answer_get_time_to_elect_before_they_are_given_up() {
    let (mut view, request) = (leaderless(3), lost(&[1, 2]));
    agent(&mut view, 2).log_end = Some((2, 99));
    let (seconds, _) = waited(view.clone(), &request, begin(&view, &request));
    assert_eq!(seconds, 30);
    let oldest_first = [2, 1].map(|number| Action::SetAside(name(number)));
    assert_eq!(outcome_of(&view, &request).unwrap()[1..3], oldest_first);
}

#[test]
fn a_name_does_not_give_up_what_a_server_has_got_since() {
    let (view, request) = (
        changed(leaderless(3), |view| {
            (1..3).for_each(|number| empty(view, number))
        }),
        lost(&[1, 2]),
    );
    let mut history = begin(&view, &request);
    history.led_at = ago(60);
    assert_eq!(
        outcome_after(&leaderless(3), &request, &history),
        Ok(vec![])
    );
    // Nor does it touch a server that works.
    assert_eq!(outcome_of(&healthy(3), &request), Ok(vec![]));
}

#[test]
fn only_a_file_that_the_log_names_is_removed() {
    let removed = |said: &str| outcome(&changed(healthy(3), |view| crash(view, 1, said)));
    let remove = |file| {
        let server = name(1);
        Ok(vec![save(&[0, 2]), Action::RemoveFile { server, file }])
    };
    assert_eq!(
        removed("refusing to rejoin cluster because server has been offline"),
        remove("server_metadata.json")
    );
    assert_eq!(
        removed("Failed to start Raft: recovery failed to parse peers.json"),
        remove("raft/peers.json")
    );
    // The kubelet may only delay the start that reads a new peers.json.
    assert_eq!(removed("SIGQUIT: quit"), Ok(vec![]));
    let unlisted = changed(healthy(3), |view| {
        crash(view, 1, "refusing to rejoin cluster");
        [0, 2]
            .into_iter()
            .for_each(|number| lists(agent(view, number), &[0, 2]));
    });
    assert_eq!(outcome(&unlisted), Ok(vec![]));
    // The server was a voter until this rescue brought the leader back.
    let request = Request::default();
    let mut history = begin(&leaderless(3), &request);
    assert_eq!(
        outcome_after(&unlisted, &request, &history),
        remove("server_metadata.json")
    );
    // The election ends while a view is collected: no answer names the leader yet, but the voter is gone.
    let torn = changed(leaderless(3), |view| {
        (0..3).for_each(|number| lists(agent(view, number), &[0, 2]));
    });
    history.see(&torn);
    assert_eq!(
        outcome_after(&unlisted, &request, &history),
        remove("server_metadata.json")
    );
    // A second such view shows that the server was removed before any election.
    history.see(&torn);
    assert_eq!(outcome_after(&unlisted, &request, &history), Ok(vec![]));
}

#[test]
fn a_voter_outside_of_the_stateful_set_is_alive_until_the_person_names_it() {
    let view = changed(two_disks(), |view| lists(agent(view, 0), &[0, 1, 2, 9]));
    assert_eq!(outcome(&view), Err(Needs::Person));
    let request = Request {
        lost: ["10.0.0.9".to_owned()].into(),
        ..Request::default()
    };
    assert_eq!(
        outcome_of(&view, &request),
        Ok(vec![save(&[0]), lead(0, &[1, 2, 9])])
    );
}

#[test]
fn while_two_clusters_exist_nothing_else_happens() {
    assert_eq!(two_clusters().writes(), Writes::SeveralLeaders);
    for change in [
        (|view| isolate(view, &[0])) as fn(&mut ClusterView),
        |view| agent(view, 0).log_end = Some((9, 999)),
        |view| agent(view, 0).cluster_id = None,
        |view| view.servers[1].stored = None,
        // Of two empty clusters, the one with more servers stays.
        |view| view.servers[1].stored = stored(0, 0),
    ] {
        assert_eq!(
            outcome(&changed(two_clusters(), change)),
            adopt(&[0], &[], 1)
        );
    }
    // Old disks have returned after a recovery, and all keys may have been deleted since.
    let returned = changed(two_clusters(), |view| {
        agent(view, 0).cluster_id = Some("c1".into())
    });
    assert_eq!(outcome(&returned), Err(Needs::Person));
}

#[test]
fn a_person_chooses_between_two_clusters_with_data() {
    let smaller = Request {
        allowed: [Consent::LoseSmallerCluster].into(),
        ..Request::default()
    };
    for (stray, main, is_smaller) in [
        (stored(1, 0), stored(50, 0), true),
        (stored(0, 1), stored(50, 1), true),
        (stored(3, 0), stored(2, 50), false),
        (stored(0, 1), stored(50, 0), false),
        (stored(50, 0), stored(50, 0), false),
        (None, stored(50, 0), false),
        (stored(1, 0), None, false),
    ] {
        let mut view = two_clusters();
        (view.servers[0].stored, view.servers[1].stored) = (stray, main);
        assert_eq!(outcome(&view), Err(Needs::Person), "{stray:?} {main:?}");
        let both = ["--lost=consul-0\n", "--lost=consul-1,consul-2\n"];
        assert!(
            both.iter()
                .all(|flag| (advice(&view) + "\n").contains(flag))
        );
        assert_eq!(outcome_of(&view, &lost(&[0])), adopt(&[0], &[], 1));
        assert_eq!(
            outcome_of(&view, &smaller).is_ok(),
            is_smaller,
            "{stray:?} {main:?}"
        );
    }
}

#[test]
fn all_servers_of_a_cluster_stop_before_one_gets_other_data() {
    let (mut view, request) = (two_clusters(), lost(&[1, 2]));
    assert_eq!(outcome_of(&view, &request), adopt(&[1, 2], &[1, 2], 0));
    let calls = kubectls(&view, &outcome_of(&view, &request).unwrap()[1]);
    let last_stop = calls.iter().rposition(|call| call.contains("kill -STOP"));
    let first_move = calls.iter().position(|call| call.contains("mv raft "));
    assert_eq!((last_stop, first_move), (Some(3), Some(4)));
    view.servers[2].is_first_process = true;
    assert_eq!(outcome_of(&view, &request), Err(Needs::Person));
    // A server that is a cluster by itself need not wait for another one.
    view.servers[0].is_first_process = true;
    assert_eq!(outcome(&view), adopt(&[0], &[], 1));
}

#[test]
fn a_server_that_has_got_a_copy_keeps_it() {
    let (request, mut view) = (lost(&[1, 2]), leaderless(3));
    let mut history = begin(&view, &request);
    for action in adopt(&[1, 2], &[], 0).unwrap() {
        history.note_action(action, None, ago(60));
    }
    for number in 1..3 {
        let server = &mut view.servers[number];
        // Of equal logs, the lowest node ID would lead.
        (server.node_id, server.addresses) = (Some(format!("-{number}")), vec![ip(number + 10)]);
        server.settings.bootstraps_alone = true;
    }
    assert_eq!(
        outcome_after(&view, &request, &history),
        Ok(vec![lead(0, &[1, 2])])
    );
}

#[test]
fn no_server_is_emptied_that_would_form_a_cluster_of_its_own() {
    let mut view = changed(healthy(3), |view| crash(view, 1, ""));
    assert!(outcome_of(&view, &lost(&[1])).is_ok());
    view.servers[0].settings.bootstraps_alone = true;
    assert_eq!(outcome_of(&view, &lost(&[1])), Err(Needs::Person));
}

#[test]
fn a_disk_that_may_only_not_be_mounted_cannot_return() {
    let (mut view, request) = (leaderless(3), lost(&[1, 2]));
    (1..3).for_each(|number| empty(&mut view, number));
    let reason = |view: &ClusterView| {
        let steps = plan(view, &request, &History::default());
        steps.unwrap().pop().unwrap().reason
    };
    let (unfenced, warned) = (vec![save(&[0]), lead(0, &[1, 2])], reason(&view));
    assert_eq!(outcome_of(&view, &request), Ok(unfenced));
    for server in &mut view.servers[1..] {
        claim(server).is_replaceable = true;
    }
    let replaced = [1, 2].map(|number| Action::ReplaceDisk(name(number)));
    assert_eq!(outcome_of(&view, &request).unwrap()[1..3], replaced);
    assert!(warned.contains("consul-1, consul-2") && !reason(&view).contains("consul-1"));
    // So do claims beyond the replicas.
    let scaled = changed(leaderless(3), |view| scale(view, 1));
    assert_eq!(outcome_of(&scaled, &request).unwrap()[1..3], replaced);
}

#[test]
fn the_newest_log_joins_just_enough_others_for_a_majority() {
    for (ends, joined) in [
        (vec![73, 73, 105], vec![0]),
        (vec![73, 104, 105], vec![1]),
        (vec![73, 105, 105], vec![0, 1]),
        (vec![73, 73, 73, 73, 105], vec![0, 1]),
    ] {
        let all = Vec::from_iter(0..ends.len());
        let mut view = changed(leaderless(ends.len()), |view| isolate(view, &all));
        for (number, end) in ends.iter().enumerate() {
            agent(&mut view, number).log_end = Some((2, *end));
        }
        let expected = vec![save(&all), join(&joined, ends.len() - 1)];
        assert_eq!((outcome(&view), loss(&view)), (Ok(expected), Loss::Nothing));
        assert!(show::picture(&view).contains("105"));
    }
}

#[test]
fn older_logs_join_an_election_only_after_the_plan_has_named_the_loss() {
    let mut view = changed(leaderless(3), |view| isolate(view, &[1]));
    for number in [0, 2] {
        agent(&mut view, number).members.as_mut().unwrap().remove(1);
    }
    agent(&mut view, 2).log_end = Some((2, 105));
    assert_eq!(stops(view.clone()), (32, Needs::Person));
    assert_eq!(outcome(&view), Ok(vec![save(&[0, 1, 2]), join(&[1], 2)]));
    assert!(matches!(loss(&view), Loss::Entries(_)));
}

#[test]
fn only_a_log_that_is_part_of_the_leaders_loses_nothing() {
    let loss_of = |end| {
        let mut view = changed(healthy(3), |view| isolate(view, &[2]));
        let last = agent(&mut view, 2);
        (last.leader, last.commits, last.log_end) = (None, Some(false), end);
        loss(&view)
    };
    assert_eq!(loss_of(Some((2, 90))), Loss::Nothing);
    assert!(matches!(loss_of(Some((1, 101))), Loss::Entries(_)));
    assert!(matches!(loss_of(Some((1, 90))), Loss::Unknown(_)));
    assert!(matches!(loss_of(None), Loss::Unknown(_)));
    for replicas in 0..2 {
        let scaled = changed(leaderless(3), |view| scale(view, replicas));
        assert!(matches!(loss(&scaled), Loss::Unknown(_)));
    }
}

#[test]
fn a_change_that_somebody_takes_back_is_not_repeated() {
    let request = Request::default();
    let after = |view: &ClusterView, action: &Action| {
        let mut history = begin(view, &request);
        history.note_action(action.clone(), None, ago(0));
        outcome_after(view, &request, &history).map(drop)
    };
    let scaled = changed(leaderless(3), |view| scale(view, 1));
    assert_eq!(after(&scaled, &Action::Scale(3)), Err(Needs::Person));
    assert_eq!(after(&scaled, &Action::Scale(1)), Ok(()));
    let undo = Action::Undo {
        from: 2,
        revision: 1,
        servers: names(&[2]),
    };
    let mut view = healthy(3);
    for (newest, expected) in [(2, Ok(())), (3, Ok(())), (4, Err(Needs::Person))] {
        view.rollout.numbers.insert("new".into(), newest);
        assert_eq!(after(&view, &undo), expected);
    }
    assert_eq!(after(&view, &Action::CorrectExpect), Ok(()));
    let pod = view.objects.stateful_set.template.spec.as_mut().unwrap();
    pod.containers[0].args = Some(vec!["-bootstrap-expect=1".into()]);
    assert_eq!(after(&view, &Action::CorrectExpect), Err(Needs::Person));
}

/// The last run of a server's container has ended so many seconds ago, after so many seconds.
fn ended(view: &mut ClusterView, number: usize, code: i32, reason: &str, age: i64, ran: i64) {
    crash(view, number, "");
    let ended = json!({"exitCode": code, "reason": reason, "startedAt": ago(age + ran), "finishedAt": ago(age)});
    let status = json!({
        "name": "consul", "image": "", "imageID": "", "ready": false, "restartCount": 4,
        "lastState": {"terminated": ended},
    });
    let pod = view.servers[number].pod.as_mut().unwrap();
    pod.status = serde_json::from_value(json!({"containerStatuses": [status]})).unwrap();
}

#[test]
fn no_disk_is_offered_as_lost_whose_server_has_another_trouble() {
    let offers = |view: ClusterView, change: fn(&mut ClusterView, usize)| {
        let down = if view.accepts_writes() { 2..3 } else { 1..3 };
        let view = changed(view, |view| down.for_each(|number| change(view, number)));
        advice(&view).contains("--lost=")
    };
    assert!(offers(leaderless(3), |view, at| ended(
        view, at, 1, "Error", 9, 1
    )));
    for view in [healthy(3), leaderless(3)] {
        assert!(!offers(view.clone(), |view, at| ended(
            view,
            at,
            137,
            "OOMKilled",
            9,
            9
        )));
        assert!(!offers(view, |view, at| crash(
            view,
            at,
            "flag provided but not defined: -x"
        )));
    }
}

#[test]
fn an_agent_that_an_earlier_run_has_ended_gets_time_to_start() {
    for (code, reason, age, ran, expected) in [
        (2, "Error", 20, DAY, Needs::Time),
        (2, "Error", 20, 1, Needs::Person),
        (2, "Error", 900, DAY, Needs::Person),
        (137, "OOMKilled", 20, DAY, Needs::Person),
    ] {
        let mut view = changed(two_disks(), |view| ended(view, 0, code, reason, age, ran));
        note_restart(&mut view.servers[0], "consul", ago(21));
        assert_eq!(outcome(&view), Err(expected), "{code} {age} {ran}");
    }
}

#[test]
fn the_marker_goes_only_if_the_person_gives_up_all_volumes() {
    let mut view = leaderless(3);
    view.has_marker = Some(true);
    for number in 0..3 {
        empty(&mut view, number);
        silence(&mut view, number);
        view.servers[number].lacks_agent = true;
        (
            disk(&mut view, number).has_raft,
            disk(&mut view, number).has_convene,
        ) = (false, true);
    }
    assert_eq!(outcome(&view), Err(Needs::Person));
    assert_eq!(outcome_of(&view, &lost(&[0, 1])), Err(Needs::Person));
    assert_eq!(
        outcome_of(&view, &lost(&[0, 1, 2])),
        Ok(vec![Action::RemoveMarker])
    );
}

#[test]
fn data_is_saved_without_gzip_and_also_without_an_answer() {
    let mut view = changed(healthy(5), |view| isolate(view, &[4]));
    silence(&mut view, 1);
    view.servers[2].disk = Known::Unknown("no shell".into());
    assert_eq!(outcome(&view), Ok(vec![save(&[0, 1, 3, 4]), join(&[4], 0)]));
    let Command::Save(archives) = commands(&view, &save(&[0, 1])).remove(0) else {
        panic!()
    };
    let files = Vec::from_iter(archives.iter().map(|it| it.file.to_str().unwrap()));
    assert_eq!(files, ["saved/consul-0.tar", "saved/consul-1.tar"]);
    assert!(archives[1].arguments.concat().contains("tar c raft"));
}

#[test]
fn servers_with_data_of_one_cluster_are_joined() {
    let mut view = changed(leaderless(3), |view| isolate(view, &[0, 1, 2]));
    assert_eq!(outcome(&view), Ok(vec![save(&[0, 1, 2]), join(&[0, 1], 2)]));
    lose(&mut view, 0);
    isolate(&mut view, &[0]);
    assert_eq!(outcome(&view), Ok(vec![save(&[1, 2]), join(&[0, 1], 2)]));
    // With its old node ID, the empty server would vote for anybody.
    view.servers[0].node_id = Some(id(0));
    assert_eq!(outcome(&view), Ok(vec![save(&[1, 2]), join(&[1], 2)]));
    let second = agent(&mut view, 1);
    (second.cluster_id, second.raft) = (None, None);
    second.peers.pop();
    assert_eq!(outcome(&view), Err(Needs::Person));
}

#[test]
fn empty_servers_form_a_new_cluster_only_if_all_data_is_lost() {
    let mut view = leaderless(3);
    (0..3).for_each(|number| lose(&mut view, number));
    isolate(&mut view, &[0, 1, 2]);
    assert_eq!(
        outcome(&view),
        Ok(vec![Action::Join {
            servers: names(&[1, 2]),
            to: ip(10)
        }])
    );
    claim(&mut view.servers[2]).created = ago(DAY);
    assert_eq!(outcome(&view), Err(Needs::Person));
}

#[test]
fn gossip_keys_are_shared_only_after_a_refusal() {
    let (view, request) = (
        changed(healthy(3), |view| isolate(view, &[2])),
        Request::default(),
    );
    let join = Action::Join {
        servers: names(&[2]),
        to: ip(0),
    };
    let share = Action::ShareKeys {
        servers: names(&[2]),
        with: name(0),
    };
    for (kind, expected) in [
        (FailureKind::GossipKey, &share),
        (FailureKind::Other, &join),
    ] {
        let (mut history, message) = (begin(&view, &request), String::new());
        history.note_action(join.clone(), Some(Failed { message, kind }), ago(0));
        assert_eq!(
            outcome_after(&view, &request, &history),
            Ok(vec![save(&[0, 1, 2]), expected.clone()])
        );
    }
}

#[test]
fn a_claim_beyond_the_replicas_starts_only_if_it_is_a_voter() {
    assert_eq!(
        outcome(&changed(leaderless(3), |view| scale(view, 1))),
        Ok(vec![save(&[0]), stopped(1), stopped(2), Action::Scale(3)])
    );
    let alone = changed(leaderless(3), |view| {
        scale(view, 1);
        lists(agent(view, 0), &[0]);
    });
    assert_eq!(outcome(&alone), Ok(vec![]));
    // Nobody says who votes.
    assert_eq!(
        outcome(&changed(alone, |view| silence(view, 0))),
        Err(Needs::Person)
    );
    assert_eq!(
        outcome(&changed(leaderless(3), |view| scale(view, 0))),
        Ok(vec![Action::Scale(1)])
    );
    // The servers that the StatefulSet asks for are a majority.
    assert_eq!(
        outcome(&changed(leaderless(5), |view| scale(view, 3))),
        Ok(vec![])
    );
    let gap = changed(leaderless(5), |view| {
        scale(view, 1);
        lists(agent(view, 0), &[0, 3, 4]);
    });
    assert_eq!(outcome(&gap), Err(Needs::Person));
}

#[test]
fn claims_of_an_earlier_cluster_stay_off() {
    let mut view = leaderless(5);
    scale(&mut view, 3);
    (1..3).for_each(|number| lose(&mut view, number));
    lists(agent(&mut view, 0), &[0, 1, 2]);
    assert_eq!(outcome(&view), Ok(vec![save(&[0]), lead(0, &[1, 2, 3, 4])]));
    // This one may have joined while the first server had only gossip, and got no entries.
    claim(&mut view.extra[0]).created = ago(DAY);
    assert_eq!(outcome(&view), Err(Needs::Person));
}

#[test]
fn pods_that_kubernetes_does_not_create_are_created() {
    let view = changed(leaderless(3), |view| stop(view, 1, PodState::Missing));
    assert_eq!(
        outcome(&view),
        Ok(vec![save(&[0, 2]), stopped(1), Action::CreatePod(name(1))])
    );
    let Command::Write { content: pod, .. } =
        commands(&view, &Action::CreatePod(name(1))).remove(0)
    else {
        panic!()
    };
    assert_eq!(pod["metadata"]["name"], "consul-1");
    assert_eq!(pod["metadata"]["labels"]["app"], "consul");
    assert_eq!(
        pod["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"],
        "data-consul-1"
    );
    assert!(!pod["spec"]["containers"][0]["readinessProbe"].is_null());
}

#[test]
fn a_pod_goes_to_another_node_only_if_its_volume_can() {
    let apart = "2 node(s) didn't match pod anti-affinity rules";
    let on = |node: &str| Known::Is(Some(node.to_owned()));
    for (why, nodes, is_placed) in [
        (apart, Known::Is(None), true),
        (apart, on("node-0"), true),
        (apart, on("node-2"), false),
        (apart, Known::default(), true),
        (
            "anti-affinity rules, 1 node(s) had volume node affinity conflict",
            Known::default(),
            false,
        ),
        ("3 Insufficient cpu", Known::Is(None), false),
    ] {
        let mut view = changed(leaderless(3), |view| lose(view, 1));
        stop(&mut view, 2, PodState::Unscheduled(why.into()));
        (
            claim(&mut view.servers[0]).nodes,
            claim(&mut view.servers[2]).nodes,
        ) = (on("node-0"), nodes);
        let place = Ok(vec![
            save(&[0]),
            Action::Place {
                server: name(2),
                node: "node-0".into(),
            },
        ]);
        assert_eq!(
            outcome(&view),
            if is_placed { place } else { Err(Needs::Person) },
            "{why}"
        );
    }
}

#[test]
fn only_a_rollout_that_is_under_way_is_taken_back() {
    let ended = changed(healthy(3), |view| crash(view, 2, ""));
    assert_eq!(outcome(&ended), Ok(vec![]));
    let mut view = ended;
    (view.servers[0].revision, view.servers[1].revision) = (Some("old".into()), Some("old".into()));
    let undo = |servers| Action::Undo {
        from: 2,
        revision: 1,
        servers: names(servers),
    };
    assert_eq!(outcome(&view), Ok(vec![save(&[0, 1]), undo(&[2])]));
    // The new settings work on another server.
    assert_eq!(
        outcome(&changed(view.clone(), |view| view.servers[1].revision =
            Some("new".into()))),
        Ok(vec![])
    );
    assert_eq!(
        outcome(&changed(view.clone(), |view| view.servers[2].storage = Storage::Pod)),
        Err(Needs::Person)
    );
    // The last change is the rescue's own.
    view.rescue = Some(RescueNote {
        done: ["Expect".to_owned()].into(),
        ..RescueNote::default()
    });
    assert_eq!(outcome(&view), Ok(vec![]));

    let mut all_crash = changed(healthy(3), |view| {
        (0..3).for_each(|number| crash(view, number, ""))
    });
    assert_eq!(outcome(&all_crash), Err(Needs::Person));
    all_crash.rollout.current = Some("old".into());
    assert_eq!(outcome(&all_crash), Ok(vec![undo(&[0, 1, 2])]));
    all_crash.rollout.is_manual = true;
    assert_eq!(outcome(&all_crash), Err(Needs::Person));
}

#[test]
fn data_in_the_container_itself_is_not_restarted() {
    let view = changed(two_disks(), |view| {
        view.servers[0].storage = Storage::Container
    });
    assert_eq!(outcome(&view), Err(Needs::Person));
}

#[test]
fn nothing_is_written_onto_a_full_disk() {
    let (view, request) = (
        changed(two_disks(), |view| disk(view, 0).used = Some(100)),
        Request::default(),
    );
    assert_eq!(outcome(&view), Ok(vec![save(&[0])]));
    let mut history = begin(&view, &request);
    history.note_action(save(&[0]), None, ago(0));
    assert_eq!(outcome_after(&view, &request, &history), Err(Needs::Person));
}

#[test]
fn if_the_data_cannot_be_saved_nothing_changes() {
    let (view, request) = (two_disks(), Request::default());
    let mut history = begin(&view, &request);
    for _ in 0..2 {
        assert_eq!(
            outcome_after(&view, &request, &history).unwrap()[0],
            save(&[0])
        );
        history.note_action(
            save(&[0]),
            Some(std::io::Error::other("full").into()),
            ago(0),
        );
    }
    let obstacle = plan(&view, &request, &history).unwrap_err();
    assert_eq!(obstacle.needs, Needs::Person);
    let remaining = obstacle.by_hand.into_iter().map(|step| step.action);
    assert_eq!(Ok(remaining.collect()), outcome(&view));
}

#[test]
fn a_loss_that_the_plan_did_not_show_needs_a_flag() {
    let scaled_down = changed(leaderless(3), |view| scale(view, 1));
    for (allowed, is_done) in [(None, false), (Some(Consent::LoseWrites), true)] {
        let request = Request {
            allowed: allowed.into_iter().collect(),
            ..Request::default()
        };
        let (_, next) = waited(two_disks(), &request, begin(&scaled_down, &request));
        assert_eq!(matches!(next, Next::Do(_)), is_done, "{next:?}");
    }
}

#[test]
fn the_loss_of_a_disk_that_the_plan_did_not_name_needs_a_flag() {
    let without = |numbers: &[usize]| {
        let mut view = leaderless(5);
        for number in numbers {
            lose(&mut view, *number);
        }
        view
    };
    for (lost, allowed, is_done) in [
        (&[2, 3, 4][..], None, true),
        (&[1, 2, 3, 4], None, false),
        (&[1, 2, 3, 4], Some(Consent::LoseWrites), true),
    ] {
        let request = Request {
            allowed: allowed.into_iter().collect(),
            ..Request::default()
        };
        let history = begin(&without(&[2, 3, 4]), &request);
        let (_, next) = waited(without(lost), &request, history);
        assert_eq!(matches!(next, Next::Do(_)), is_done, "{next:?}");
    }
}

#[test]
fn what_lost_servers_left_behind_is_removed() {
    let view = changed(healthy(3), |view| disk(view, 1).has_peers_json = true);
    assert_eq!(outcome(&view), Ok(vec![Action::RemovePeersJson(name(1))]));
    let node = CatalogNode {
        id: id(7),
        node: name(2),
        address: "10.0.0.7".into(),
    };
    let view = changed(healthy(3), |view| agent(view, 0).catalog = Some(vec![node]));
    assert_eq!(outcome(&view), Ok(vec![Action::Register(name(2))]));
    let view = changed(healthy(3), |view| view.servers[2].node_id = Some(id(7)));
    assert_eq!(
        outcome(&view),
        Ok(vec![save(&[0, 1, 2]), Action::RemovePeer(id(2))])
    );
}

#[test]
fn a_snapshot_is_restored_last_and_only_once() {
    let request = Request {
        restore: Some("backup.snap".into()),
        ..Request::default()
    };
    assert_eq!(outcome_of(&two_disks(), &request), outcome(&two_disks()));
    let (view, mut history) = (healthy(3), History::default());
    assert_eq!(
        outcome_of(&view, &request),
        Ok(vec![save(&[0, 1, 2]), Action::Restore])
    );
    history.note_action(save(&[0, 1, 2]), None, ago(90));
    history.note_action(lead(0, &[1, 2]), None, ago(80));
    // Applications have written since.
    assert_eq!(
        outcome_after(&view, &request, &history),
        Ok(vec![Action::Restore])
    );
    let snapshot = |history: &History| {
        let (view, request, directory) = (&view, &request, "saved".as_ref());
        let commands = Commands {
            view,
            request,
            history,
            directory,
        };
        match commands.of(&Action::Restore).unwrap().as_slice() {
            [Command::Snapshot { server, file }, Command::Restore { .. }] if *server == name(0) => {
                file.clone()
            }
            other => panic!("{other:?}"),
        }
    };
    let first = snapshot(&history);
    let timeout = std::io::Error::other("no answer").into();
    history.note_action(Action::Restore, Some(timeout), ago(9));
    assert_ne!(snapshot(&history), first);
    history.note_action(Action::Restore, None, ago(0));
    assert_eq!(next(&view, &request, &history), Next::Healthy);
}

#[test]
fn a_cluster_works_only_if_applications_see_that() {
    let count = |change: fn(&mut ClusterView)| {
        missing(&changed(healthy(3), change), &History::default()).len()
    };
    assert_eq!(count(|view| view.servers[1].is_ready = false), 1);
    assert_eq!(count(|view| agent(view, 1).log_end = Some((2, 145))), 1);
    assert_eq!(count(|view| agent(view, 1).log_end = Some((2, 55))), 0);
    assert_eq!(count(|view| disk(view, 1).used = Some(100)), 1);
    assert_eq!(
        count(|view| stop(view, 1, PodState::Unscheduled(String::new()))),
        0
    );
}

/// The annotation as the first release wrote it. That release must also read what this one writes.
#[test]
fn a_rescue_that_an_earlier_version_began_is_finished() {
    let note = include_str!("../../../../tests/it/rescue/annotation.json");
    let mut view = healthy(3);
    (view.rescue, view.rollout.is_manual) = (Some(serde_json::from_str(note).unwrap()), true);
    assert_eq!(
        json!(view.rescue),
        serde_json::from_str::<Value>(note).unwrap()
    );
    assert_eq!(outcome(&view), Ok(vec![save(&[0, 1, 2]), Action::Resume]));
    let resume = kubectls(&view, &Action::Resume).remove(0);
    assert!(resume.contains(r#""type":"RollingUpdate""#) && resume.contains(r#""partition":0"#));
    // It had forced a leader, and stopped at the ACLs.
    agent(&mut view, 0).is_denied = true;
    assert_eq!(outcome(&view), Ok(vec![Action::NewToken]));
    assert_eq!(stops(view), (2, Needs::Person));
}

#[test]
fn who_manages_the_stateful_set_is_paused_before_it_changes() {
    let managed = |label: &str| {
        changed(healthy(3), |view| {
            view.objects.metadata.labels = Some([(label.into(), "app".into())].into())
        })
    };
    let flux = kubectls(
        &managed("kustomize.toolkit.fluxcd.io/name"),
        &Action::Scale(3),
    );
    assert!(
        flux[0].contains("reconcile=disabled") && flux[1].starts_with("scale "),
        "{flux:?}"
    );
    let argo = commands(&managed("argocd.argoproj.io/instance"), &Action::Scale(3));
    assert!(matches!(&argo[0], Command::Hint(hint) if hint.contains("argocd app set app ")));
}

/// Without a token, a person sees neither the members nor who votes.
#[test]
fn behind_acls_the_disks_say_which_server_a_voter_was() {
    let hidden = |mut view: ClusterView| {
        for number in 0..3 {
            let agent = agent(&mut view, number);
            (agent.raft, agent.members, agent.keys) = (None, None, None);
        }
        view
    };
    let view = hidden(healthy(3));
    let roles: Vec<_> = view
        .servers
        .iter()
        .map(|server| view.role(server))
        .collect();
    assert_eq!(roles, [RaftRole::Leader, RaftRole::Voter, RaftRole::Voter]);
    let mut view = hidden(two_disks());
    // Without a token, the version of Consul is unknown.
    let (snapshot, lead) = (log_snapshot::snapshot(), log_snapshot::lead_with_snapshot());
    assert_eq!(outcome(&view), Ok(vec![save(&[0]), snapshot, lead]));
    // An address that two servers had names neither.
    disk(&mut view, 0)
        .members
        .insert("other".into(), vec![ip(1)]);
    assert_eq!(outcome(&view), Err(Needs::Person));
}

#[test]
fn kubectl_deletes_without_a_question_where_it_could_ask_one() {
    let mut view = changed(healthy(3), |view| crash(view, 1, ""));
    let undo = Action::Undo {
        from: 2,
        revision: 1,
        servers: names(&[2]),
    };
    let actions = [
        undo,
        Action::Renew(name(1)),
        Action::RemoveMarker,
        Action::SetAside(name(1)),
        Action::ReplaceDisk(name(1)),
    ];
    for knows_interactive in [false, true] {
        view.kubectl.knows_interactive = knows_interactive;
        let calls = actions.iter().flat_map(|action| kubectls(&view, action));
        let flags: Vec<_> = calls
            .filter(|call| call.starts_with("delete "))
            .map(|call| call.ends_with(" --interactive=false"))
            .collect();
        assert_eq!(flags, [knows_interactive; 6]);
    }
}

#[test]
fn nothing_can_be_pasted_after_a_command_that_a_shell_cannot_run() {
    let view = changed(healthy(3), |view| crash(view, 1, ""));
    let block = text::block(&commands(&view, &Action::SetAside(name(1))));
    assert!(block.lines().all(|line| line.trim().starts_with('#')));
}

const MB: u64 = 1_000_000;

fn logs(view: &mut ClusterView, number: usize, lines: &[(i64, &str)]) {
    let lines = lines.iter().map(|(age, text)| LogLine {
        time: ago(*age),
        text: (*text).to_owned(),
    });
    view.servers[number].log = Known::Is(lines.collect());
}

#[test]
fn agents_restart_when_their_full_disks_have_space_again() {
    let rotate = "[ERROR] agent.server.raft.logstore.wal: rotate error: no space left on device";
    let sealed = "[ERROR] agent.server.raft: failed to commit logs: error=\"segment is sealed\"";
    let restarted = Ok(vec![save(&[0, 1, 2]), Action::Restart(names(&[0, 1]))]);
    let only_saved = Ok(vec![save(&[0, 1, 2])]);
    for (lines, free, expected) in [
        (&[(200, sealed)][..], 80 * MB, &restarted),
        (&[(9, rotate), (5, sealed)], 80 * MB, &restarted),
        (&[(5, sealed)], 20 * MB, &only_saved),
        (
            &[(9, sealed), (5, "==> Starting Consul agent...")],
            80 * MB,
            &Ok(vec![]),
        ),
    ] {
        let mut view = leaderless(3);
        for number in 0..2 {
            logs(&mut view, number, lines);
            disk(&mut view, number).free = Some(free);
        }
        assert_eq!(outcome(&view), *expected, "{lines:?} {free}");
    }
    // These restarts would lose the data, or force a leader.
    let mut view = leaderless(3);
    (0..2).for_each(|number| logs(&mut view, number, &[(5, sealed)]));
    view.servers[0].storage = Storage::Container;
    disk(&mut view, 1).has_peers_json = true;
    assert_eq!(stops(view), (10, Needs::Person));
}

#[test]
fn followers_that_cannot_forward_requests_restart_one_at_a_time() {
    let mut view = healthy(3);
    for number in [1, 2] {
        let agent = agent(&mut view, number);
        (agent.is_leader_untracked, agent.commits) = (true, None);
    }
    let restarted = vec![save(&[0, 1, 2]), Action::Restart(names(&[1]))];
    assert_eq!(outcome(&view), Ok(restarted));
    // The quorum needs the second one until the first one is back.
    silence(&mut view, 1);
    assert_eq!(outcome(&view), Ok(vec![]));
}

#[test]
fn no_step_begins_whose_data_may_not_fit() {
    let mut view = two_disks();
    let first = disk(&mut view, 0);
    (first.raft_size, first.snapshot_sizes) = (Some(300 * MB), vec![90 * MB, 100 * MB]);
    first.free = Some(270 * MB);
    let forced = vec![save(&[0]), lead(0, &[1, 2])];
    let obstacle = plan(&view, &Request::default(), &History::default()).unwrap_err();
    let by_hand = Vec::from_iter(obstacle.by_hand.into_iter().map(|step| step.action));
    assert_eq!((obstacle.needs, &by_hand), (Needs::Person, &forced));
    disk(&mut view, 0).free = Some(280 * MB);
    assert_eq!(outcome(&view), Ok(forced));

    let mut view = two_clusters();
    disk(&mut view, 1).raft_size = Some(100 * MB);
    disk(&mut view, 0).free = Some(99 * MB);
    assert_eq!(outcome(&view), Err(Needs::Person));
}

#[test]
fn convene_agrees_to_a_recovery_before_good_data_moves_aside() {
    // Two servers have left, and the disk of the only voter is lost.
    let mut view = changed(leaderless(3), |view| lose(view, 0));
    for number in 1..3 {
        lists(agent(&mut view, number), &[0]);
        disk(&mut view, number).has_convene = true;
    }
    agent(&mut view, 1).log_end = Some((2, 101));
    let check = Action::CheckLead {
        server: name(1),
        lost: names(&[0]),
    };
    let (aside, request) = (Action::SetAside(name(2)), Request::default());
    let expected = vec![save(&[1, 2]), check.clone(), aside.clone(), lead(1, &[0])];
    assert_eq!(outcome(&view), Ok(expected));
    assert!(kubectls(&view, &check)[0].ends_with("recover --stopped=consul-0,10.0.0.0"));
    let mut history = begin(&view, &request);
    history.note_action(save(&[1, 2]), None, ago(0));
    for _ in 0..2 {
        history.note_action(
            check.clone(),
            Some(std::io::Error::other("NO").into()),
            ago(0),
        );
    }
    assert_eq!(outcome_after(&view, &request, &history), Err(Needs::Person));
    history.note_action(check, None, ago(0));
    let rest = vec![aside, lead(1, &[0])];
    assert_eq!(outcome_after(&view, &request, &history), Ok(rest));
}

#[test]
fn only_a_gossip_key_that_no_setting_and_no_majority_has_moves_aside() {
    let mut view = changed(healthy(3), |view| isolate(view, &[2]));
    disk(&mut view, 2).keyring = vec![KeyId::of("a")];
    (agent(&mut view, 2).leader, agent(&mut view, 2).commits) = (None, Some(false));
    logs(
        &mut view,
        2,
        &[(
            5,
            "Encryption is configured but remote state is not encrypted",
        )],
    );
    let aside = Action::SetKeyAside(name(2));
    assert_eq!(outcome(&view), Ok(vec![save(&[0, 1, 2]), aside]));
    for change in [
        (|view| view.servers[2].settings.gossip_key = Some(KeyId::of("a"))) as fn(&mut ClusterView),
        |view| {
            (0..3).for_each(|number| {
                disk(view, number).keyring = Vec::from_iter((number < 2).then(|| KeyId::of("a")))
            })
        },
    ] {
        let (view, request) = (changed(view.clone(), change), Request::default());
        let mut history = begin(&view, &request);
        history.note_action(save(&[0, 1, 2]), None, ago(0));
        for _ in 0..2 {
            assert_eq!(
                outcome_after(&view, &request, &history),
                Ok(vec![join(&[2], 0)])
            );
            let (message, kind) = (String::new(), FailureKind::GossipKey);
            history.note_action(join(&[2], 0), Some(Failed { message, kind }), ago(0));
        }
        assert_eq!(outcome_after(&view, &request, &history), Err(Needs::Person));
    }
}

#[test]
fn a_stopped_disk_starts_unsaved_only_if_no_pod_can_mount_it() {
    let (view, request) = (
        changed(leaderless(3), |view| scale(view, 1)),
        Request::default(),
    );
    for (kind, tries, expected) in [
        (FailureKind::NotMounted, 1, Ok(vec![Action::Scale(3)])),
        (
            FailureKind::Other,
            1,
            Ok(vec![stopped(2), Action::Scale(3)]),
        ),
        (FailureKind::Other, 2, Err(Needs::Person)),
    ] {
        let mut history = begin(&view, &request);
        history.note_action(save(&[0]), None, ago(0));
        history.note_action(stopped(1), None, ago(0));
        for _ in 0..tries {
            let message = String::new();
            history.note_action(stopped(2), Some(Failed { message, kind }), ago(0));
        }
        assert_eq!(outcome_after(&view, &request, &history), expected);
    }
    let commands = commands(&view, &stopped(2));
    let [Command::Write { content: pod, .. }, .., Command::CleanUp(_)] = &commands[..] else {
        panic!("{commands:?}")
    };
    let claim = &pod["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"];
    assert_eq!(
        (claim, &pod["metadata"]["labels"]),
        (&json!("data-consul-2"), &Value::Null)
    );
}

#[test]
fn no_disk_is_offered_as_lost_whose_pod_waits_for_something_else() {
    let offers = |change: &dyn Fn(&mut Server)| {
        let mut view = leaderless(3);
        for number in 1..3 {
            stop(
                &mut view,
                number,
                PodState::Down("is in ContainerCreating".into()),
            );
            view.servers[number].starts = 0;
            change(&mut view.servers[number]);
        }
        advice(&view).contains("--lost=")
    };
    for (reason, message, is_offered) in [
        (
            "FailedMount",
            r#"failed for volume "certs" : secret "certs" not found"#,
            false,
        ),
        (
            "FailedMount",
            r#"failed for volume "a" : configmap "a" not found"#,
            false,
        ),
        ("FailedCreatePodSandBox", "no IP addresses available", false),
        (
            "FailedAttachVolume",
            r#"failed for volume "pv-1" : disk "d" not found"#,
            true,
        ),
    ] {
        let event =
            json!([{"metadata": {}, "involvedObject": {}, "reason": reason, "message": message}]);
        let events = Known::Is(serde_json::from_value::<Vec<_>>(event).unwrap());
        assert_eq!(
            offers(&|server| server.events = events.clone()),
            is_offered,
            "{message}"
        );
    }
    assert!(!offers(
        &|server| server.init = Some(InitContainer::default())
    ));
    assert!(!offers(
        &|server| server.state = PodState::Unscheduled("Insufficient cpu".into())
    ));
}

/// Fails unless a page shows this output. With `UPDATE`, writes it there.
pub(crate) fn compare_with_manual(command: &str, output: &str) {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/runbook.md");
    let (page, begin) = (
        std::fs::read_to_string(path).unwrap(),
        format!("```console\n$ {command}\n"),
    );
    let (before, rest) = page.split_once(&begin).unwrap();
    let (shown, after) = rest.split_once("\n```\n").unwrap();
    let output = anstream::adapter::strip_str(output).to_string();
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(path, format!("{before}{begin}{output}\n```\n{after}")).unwrap();
    } else {
        assert_eq!(shown, output, "run `make reference`");
    }
}

/// The runbook shows the plan without its commands.
#[test]
fn the_plan_in_the_runbook_is_up_to_date() {
    let (view, request) = (log_snapshot::with_1_22(two_disks()), Request::default());
    let mut lines = vec![show::placed_picture(&view)];
    for (number, step) in (1..).zip(plan(&view, &request, &begin(&view, &request)).unwrap()) {
        let text = text::step(number, &step, &commands(&view, &step.action));
        assert!(
            text.lines().all(|line| line.len() <= show::COLUMNS),
            "{text}"
        );
        lines.push(text::step(number, &step, &[]));
    }
    compare_with_manual("convene rescue --namespace=consul", &lines.join("\n"));
}
