//! Decides whether the servers get the [read limit](convene_pod::read_limit).

use crate::options::Options;
use crate::read::Servers;
use crate::read::address::fixed_address;
use convene_pod::checks::{Mistake, Problem};
use convene_pod::read_limit::{
    Obstacle, READ_LIMIT_VAR, drops_tokens, keeps_vote, persists_tokens,
};
use convene_pod::{Form, Setting};

const GUIDE: &str = "docs/limits.md#wrong-answers-from-a-restarted-server";

/// What to do about [`READ_LIMIT_VAR`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadLimit {
    /// There is one server, the servers leave at each restart, or the user has set the variable.
    Unchanged,
    Add,
    /// The servers need the limit, but cannot have it.
    Blocked(Obstacle),
    /// The variable is on, perhaps from a run before the servers had ACLs.
    DropsTokens,
}

impl ReadLimit {
    pub(super) fn new(
        servers: &Servers,
        options: &Options,
        form: Form,
        has_services: bool,
    ) -> Self {
        let agent = &servers.agent;
        let advertises_service = has_services && fixed_address(agent).is_none();
        if servers.is_single_server()
            || !keeps_vote(agent, &servers.objects.spec, advertises_service)
        {
            return Self::Unchanged;
        }
        let obstacle = Obstacle::in_manifest(agent, form);
        match agent.convene().refuse_reads_until_ready {
            Setting::Unset => obstacle
                .or(may_drop_tokens(servers, options).then_some(Obstacle::UnpersistedTokens))
                .map_or(Self::Add, Self::Blocked),
            Setting::Is(true) if let Some(obstacle) = obstacle => Self::Blocked(obstacle),
            Setting::Is(true) if agent.has_all_config && drops_tokens(&agent.config) => {
                Self::DropsTokens
            }
            Setting::Is(_) | Setting::Unknown => Self::Unchanged,
        }
    }

    pub(super) fn warning(self, servers: &Servers) -> Option<String> {
        let obstacle = match self {
            Self::Unchanged | Self::Add => return None,
            Self::Blocked(obstacle) => obstacle,
            Self::DropsTokens => {
                let obstacle = Obstacle::UnpersistedTokens;
                let (cause, way_out) = (obstacle.cause(), obstacle.way_out());
                return Some(format!("{READ_LIMIT_VAR} is on, but {cause}: {way_out}"));
            }
        };
        let way_out = match obstacle {
            Obstacle::NotSupervised if servers.generates_init_container() => {
                "inject the original manifest without --init-container".to_owned()
            }
            Obstacle::NotSupervised if servers.agent.form == Form::Plain => {
                "omit --init-container".to_owned()
            }
            Obstacle::UnpersistedTokens if !servers.agent.has_all_config => format!(
                "{}, and set {READ_LIMIT_VAR} to \"true\"",
                obstacle.way_out()
            ),
            _ => format!("{}, and run `convene inject` again", obstacle.way_out()),
        };
        let mistake = Mistake::new(
            Problem::WrongAnswers,
            &format!(
                "client agents can get wrong answers, such as NXDOMAIN, from a restarted server. \
                 --refuse-reads-until-ready cannot prevent that, because {}",
                obstacle.cause()
            ),
            &format!("if you have client agents, {way_out}. For other ways, see {GUIDE}"),
        );
        Some(format!("{:?}: {mistake}", mistake.check))
    }
}

/// Whether the manifest or a token shows ACLs, and nothing shows that the agent persists its
/// tokens.
fn may_drop_tokens(servers: &Servers, options: &Options) -> bool {
    let agent = &servers.agent;
    let hook = servers.container()["lifecycle"]["postStart"].to_string();
    let has_acls = agent.config.acls_enabled() == Some(true)
        || ["acl={", "acl{"].iter().any(|it| agent.may_contain(it))
            && agent.config.acls_enabled().is_none()
        || hook.contains("set-agent-token")
        || hook.contains("/agent/token/")
        || options.token_secret.is_some()
        || agent.has_token(&[]);
    has_acls
        && !persists_tokens(&agent.config)
        && !agent.may_contain("enable_token_persistence=true")
}
