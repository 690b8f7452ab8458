//! Asks this server's agent, its disk, the other servers and Kubernetes, and fills
//! [a view](super::view). [`answer_of`] says what a failed call means.
//!
//! There are two ways to ask a server's own agent: its HTTP API, and else its server port.

pub mod catch_up;
pub mod disk;
pub mod port;
pub mod query;
pub mod temp_snapshot;
pub mod vote;

use crate::server::context::Context;
use crate::server::view::{Answer, ClusterView, Replicas, Report, Servers};
use crate::settings::Config;
use convene_consul::{AgentClient, AgentSelf, Error, Member, RaftServer};
use convene_kubernetes::{self as kubernetes, stateful_set::pod_names};
use convene_report::{Failure, Reason};
use futures_util::future::try_join_all;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a healthy follower may take for a write that the leader has just stored.
pub const REPLICATION_TIME: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The ways to this server's agent.
#[derive(Clone)]
pub struct Local {
    pub agent: AgentClient,
    /// The addresses of the server port.
    pub own: Servers,
    pub advertised: Option<SocketAddr>,
}

/// Returns what a call for the leader has brought.
pub fn answer_of(result: &Result<Option<SocketAddr>, Error>) -> Answer {
    match result {
        Ok(leader) => (*leader).into(),
        Err(error) if error.is_refused() => Answer::Refused,
        Err(Error::Timeout { .. }) => Answer::Silent,
        Err(Error::Status {
            status: 429 | 503, ..
        }) => Answer::Limited,
        Err(Error::Status { status: 500, .. }) => Answer::NoServer,
        Err(_) => Answer::Unknown,
    }
}

/// Says why the agent's API has not answered, and what to do.
pub fn unavailable(error: &Error) -> Failure {
    let fix = match error {
        Error::Refused { .. } | Error::NotOpen { .. } => {
            "see the container's log. If the agent runs, set CONSUL_HTTP_ADDR to the address of \
             its API"
        }
        Error::Status {
            status: 429 | 503, ..
        } => "see the agent's setting `limits`",
        Error::File { .. } | Error::Tls { .. } => "repair that file",
        Error::Timeout { .. } | Error::Status { .. } => "see the container's log",
        _ => {
            "if the agent demands a client certificate, set CONSUL_CLIENT_CERT and \
             CONSUL_CLIENT_KEY. If its API has another address, set CONSUL_HTTP_ADDR"
        }
    };
    Failure::new(Reason::AgentUnavailable, format!("{error}; {fix}"))
}

/// Fails if the agent's member list has servers, and none of them is alive. Without `node:read`,
/// the list is empty.
pub async fn check_members(agent: &AgentClient) -> Result<(), Failure> {
    let servers = agent.servers().await.unwrap_or_default();
    if servers.is_empty() || servers.iter().any(Member::is_alive) {
        return Ok(());
    }
    Err(Failure::new(
        Reason::NoServerAlive,
        "the agent's member list has no live server",
    ))
}

/// Asks a slow agent again and again about itself. With ACLs, the agent first asks a server, which
/// may have restarted.
pub async fn describe(agent: &AgentClient, until: Instant) -> Result<AgentSelf, Error> {
    loop {
        match agent.describe().await {
            Err(Error::Timeout { .. }) if Instant::now() < until => {}
            answer => return answer,
        }
    }
}

/// Whether the agent leaves, for example after `consul leave`. Such an agent sees no leader either.
/// To join again would make it a failed server.
pub async fn is_leaving(agent: &AgentClient) -> bool {
    let member = agent.describe().await.ok().and_then(|agent| agent.member);
    member.is_some_and(|member| !member.is_alive())
}

/// Reads this server's StatefulSet and its Pods.
pub async fn replicas(context: &Context) -> Result<Replicas, kubernetes::Error> {
    let (kube, name) = context.stateful_set_api()?;
    let stateful_set = kube.get(name).await?.ok_or(kubernetes::Error::Missing {
        name: name.to_owned(),
    })?;
    let names = pod_names(name, &stateful_set);
    let pods = try_join_all(names.iter().map(|pod| kube.get(pod))).await?;
    Ok(Replicas {
        stateful_set,
        count: names.len(),
        pods: pods.into_iter().flatten().collect(),
    })
}

impl Local {
    pub fn new(config: &Config, advertise: Option<IpAddr>) -> Self {
        Self {
            agent: config.agent_client.clone(),
            own: config.own_server_ports(advertise),
            advertised: advertise.map(|ip| (ip, config.server_port).into()),
        }
    }

    /// Asks this server's own port, first at the advertised address.
    pub async fn report(&self) -> Option<Report> {
        let mut addresses = Vec::from_iter(&self.own);
        addresses.sort_by_key(|address| Some(**address) != self.advertised);
        for address in addresses {
            if let Some(report) = port::report(&self.agent, *address, port::ANSWER_TIMEOUT).await {
                return Some(report);
            }
        }
        None
    }

    /// Fails with the error of the API, if the server port does not tell either.
    pub async fn raft_peers(&self) -> Result<Servers, Error> {
        match self.agent.raft_peers().await {
            Ok(peers) => Ok(Servers::from_iter(peers)),
            Err(error) => self.report().await.and_then(|it| it.peers).ok_or(error),
        }
    }

    /// Asks this server, its Raft peers, and the `earlier` ones. Followers get time to reach the
    /// end of the leader's log: [`REPLICATION_TIME`], or `patience` if the majority depends on
    /// them.
    pub async fn cluster(&self, earlier: &Servers, patience: Duration) -> ClusterView {
        let mut view = self.own_view().await;
        let peers = view.peers.clone().unwrap_or_default();
        let (leader, mut followers): (Servers, Servers) = (&peers | earlier)
            .difference(&self.own)
            .partition(|server| view.answer == Answer::Leader(**server));
        // A server that is cut off fails requests for as long as it waits for the lost leader.
        let wait = port::ANSWER_TIMEOUT
            / if view.answer == Answer::NoLeader {
                2
            } else {
                1
            };
        view.others = port::reports(&self.agent, &leader, wait).await;
        let begun = Instant::now();
        loop {
            view.others
                .extend(port::reports(&self.agent, &followers, wait).await);
            followers = view.behind();
            let limit = if view.majority_keeps_up() {
                REPLICATION_TIME
            } else {
                patience
            };
            if followers.is_empty() || begun.elapsed() >= limit {
                return view;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks only this server, in both ways at once.
    pub async fn own_view(&self) -> ClusterView {
        let (leader, peers, configuration, report) = tokio::join!(
            self.agent.leader(),
            self.agent.raft_peers(),
            self.agent.stale_raft_configuration(),
            self.report(),
        );
        let answer = match &report {
            Some(report) if leader.is_err() => report.leader.into(),
            _ => answer_of(&leader),
        };
        let report = report.unwrap_or_default();
        ClusterView {
            own: self.own.clone(),
            answer,
            log_end: report.log_end,
            peers: peers.ok().map(Servers::from_iter).or(report.peers),
            non_voters: configuration
                .iter()
                .flatten()
                .filter(|server| !server.voter)
                .filter_map(RaftServer::socket)
                .collect(),
            ..ClusterView::default()
        }
    }
}
