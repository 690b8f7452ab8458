//! Reconciles the Secrets that hold ACL tokens: the management token, and one token per policy. The
//! `acls` module then creates these tokens in Consul.

use super::Error;
use super::dns_token::DnsToken;
use super::objects::{ObjectData, ObjectStore, StoredObject};
use convene_consul::config::{AgentConfig, Format};
use convene_consul::credentials::Secret;
use convene_consul::is_uuid;
use std::collections::BTreeMap;
use uuid::Uuid;

/// The Secret with the management token, which has all permissions.
pub const MANAGEMENT_ACL_SECRET: &str = "consul-management-acl";
/// The Secret with the servers' agent token. It also sets `acl.tokens.initial_management` to the
/// management token, so that the first leader creates that token in Consul.
pub const SERVER_ACL_SECRET: &str = "consul-server-acl";
/// The data key of the bare token.
pub(super) const TOKEN_KEY: &str = "token";
/// The data key of an agent config file that sets the same token.
const CONFIG_KEY: &str = "token.hcl";

pub struct Tokens {
    pub management: Secret,
    /// Whether the Secret [`SERVER_ACL_SECRET`] sets `initial_management`.
    pub has_initial_management: bool,
    /// The previous management token, if the user has rotated the one in [`MANAGEMENT_ACL_SECRET`]
    /// and [`SERVER_ACL_SECRET`] has not been updated yet.
    pub previous_management: Option<Secret>,
    /// Maps the name of each policy file, without its extension, to the token with that policy.
    /// The value is `None` if the user provided the token's Secret and it holds no token.
    pub agent_tokens: BTreeMap<String, Option<Secret>>,
}

/// Returns the name of the Secret with the token for a policy.
pub fn secret_name(policy: &str) -> String {
    format!("consul-{policy}-acl")
}

/// Returns the description that the token from a Secret has in Consul.
pub fn description(secret: &str) -> String {
    format!("Secret {secret}")
}

/// Creates the missing Secrets, and returns all tokens.
pub(super) async fn ensure(
    objects: &ObjectStore,
    policies: impl Iterator<Item = &String>,
    dns_token: DnsToken,
) -> Result<Tokens, Error> {
    let server_secret = objects.secret(SERVER_ACL_SECRET).await?;
    let initial_token = server_secret.as_ref().map(initial_management).transpose()?;
    let initial_token = initial_token.flatten();
    let management = match objects.secret(MANAGEMENT_ACL_SECRET).await? {
        Some(secret) => secret.text(TOKEN_KEY).map(str::to_owned).ok_or_else(|| {
            Error::Unusable(format!(
                "the Secret {MANAGEMENT_ACL_SECRET} has no token under the key `{TOKEN_KEY}`"
            ))
        })?,
        None => {
            // The management token's Secret is missing. If the user provided the servers' Secret,
            // adopt the `initial_management` token from it. Otherwise generate a token: either this
            // is a new installation, or the user deleted the Secret to rotate the token.
            let is_managed = server_secret
                .as_ref()
                .is_some_and(|secret| secret.is_managed);
            let token = match initial_token.clone() {
                Some(token) if !is_managed => token,
                _ => Uuid::new_v4().to_string(),
            };
            let data = management_token_data(&token);
            objects.create_secret(MANAGEMENT_ACL_SECRET, &data).await?;
            token
        }
    };
    let has_initial_management = server_secret.is_none() || initial_token.is_some();
    let previous_management = initial_token.filter(|token| *token != management);
    if previous_management.is_some() && !is_uuid(&management) {
        return Err(Error::Unusable(format!(
            "the new token in the Secret {MANAGEMENT_ACL_SECRET} is not a UUID, so Consul would reject it. \
             The old token remains valid"
        )));
    }
    let mut agent_tokens = BTreeMap::new();
    for policy in policies {
        let name = secret_name(policy);
        let token = match objects.secret(&name).await? {
            Some(secret) => agent_token(&secret)?,
            None => Some(create_agent_token_secret(objects, &name, &management, dns_token).await?),
        };
        agent_tokens.insert(policy.clone(), token.map(Secret));
    }
    Ok(Tokens {
        management: Secret(management),
        has_initial_management,
        previous_management: previous_management.map(Secret),
        agent_tokens,
    })
}

/// Replaces the management token in the Secret [`SERVER_ACL_SECRET`], even if the user provided
/// that Secret, and preserves the rest of its config.
pub(super) async fn replace_management_token(
    objects: &ObjectStore,
    old: &str,
    new: &str,
) -> Result<(), Error> {
    let Some(secret) = objects.secret(SERVER_ACL_SECRET).await? else {
        return Ok(());
    };
    let hcl = secret.data.get(CONFIG_KEY).map_or("", String::as_str);
    let hcl = replace_in_hcl(hcl, old, new)?;
    let data = ObjectData::from([(CONFIG_KEY.to_owned(), hcl)]);
    Ok(objects
        .update_secret(SERVER_ACL_SECRET, &secret, &data)
        .await?)
}

fn replace_in_hcl(hcl: &str, old: &str, new: &str) -> Result<String, Error> {
    let new_hcl = hcl.replace(&format!("{old:?}"), &format!("{new:?}"));
    if hcl_value(&new_hcl, "acl.tokens.initial_management")?.as_deref() == Some(new) {
        return Ok(new_hcl);
    }
    Err(Error::Unusable(format!(
        "the Secret {SERVER_ACL_SECRET} still has the old management token as \
         acl.tokens.initial_management. Replace it with the one in the Secret {MANAGEMENT_ACL_SECRET}"
    )))
}

/// Creates the Secret `name` with a new agent token, and returns the token.
async fn create_agent_token_secret(
    objects: &ObjectStore,
    name: &str,
    management: &str,
    dns_token: DnsToken,
) -> Result<String, Error> {
    let token = Uuid::new_v4().to_string();
    let management = (name == SERVER_ACL_SECRET).then_some(management);
    let data = agent_token_data(&token, management, dns_token);
    objects.create_secret(name, &data).await?;
    Ok(token)
}

pub(super) fn management_token_data(token: &str) -> ObjectData {
    ObjectData::from([(TOKEN_KEY.to_owned(), token.to_owned())])
}

/// Returns the data of an agent token's Secret. Only the servers' Secret has `management`.
pub(super) fn agent_token_data(
    token: &str,
    management: Option<&str>,
    dns_token: DnsToken,
) -> ObjectData {
    let management_setting =
        management.map_or_default(|it| format!(", initial_management = {it:?}"));
    let dns_setting = match dns_token {
        DnsToken::Set => format!(", dns = {token:?}"),
        DnsToken::Omit => String::new(),
    };
    let hcl =
        format!("acl {{ tokens {{ agent = {token:?}{dns_setting}{management_setting} }} }}\n");
    ObjectData::from([
        (TOKEN_KEY.to_owned(), token.to_owned()),
        (CONFIG_KEY.to_owned(), hcl),
    ])
}

/// Returns the agent token in a Secret. A user-provided Secret may lack the `token` key, so this
/// falls back to `token.hcl`.
pub(super) fn agent_token(secret: &StoredObject) -> Result<Option<String>, Error> {
    match secret.text(TOKEN_KEY) {
        Some(token) => Ok(Some(token.to_owned())),
        None => config_value(secret, "acl.tokens.agent"),
    }
}

/// Returns the management token that the servers' Secret makes each new leader create.
pub fn initial_management(secret: &StoredObject) -> Result<Option<String>, Error> {
    config_value(secret, "acl.tokens.initial_management")
}

fn config_value(secret: &StoredObject, path: &str) -> Result<Option<String>, Error> {
    secret
        .data
        .get(CONFIG_KEY)
        .map_or(Ok(None), |text| hcl_value(text, path))
}

fn hcl_value(hcl: &str, path: &str) -> Result<Option<String>, Error> {
    let mut config = AgentConfig::default();
    config.merge(hcl.as_bytes(), Format::Hcl).map_err(|error| {
        Error::Unusable(format!(
            "could not read {CONFIG_KEY} of a token's Secret: {error}"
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
    fn replaces_management_token_in_hcl_and_json() {
        for hcl in [
            format!("acl {{ tokens {{ initial_management = \"{OLD}\", agent = \"a\" }} }}"),
            format!(
                "acl = {{\n  tokens {{\n    # {OLD}\n    initial_management=\"{OLD}\"\n  }}\n}}"
            ),
            format!("{{\"acl\": {{\"tokens\": {{\"initial_management\": \"{OLD}\"}}}}}}"),
        ] {
            let new_hcl = replace_in_hcl(&hcl, OLD, NEW).unwrap();
            assert_eq!(
                new_hcl,
                hcl.replace(&format!("\"{OLD}\""), &format!("\"{NEW}\""))
            );
        }
        // A token in a heredoc is not quoted, so it cannot be replaced.
        let hcl = format!("acl {{ tokens {{ initial_management = <<A\n{OLD}\nA\n}} }}");
        assert!(replace_in_hcl(&hcl, OLD, NEW).is_err());
    }

    #[test]
    fn reads_agent_token_from_token_key_or_config() {
        let hcl = "acl { tokens { agent = \"b\" } }";
        for (data, token) in [
            (&[("token", "a\n"), ("token.hcl", hcl)][..], Some("a")),
            (&[("token.hcl", hcl)], Some("b")),
            (&[("token.hcl", "acl { enabled = true }")], None),
            (&[("token", "")], None),
        ] {
            assert_eq!(agent_token(&secret(data)).ok().flatten().as_deref(), token);
        }
    }
}
