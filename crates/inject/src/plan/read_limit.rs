//! Turns the [read limit](convene_pod::read_limit) off where it would do harm, and warns if servers
//! that keep their votes cannot have it.

use crate::read::Servers;
use crate::read::address::fixed_address;
use convene_pod::checks::{Mistake, Problem};
use convene_pod::read_limit::{Obstacle, READ_LIMIT_VAR, is_declined, keeps_vote, seed_container};
use convene_pod::{Agent, Form, Setting};

const GUIDE: &str = "docs/limits.md#wrong-answers-from-a-restarted-server";

/// Returns the container for whose seed script `inject` turns the limit off. `convene run` could
/// miss that script, because it reads no ConfigMaps, and may be unable to read its Pod.
pub(super) fn container_to_protect<'a>(agent: &Agent<'a>, form: Form) -> Option<&'a str> {
    let is_unset = agent.convene().refuse_reads_until_ready == Setting::Unset;
    seed_container(agent, form).filter(|_| is_unset)
}

pub(super) fn disabled_note(container: &str) -> String {
    format!(
        "set {READ_LIMIT_VAR} to false, because {} (container {container}). To let starting \
         servers refuse reads, {}",
        Obstacle::SeedScript.cause(),
        Obstacle::SeedScript.way_out()
    )
}

pub(super) fn warning(servers: &Servers, form: Form, has_services: bool) -> Option<String> {
    let agent = &servers.agent;
    let advertises_service = has_services && fixed_address(agent).is_none();
    let obstacle = Obstacle::in_manifest(agent, form)?;
    // With a seed script, an earlier run may have set the variable.
    let is_accepted = is_declined(agent) && obstacle != Obstacle::SeedScript;
    if servers.is_single_server()
        || is_accepted
        || !keeps_vote(agent, &servers.objects.spec, advertises_service)
    {
        return None;
    }
    let way_out = match obstacle {
        Obstacle::NotSupervised if servers.generates_init_container() => {
            "inject the original manifest without --init-container"
        }
        Obstacle::NotSupervised if agent.form == Form::Plain => "omit --init-container",
        _ => obstacle.way_out(),
    };
    let mistake = Mistake::new(
        Problem::WrongAnswers,
        &format!(
            "client agents can get wrong answers, such as NXDOMAIN, from a restarted server. \
             convene cannot make it refuse reads, because {}",
            obstacle.cause()
        ),
        &format!("if you have client agents, {way_out}. For other ways, see {GUIDE}"),
    );
    Some(format!("{:?}: {mistake}", mistake.check))
}
