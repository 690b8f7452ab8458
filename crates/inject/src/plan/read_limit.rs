//! Warns if servers that keep their votes cannot have the [read limit](convene_pod::read_limit).

use crate::read::Servers;
use crate::read::address::fixed_address;
use convene_pod::Form;
use convene_pod::checks::{Mistake, Problem};
use convene_pod::read_limit::{Obstacle, is_declined, keeps_vote};

const GUIDE: &str = "docs/limits.md#wrong-answers-from-a-restarted-server";

pub(super) fn warning(servers: &Servers, form: Form, has_services: bool) -> Option<String> {
    let agent = &servers.agent;
    let advertises_service = has_services && fixed_address(agent).is_none();
    if servers.is_single_server()
        || is_declined(agent)
        || !keeps_vote(agent, &servers.objects.spec, advertises_service)
    {
        return None;
    }
    let obstacle = Obstacle::in_manifest(agent, form)?;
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
