//! The tokens in Kubernetes: the management token, and one for each policy. Consul learns of them
//! later: see `acls`.

use super::Error;
use super::objects::{Entries, Store, StoredObject};
use convene_consul::access::Secret;
use convene_consul::agent_config::{AgentConfig, Format};
use convene_consul::is_uuid;
use std::collections::BTreeMap;
use uuid::Uuid;

/// The Secret with the management token, which may do everything.
pub const MANAGEMENT: &str = "consul-management-acl";
/// The Secret with the servers' token. It also has the management token, which the first leader
/// creates in Consul.
pub const SERVERS: &str = "consul-server-acl";
/// The key of a token's text.
const TOKEN: &str = "token";
/// The key of the agent's settings with the same token.
const SETTINGS: &str = "token.hcl";

pub struct Tokens {
    pub management: Secret,
    /// Whether the servers' Secret has a management token, which their first leader creates.
    pub has_initial: bool,
    /// The earlier management token, while the servers' Secret still has it. Somebody has replaced
    /// the one in the Secret `consul-management-acl`.
    pub replaced: Option<Secret>,
    /// The token for each policy, by the name of the policy's file. Somebody's own Secret may have
    /// none.
    pub agents: BTreeMap<String, Option<Secret>>,
}

/// Returns the name of the Secret with the token for a policy.
pub fn secret_of(policy: &str) -> String {
    format!("consul-{policy}-acl")
}

/// Creates the Secrets that are missing, and returns all tokens.
pub async fn ensure(
    objects: &Store,
    policies: impl Iterator<Item = &String>,
) -> Result<Tokens, Error> {
    let servers = objects.secret(SERVERS).await?;
    let old = servers.as_ref().map(initial_management).transpose()?;
    let old = old.flatten();
    let management = match objects.secret(MANAGEMENT).await? {
        Some(secret) => secret.text(TOKEN).map(str::to_owned).ok_or_else(|| {
            Error::Unusable(format!(
                "the Secret {MANAGEMENT} has no token under the key `{TOKEN}`"
            ))
        })?,
        None => {
            // If the servers' Secret is convene's own, somebody has deleted the token to get a new
            // one.
            let is_own = servers.as_ref().is_some_and(|secret| secret.is_own);
            let token = match old.clone().filter(|_| !is_own) {
                Some(token) => token,
                None => Uuid::new_v4().to_string(),
            };
            let data = Entries::from([(TOKEN.to_owned(), token.clone())]);
            objects.create_secret(MANAGEMENT, &data).await?;
            token
        }
    };
    let has_initial = servers.is_none() || old.is_some();
    let replaced = old.filter(|old| *old != management);
    if replaced.is_some() && !is_uuid(&management) {
        return Err(Error::Unusable(format!(
            "the new token in the Secret {MANAGEMENT} is no UUID, so Consul would refuse it. The \
             old token stays valid"
        )));
    }
    let mut agents = BTreeMap::new();
    for policy in policies {
        let name = secret_of(policy);
        let token = match objects.secret(&name).await? {
            Some(secret) => agents_token(&secret)?,
            None => Some(create(objects, &name, &management).await?),
        };
        agents.insert(policy.clone(), token.map(Secret));
    }
    Ok(Tokens {
        management: Secret(management),
        has_initial,
        replaced: replaced.map(Secret),
        agents,
    })
}

/// Puts the new management token into the servers' Secret, which may be somebody's own, and keeps
/// its other settings.
pub async fn replace_management(objects: &Store, old: &str, new: &str) -> Result<(), Error> {
    let Some(secret) = objects.secret(SERVERS).await? else {
        return Ok(());
    };
    let settings = secret.data.get(SETTINGS).map_or("", String::as_str);
    let settings = replace(settings, old, new)?;
    let data = Entries::from([(SETTINGS.to_owned(), settings)]);
    Ok(objects.update_secret(SERVERS, &secret, &data).await?)
}

fn replace(settings: &str, old: &str, new: &str) -> Result<String, Error> {
    let changed = settings.replace(&format!("{old:?}"), &format!("{new:?}"));
    if read(&changed, "acl.tokens.initial_management")?.as_deref() == Some(new) {
        return Ok(changed);
    }
    Err(Error::Unusable(format!(
        "the Secret {SERVERS} still has the old management token as \
         acl.tokens.initial_management. Replace it by the one in the Secret {MANAGEMENT}"
    )))
}

async fn create(objects: &Store, name: &str, management: &str) -> Result<String, Error> {
    let token = Uuid::new_v4().to_string();
    let management = match name {
        SERVERS => format!(", initial_management = {management:?}"),
        _ => String::new(),
    };
    // The agent uses its token for DNS too.
    let settings =
        format!("acl {{ tokens {{ agent = {token:?}, dns = {token:?}{management} }} }}\n");
    let data = Entries::from([
        (TOKEN.to_owned(), token.clone()),
        (SETTINGS.to_owned(), settings),
    ]);
    objects.create_secret(name, &data).await?;
    Ok(token)
}

/// The token in a Secret. Somebody's own Secret may have it only in the agent's settings.
fn agents_token(secret: &StoredObject) -> Result<Option<String>, Error> {
    match secret.text(TOKEN) {
        Some(token) => Ok(Some(token.to_owned())),
        None => setting(secret, "acl.tokens.agent"),
    }
}

fn initial_management(secret: &StoredObject) -> Result<Option<String>, Error> {
    setting(secret, "acl.tokens.initial_management")
}

fn setting(secret: &StoredObject, path: &str) -> Result<Option<String>, Error> {
    secret
        .data
        .get(SETTINGS)
        .map_or(Ok(None), |text| read(text, path))
}

fn read(settings: &str, path: &str) -> Result<Option<String>, Error> {
    let mut config = AgentConfig::default();
    config
        .merge(settings.as_bytes(), Format::Hcl)
        .map_err(|error| {
            Error::Unusable(format!(
                "could not read {SETTINGS} of a token's Secret: {error}"
            ))
        })?;
    Ok(config.text(path).map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "6b1e3c2a-0000-4000-8000-000000000001";
    const NEW: &str = "6b1e3c2a-0000-4000-8000-000000000002";

    fn secret(data: &[(&str, &str)]) -> StoredObject {
        let data = data
            .iter()
            .map(|(key, text)| ((*key).to_owned(), (*text).to_owned()));
        StoredObject {
            data: data.collect(),
            ..StoredObject::default()
        }
    }

    #[test]
    fn the_management_token_is_replaced_in_every_notation() {
        for settings in [
            format!("acl {{ tokens {{ initial_management = \"{OLD}\", agent = \"a\" }} }}"),
            format!(
                "acl = {{\n  tokens {{\n    # {OLD}\n    initial_management=\"{OLD}\"\n  }}\n}}"
            ),
            format!("{{\"acl\": {{\"tokens\": {{\"initial_management\": \"{OLD}\"}}}}}}"),
        ] {
            let changed = replace(&settings, OLD, NEW).unwrap();
            assert_eq!(
                changed,
                settings.replace(&format!("\"{OLD}\""), &format!("\"{NEW}\""))
            );
        }
        // The token in a heredoc has no quotes.
        let settings = format!("acl {{ tokens {{ initial_management = <<A\n{OLD}\nA\n}} }}");
        assert!(replace(&settings, OLD, NEW).is_err());
    }

    #[test]
    fn a_secret_has_its_token_as_text_or_in_the_agents_settings() {
        let settings = "acl { tokens { agent = \"b\" } }";
        for (data, token) in [
            (&[("token", "a\n"), ("token.hcl", settings)][..], Some("a")),
            (&[("token.hcl", settings)], Some("b")),
            (&[("token.hcl", "acl { enabled = true }")], None),
            (&[("token", "")], None),
        ] {
            assert_eq!(agents_token(&secret(data)).ok().flatten().as_deref(), token);
        }
    }
}
