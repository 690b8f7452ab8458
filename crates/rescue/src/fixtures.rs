//! Cluster views and failure scenarios for the rule tests. Each rule is tested on a cluster that
//! needs it, and often on a similar one where it must not fire. `tests/model` searches for cases
//! that these tests miss.

#[path = "../../cluster/src/fixtures/healthy.rs"]
mod healthy;
#[path = "../../cluster/src/fixtures.rs"]
mod shared;

pub use super::commands::{CommandBuilder, StepCommand};
pub use super::*;
use convene_cluster::model;
pub use convene_cluster::model::{
    AgentState, Claim, DataCounts, DiskState, Known, PodState, Server, Storage, View,
};
use convene_kubernetes::LogLine;
pub use healthy::*;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
pub use raft::{ip, socket};
pub use serde_json::{Value, json};
pub use shared::*;

pub const MB: u64 = 1_000_000;

/// Returns the time `seconds` after the view was collected.
pub fn seconds_later(seconds: i64) -> Timestamp {
    ago(-seconds)
}

pub fn claim(server: &mut Server) -> &mut Claim {
    let Storage::Claim(claim) = &mut server.storage else {
        panic!("no claim")
    };
    claim
}

pub fn leaderless(size: usize) -> View {
    let mut view = healthy(size);
    for number in 0..size {
        let agent = agent(&mut view, number);
        (agent.leader, agent.commits_writes) = (None, Some(false));
    }
    view
}

/// Restarts a server in a new Pod, with an empty data directory on its old PVC.
pub fn wipe_data(view: &mut View, number: usize) {
    let server = &mut view.servers[number];
    server.agent = Known::Is(AgentState {
        commits_writes: Some(false),
        ..AgentState::default()
    });
    server.disk = Known::Is(DiskState {
        has_raft_dir: true,
        first_start: Some(ago(90)),
        ..DiskState::default()
    });
    // The offset gives the server a node ID and an address that no other server has.
    (server.node_id, server.addresses) = (Some(id(number + 10)), vec![ip(number + 10)]);
    (server.created, server.started) = (Some(ago(100)), Some(ago(90)));
}

/// Recreates a server's PVC and Pod.
pub fn lose_disk(view: &mut View, number: usize) {
    wipe_data(view, number);
    claim(&mut view.servers[number]).created = ago(100);
}

/// Stops a server, so that its agent and disk cannot be queried, and puts its Pod in `state`.
pub fn stop(view: &mut View, number: usize, state: PodState) {
    let server = &mut view.servers[number];
    (server.agent, server.disk, server.node_id) = (Known::default(), Known::default(), None);
    (server.started, server.is_ready) = (None, false);
    server.start_count = match state {
        PodState::Down(_) => 5,
        PodState::NodeUnreachable => 1,
        _ => 0,
    };
    server.state = state;
}

/// Puts a server in CrashLoopBackOff, with `message` as its only log line.
pub fn crash(view: &mut View, number: usize, message: &str) {
    let state = PodState::Down("is in CrashLoopBackOff".into());
    stop(view, number, state);
    set_log(view, number, &[(5, message)]);
}

pub fn make_unresponsive(view: &mut View, number: usize) {
    view.servers[number].agent = Known::Unknown("no answer".into());
}

/// Makes a server's files unreadable, as in an image without a shell.
pub fn hide_disk(view: &mut View, number: usize) {
    view.servers[number].disk = Known::Unknown("no shell".into());
}

/// Gives the cluster a marker, and runs convene on each server whose disk can be read.
pub fn add_convene(view: &mut View) {
    view.has_marker = Some(true);
    for server in &mut view.servers {
        if let Known::Is(disk) = &mut server.disk {
            disk.has_convene = true;
        }
    }
}

/// Sets `bootstrap_expect` to 1 in the Pod template.
pub fn set_expect_of_one(view: &mut View) {
    view.edit_container(|it| it.args = typed(json!(["agent", "-bootstrap-expect=1"])));
}

/// Scales the StatefulSet down, keeping the PVCs of the removed servers.
pub fn scale(view: &mut View, replicas: usize) {
    (replicas..view.servers.len()).for_each(|number| stop(view, number, PodState::Missing));
    view.outside_replica_range = view.servers.split_off(replicas);
    view.outside_replica_range
        .iter_mut()
        .for_each(|server| server.created = None);
}

/// Leaves each of these servers alone in its gossip pool.
pub fn isolate(view: &mut View, numbers: &[usize]) {
    for &number in numbers {
        let only_itself =
            json!([{"Name": name(number), "Addr": view.servers[number].addresses[0], "Status": 1}]);
        agent(view, number).members = typed(only_itself);
    }
}

/// Three servers, of which only the first still has its data.
pub fn two_disks_lost() -> View {
    let mut view = leaderless(3);
    lose_disk(&mut view, 1);
    lose_disk(&mut view, 2);
    view
}

/// A split cluster: the first server leads an empty cluster of its own.
pub fn two_clusters() -> View {
    let mut view = healthy(3);
    (agent(&mut view, 1).leader, agent(&mut view, 2).leader) = (Some(socket(1)), Some(socket(1)));
    let first_agent = agent(&mut view, 0);
    (first_agent.keys, first_agent.cluster_id) = (Some(0), Some("c2".into()));
    set_voters(first_agent, &[0]);
    view.servers[0].data_counts = Some(DataCounts::default());
    view.servers[1].data_counts = data_counts_of(50, 0);
    view
}

/// The data counts of a cluster with this many KV entries and services.
pub fn data_counts_of(keys: usize, services: usize) -> Option<DataCounts> {
    Some(DataCounts {
        keys,
        services,
        ..DataCounts::default()
    })
}

/// A request that lists these servers in `--lost`.
pub fn lost(numbers: &[usize]) -> RescueRequest {
    RescueRequest {
        lost: names(numbers).into_iter().collect(),
        ..RescueRequest::default()
    }
}

/// A plan's actions, or what its blocker needs.
pub type PlanOutcome = Result<Vec<Action>, Needs>;

pub fn save(numbers: &[usize]) -> Action {
    Action::Save(names(numbers))
}

/// The action that saves the PVC of a server without a Pod.
pub fn save_stopped(number: usize) -> Action {
    Action::SaveStopped(name(number))
}

pub fn join(servers: &[usize], to: usize) -> Action {
    Action::Join {
        servers: names(servers),
        to: ip(to),
    }
}

pub fn move_aside(number: usize) -> Action {
    Action::MoveDataAside(name(number))
}

pub fn force_leader(server: usize, lost: &[usize]) -> Action {
    Action::ForceLeader {
        server: name(server),
        lost: names(lost),
        uses_snapshot: false,
    }
}

pub fn commands(view: &View, action: &Action) -> Vec<StepCommand> {
    let (request, history) = (&RescueRequest::default(), &RescueHistory::default());
    let directory = "saved".as_ref();
    CommandBuilder {
        view,
        request,
        history,
        directory,
    }
    .of(action)
    .unwrap()
}

/// Returns an action's `kubectl` commands, without the context and namespace flags.
pub fn kubectl_calls(view: &View, action: &Action) -> Vec<String> {
    (commands(view, action).into_iter())
        .filter_map(|command| match command {
            StepCommand::Kubectl { arguments, .. }
            | StepCommand::KillAgent(arguments)
            | StepCommand::PauseGitOps(arguments) => Some(arguments[2..].join(" ")),
            _ => None,
        })
        .collect()
}

/// Makes every responsive agent report Consul 1.22.6 for all gossip members. With that version, a
/// rescue takes a snapshot before it forces a leader on a server without convene.
pub fn with_consul_1_22(mut view: View) -> View {
    for server in &mut view.servers {
        if let Known::Is(agent) = &mut server.agent {
            for member in agent.members.iter_mut().flatten() {
                member.tags.insert("build".into(), "1.22.6:a".into());
            }
        }
    }
    view
}

pub fn snapshot_from_log_copy() -> Action {
    Action::SnapshotLog(name(0))
}

pub fn force_leader_with_snapshot() -> Action {
    Action::ForceLeader {
        server: name(0),
        lost: names(&[1, 2]),
        uses_snapshot: true,
    }
}

/// Every state of a Pod that Kubernetes may still be starting.
pub fn slow_states() -> [PodState; 3] {
    [
        PodState::Unscheduled("Insufficient cpu".into()),
        PodState::Transitioning("starts".into()),
        PodState::Down("is in ContainerCreating".into()),
    ]
}

/// Replaces a server's Pod with one that has been in `state` for `seconds`.
pub fn replace_pod(view: &mut View, number: usize, state: &PodState, seconds: i64) {
    stop(view, number, state.clone());
    let server = &mut view.servers[number];
    (server.start_count, server.created) = (0, Some(ago(seconds)));
}

pub fn two_slow_pods(state: &PodState, seconds: i64) -> View {
    changed(leaderless(3), |view| {
        (1..3).for_each(|number| replace_pod(view, number, state, seconds));
    })
}

/// A rescue in progress. The cluster changes only when the test modifies the view.
pub struct TestRescue {
    pub view: View,
    pub request: RescueRequest,
    pub history: RescueHistory,
}

impl TestRescue {
    pub fn of(view: &View) -> Self {
        Self::with(view, &RescueRequest::default())
    }

    pub fn with(view: &View, request: &RescueRequest) -> Self {
        Self {
            view: view.clone(),
            request: request.clone(),
            history: begin(view, request),
        }
    }

    /// Records a successful attempt at `action`.
    pub fn succeeded(&mut self, action: Action) -> &mut Self {
        self.history.record_attempt(action, None, ago(0));
        self
    }

    /// Records a failed attempt at `action`.
    pub fn failed(&mut self, action: Action, kind: ActionErrorKind) -> &mut Self {
        let message = String::new();
        self.history
            .record_attempt(action, Some(ActionError { message, kind }), ago(0));
        self
    }

    /// Records that `action` has failed in all of its attempts.
    pub fn exhausted(&mut self, action: Action) -> &mut Self {
        while !self.history.is_exhausted(&action) {
            self.failed(action.clone(), ActionErrorKind::Other);
        }
        self
    }

    pub fn plan(&self) -> Result<Vec<RescueStep>, Blocker> {
        self.assert_prints_no_secret();
        plan(&self.view, &self.request, &self.history)
    }

    fn assert_prints_no_secret(&self) {
        let (view, request, history) = (&with_secrets(&self.view), &self.request, &self.history);
        let commands = CommandBuilder {
            view,
            request,
            history,
            directory: "saved".as_ref(),
        };
        let mut output = text::left_behind(&commands);
        output.push(text::after_stop(view));
        output.extend(text::prevention_advice(&commands, 0));
        let steps = plan(view, request, history).unwrap_or_else(|blocker| {
            output.push(text::blocker(&blocker));
            blocker.manual_steps
        });
        output.push(text::manual_steps(&steps, &commands));
        assert_no_secret(&output.join("\n"));
    }

    pub fn outcome(&self) -> PlanOutcome {
        self.plan().map(actions).map_err(|blocker| blocker.needs)
    }

    /// Advances the clock until the rescue stops waiting. Returns the elapsed seconds, and the
    /// resulting step or blocker.
    pub fn wait(&mut self) -> (i64, Result<RescueStep, Blocker>) {
        self.assert_prints_no_secret();
        let result = loop {
            match next(&self.view, &self.request, &self.history) {
                RescueDecision::Do(step) => break Ok(step),
                RescueDecision::Stop(blocker) => break Err(blocker),
                RescueDecision::Wait(blocker) => self.history.record_wait(&blocker, self.view.now),
                RescueDecision::Healthy => panic!("the cluster is healthy"),
            }
            self.view.now += SignedDuration::from_secs(1);
        };
        (self.view.now.duration_since(ago(0)).as_secs(), result)
    }

    /// Returns the next action and its loss, asserting that no wait precedes it.
    pub fn next_step(&mut self) -> Result<(Action, Loss), Needs> {
        let (seconds, result) = self.wait();
        let step = result.map_err(|blocker| blocker.needs)?;
        assert_eq!(seconds, 0, "{step:?}");
        Ok((step.action, step.loss))
    }
}

pub fn actions(steps: Vec<RescueStep>) -> Vec<Action> {
    steps.into_iter().map(|step| step.action).collect()
}

/// Returns the outcome of a plan that is made a minute after the last action finished, and a minute
/// after a server last reported a leader.
pub fn outcome_of(view: &View, request: &RescueRequest) -> PlanOutcome {
    let mut rescue = TestRescue::with(view, request);
    (rescue.history.leader_seen_at, rescue.history.last_action_at) = (ago(60), ago(60));
    rescue.outcome()
}

pub fn outcome(view: &View) -> PlanOutcome {
    outcome_of(view, &RescueRequest::default())
}

/// Returns the loss of the plan's last step.
pub fn last_step_loss(view: &View) -> Loss {
    let steps = plan(view, &RescueRequest::default(), &RescueHistory::default());
    steps.unwrap().pop().unwrap().loss
}

/// Modifies a view in a row of a table.
pub type ViewChange = fn(&mut View);

/// A description, a change to the view, the servers in `--lost`, and the expected outcome.
pub type PlanCase<'a> = (&'a str, ViewChange, &'a [usize], PlanOutcome);

/// Asserts the outcome of each case, ignoring the steps that save data.
#[track_caller]
pub fn assert_plans(view: &View, cases: &[PlanCase]) {
    for (case, change, declared_lost, expected) in cases {
        let mut outcome = outcome_of(&changed(view.clone(), change), &lost(declared_lost));
        if let Ok(actions) = &mut outcome {
            actions.retain(|action| !matches!(action, Action::Save(_) | Action::SaveStopped(_)));
        }
        assert_eq!(outcome, *expected, "{case}");
    }
}

/// Returns the seconds until the rescue gives up without taking a step, and its blocker's `Needs`.
pub fn gives_up(view: View) -> (i64, Needs) {
    let (seconds, result) = TestRescue::of(&view).wait();
    (seconds, result.unwrap_err().needs)
}

/// Returns the advice that is printed when the rescue gives up.
pub fn advice(view: &View) -> String {
    TestRescue::of(view).wait().1.unwrap_err().advice
}

/// A request with the flag for `consent`, if any.
pub fn allowing(consent: Option<Consent>) -> RescueRequest {
    RescueRequest {
        allowed: consent.into_iter().collect(),
        ..RescueRequest::default()
    }
}

/// The action that rolls back the last StatefulSet change.
pub fn roll_back(servers: &[usize]) -> Action {
    Action::RollBack {
        from: 2,
        revision: 1,
        servers: names(servers),
    }
}

/// Returns the Pod that an action creates.
pub fn created_pod(view: &View, action: &Action) -> Value {
    match commands(view, action).remove(0) {
        StepCommand::Write { content, .. } => content,
        other => panic!("{other:?}"),
    }
}

/// Sets a server's log lines, each given with its age in seconds.
pub fn set_log(view: &mut View, number: usize, lines: &[(i64, &str)]) {
    let lines = lines.iter().map(|(age, text)| LogLine {
        time: ago(*age),
        text: (*text).to_owned(),
    });
    view.servers[number].log = Known::Is(lines.collect());
}
