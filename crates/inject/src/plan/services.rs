//! Decides whether the servers get per-Pod Services. They do by default, because a server then
//! keeps its vote through a restart, but not where its new address would do harm.

use crate::options::Options;
use crate::read::Servers;
use crate::read::config::{WanJoin, wan_join};
use crate::read::leader_script::container_comparing_leader_with_pod_ip;
use crate::values::name;
use convene_pod::Form;
use convene_pod::read_limit::{Obstacle, is_declined, keeps_vote};
use convene_report::{Failure, Reason};

/// Why the servers get no per-Pod Services.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NoServices {
    /// The user has passed `--pod-services=false`, or an earlier run has recorded that choice.
    Declined,
    HostNetwork,
    JoinsWan,
    // `--pod-services=true` overrides the following causes.
    MayJoinWan,
    /// A post-renderer's input does not show whether the running servers use Pod IPs.
    HashicorpsChart,
    NoReadLimit(Obstacle),
    /// A script in this container would no longer find the leader.
    LeaderByPodIp(String),
}

/// Returns `None` if the servers get the Services. Input that has them keeps them, because the
/// servers may advertise them already.
pub(super) fn decide(
    servers: &Servers,
    options: &Options,
    form: Form,
) -> Result<Option<NoServices>, Failure> {
    let existing = servers.existing_per_pod_service();
    let choice = (options.pod_services).or(servers.declines_services().then_some(false));
    if let (Some(service), Some(false)) = (existing, choice) {
        return Err(servers.rejection(
            Reason::FlagConflict,
            &format!(
                "--pod-services=false is only for input without per-Pod Services, but the servers \
                 may advertise the Service {}: pass --pod-services=true, or follow {}",
                name(service),
                drop_guide(servers)
            ),
        ));
    }
    let (agent, wan_join) = (&servers.agent, wan_join(&servers.agent));
    Ok(if choice == Some(false) {
        Some(NoServices::Declined)
    } else if servers.uses_host_network() {
        Some(NoServices::HostNetwork)
    } else if existing.is_some() {
        None
    } else if wan_join == WanJoin::Configured {
        Some(NoServices::JoinsWan)
    } else if choice == Some(true) {
        None
    } else if wan_join == WanJoin::Possible {
        Some(NoServices::MayJoinWan)
    } else if servers.is_hashicorps_chart() {
        Some(NoServices::HashicorpsChart)
    } else if let Some(obstacle) = Obstacle::in_manifest(agent, form)
        && !is_declined(agent)
        // With `--leave=never`, the wrong answers do not depend on the Services.
        && !keeps_vote(agent, &servers.objects.spec, false)
    {
        Some(NoServices::NoReadLimit(obstacle))
    } else {
        container_comparing_leader_with_pod_ip(agent, form)
            .map(|container| NoServices::LeaderByPodIp(container.to_owned()))
    })
}

/// Returns the link to the steps that move running servers from the Services back to Pod IPs.
pub(super) fn drop_guide(servers: &Servers) -> &'static str {
    if servers.is_hashicorps_chart() {
        "docs/hashicorp-chart.md#drop-the-per-pod-services"
    } else {
        "docs/reference/inject.md#drop-the-per-pod-services"
    }
}

impl NoServices {
    /// Whether to record the decision for later runs. After a seed script, they would otherwise
    /// mistake the variable that this run sets for the user's acceptance of wrong answers.
    pub(super) fn must_be_recorded(&self) -> bool {
        matches!(
            self,
            Self::Declined | Self::NoReadLimit(Obstacle::SeedScript)
        )
    }

    /// Returns the report's line about this decision.
    pub(super) fn note(&self) -> String {
        let cause = match self {
            Self::Declined => "--pod-services or the annotation convene.dev/pod-services is false",
            Self::HostNetwork => "clients rely on the node addresses of servers with hostNetwork",
            Self::JoinsWan | Self::MayJoinWan => {
                "other datacenters (retry_join_wan) could not reach a ClusterIP, unless you set \
                 advertise_addr_wan to an address that survives a restart"
            }
            Self::HashicorpsChart => {
                "agents, dataplanes, peers and datacenters outside this Kubernetes cluster could \
                 not reach their ClusterIPs, and a release of HashiCorp's chart may have some"
            }
            Self::NoReadLimit(obstacle) => &format!(
                "a restarted server would give wrong answers: it cannot refuse reads, since {}",
                obstacle.cause()
            ),
            Self::LeaderByPodIp(container) => &format!(
                "a script in the container {container} compares Consul's leader or peers with the \
                 Pod's IP, which would never match a ClusterIP"
            ),
        };
        let flag = match self {
            Self::Declined | Self::HostNetwork | Self::JoinsWan => "",
            Self::HashicorpsChart => {
                ". If yours has none, pass --pod-services=true, so that a restarting server keeps \
                 its vote"
            }
            _ => {
                ". If the servers already have them, or to add them anyway, pass --pod-services=true"
            }
        };
        format!("added no per-Pod Services, because {cause}{flag}")
    }
}
