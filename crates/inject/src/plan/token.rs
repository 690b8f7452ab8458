//! Plans `--token-secret`.

use crate::options::SecretKey;
use crate::read::Servers;
use crate::values::{command_line, is_superset, items};
use convene_pod::Agent;
use convene_report::{Failure, Reason};
use serde_json::{Value, json};

pub(super) const TOKEN_VAR: &str = "CONSUL_HTTP_TOKEN";

/// The environment variable with convene's token, and the containers that still need it.
pub struct Token {
    pub variable: Value,
    pub for_agent: bool,
    /// Only for an init container that the user maintains. A generated one copies the agent's.
    pub for_init: bool,
}

impl Token {
    pub(super) fn new(servers: &Servers, secret: &SecretKey) -> Result<Self, Failure> {
        let variable = json!({
            "name": TOKEN_VAR,
            "valueFrom": {"secretKeyRef": {"name": secret.name, "key": secret.key}},
        });
        let for_agent = is_needed(servers, servers.container(), &servers.agent, &variable)?;
        let init = items(&servers.pod()["initContainers"]).find(|it| command_line(it).runs_init());
        let for_init = match init.zip(servers.agent.init()) {
            Some((container, init)) if !servers.generates_init_container() => {
                is_needed(servers, container, &init, &variable)?
            }
            _ => false,
        };
        Ok(Self {
            variable,
            for_agent,
            for_init,
        })
    }
}

/// Whether `container`, which `caller` describes, lacks the variable. Refuses to replace another
/// token, because the user's scripts or the agent's config may depend on its permissions.
fn is_needed(
    servers: &Servers,
    container: &Value,
    caller: &Agent,
    variable: &Value,
) -> Result<bool, Failure> {
    if items(&container["env"]).any(|other| is_superset(other, variable)) {
        return Ok(false);
    }
    if caller.has_token(&[]) {
        return Err(servers.rejection(
            Reason::FlagConflict,
            &format!(
                "the container {} already has CONSUL_HTTP_TOKEN or CONSUL_HTTP_TOKEN_FILE: omit \
                 --token-secret to use that token, or remove the variable",
                caller.container.name
            ),
        ));
    }
    Ok(true)
}
