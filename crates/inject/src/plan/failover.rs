//! Decides whether the servers get the permission that enables fast failover.

use super::remarks::namespace_flag;
use crate::objects::failover_name;
use crate::options::Options;
use crate::read::Servers;
use crate::steps::{Step, StepOrder};
use crate::values::name;
use convene_pod::Form;
use convene_report::{Advice, advice, quoted};

/// What to do about fast failover's Role and RoleBinding.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FastFailover {
    Off,
    /// Add or update them.
    On,
    /// Remove them, for `--fast-failover=false`.
    Revoked,
    /// The user wants them, but convene does not run alongside the agent.
    Ineffective,
}

impl FastFailover {
    pub(super) fn new(servers: &Servers, options: &Options, form: Form) -> Self {
        let earlier_role = servers.sibling("Role", &failover_name(name(servers.set)));
        match options.fast_failover {
            Some(false) => Self::Revoked,
            None if earlier_role.is_none() => Self::Off,
            _ if form.exits_before_agent() => Self::Ineffective,
            _ => Self::On,
        }
    }

    pub(super) fn warning(self) -> Option<String> {
        (self == Self::Ineffective).then(|| {
            "--fast-failover has no effect with an init container or `run --exec`, because convene \
             must run alongside the agent: use convene as the entrypoint, or pass \
             --fast-failover=false"
                .to_owned()
        })
    }

    /// `kubectl apply` does not delete the objects. They may exist even if the input lacks them, as
    /// it does for a post-renderer.
    pub(super) fn step(self, servers: &Servers) -> Option<Step> {
        (self == Self::Revoked).then(|| {
            let set = name(servers.set);
            let text =
                format!("If {set} had fast failover, revoke its permission after you apply:");
            let revoke = format!(
                "kubectl delete role,rolebinding {} --ignore-not-found{}",
                quoted(&failover_name(set)),
                namespace_flag(servers)
            );
            (
                StepOrder::AfterApply,
                advice![text, Advice::command(revoke)],
            )
        })
    }

    /// Only a leader takes a server out of the Service, so the election limits the failover.
    pub(super) fn note(self, servers: &Servers) -> Option<String> {
        let agent = &servers.agent;
        let has_default_timing =
            agent.has_all_config && agent.config.get("performance.raft_multiplier").is_none();
        (self == Self::On && has_default_timing && !servers.is_single_server()).then(|| {
            "even with fast failover, a dead leader takes about 15 s to replace, unless Consul's \
             config sets `performance { raft_multiplier = 1 }`"
                .to_owned()
        })
    }
}
