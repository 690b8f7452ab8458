//! Policies and tokens in Consul: convene creates those that are missing, and updates its own
//! policies after their files have changed.

use super::tokens::{Tokens, secret_of};
use convene_consul::acl::{Acl, Policy, Right};
use convene_consul::{Error, is_uuid};
use convene_report::Reason;
use ring::digest::{SHA256, digest};
use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};
use tracing::{info, warn};

/// The rules of each policy, by the name of its file without `.hcl`.
pub type Policies = BTreeMap<String, String>;

pub fn read(directory: &Path) -> io::Result<Policies> {
    let mut policies = Policies::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.extension().is_some_and(|end| end == "hcl")
            && let Some(name) = path.file_stem().and_then(|name| name.to_str())
        {
            policies.insert(name.to_owned(), fs::read_to_string(&path)?);
        }
    }
    Ok(policies)
}

/// Makes sure that Consul has all policies and tokens.
pub async fn ensure(acl: &Acl, policies: &Policies, tokens: &Tokens) -> Result<(), Error> {
    for (name, rules) in policies {
        ensure_policy(acl, tokens, name, rules).await?;
        ensure_token(acl, tokens, name).await?;
    }
    Ok(())
}

async fn ensure_policy(acl: &Acl, tokens: &Tokens, file: &str, rules: &str) -> Result<(), Error> {
    let name = format!("consul-{file}");
    let old = acl.policy(&tokens.management, &name).await?;
    let is_new = old.is_none();
    let Some(id) = to_write(file, old, rules) else {
        return Ok(());
    };
    let policy = Policy {
        id,
        description: description(file, rules),
        rules: rules.to_owned(),
        name,
    };
    acl.write_policy(&tokens.management, &policy).await?;
    let done = if is_new { "created" } else { "updated" };
    info!("{done} the policy {}", policy.name);
    Ok(())
}

/// Returns the ID of the policy to update, or an empty one if there is no policy yet. `None` if the
/// policy has the file's rules, or if somebody has changed it in Consul.
fn to_write(file: &str, old: Option<Policy>, rules: &str) -> Option<String> {
    let Some(old) = old else {
        return Some(String::new());
    };
    let is_unchanged = old.description == description(file, &old.rules);
    (old.rules != rules && is_unchanged).then_some(old.id)
}

/// The description says from which file the rules are. Its checksum shows whether somebody has
/// changed them in Consul.
fn description(file: &str, rules: &str) -> String {
    let hash = digest(&SHA256, rules.as_bytes());
    let hash: String = hash
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    format!("deploy/policies/{file}.hcl, SHA-256 {hash}")
}

async fn ensure_token(acl: &Acl, tokens: &Tokens, file: &str) -> Result<(), Error> {
    let secret = secret_of(file);
    // Somebody's own Secret may have no token. Consul would choose one, and nobody would know it.
    let Some(token) = tokens.agents.get(file).into_iter().flatten().next() else {
        return Ok(());
    };
    if acl.accessor_id(token).await?.is_some() {
        return Ok(());
    }
    if !is_uuid(&token.0) {
        warn!(
            reason = %Reason::SecretUnusable,
            "Consul does not know the token in the Secret {secret}, and would refuse to create \
             it, since it is no UUID"
        );
        return Ok(());
    }
    let right = Right::Policy(&format!("consul-{file}"));
    acl.create_token(
        &tokens.management,
        token,
        right,
        &format!("Secret {secret}"),
    )
    .await?;
    info!("created the token of the Secret {secret}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_policies_that_nobody_has_changed_in_consul_are_updated() {
        let policy = |rules: &str, described: &str| {
            Some(Policy {
                id: "id".to_owned(),
                name: "consul-a".to_owned(),
                description: description("a", described),
                rules: rules.to_owned(),
            })
        };
        for (old, written) in [
            (None, Some("")),
            (policy("new", "new"), None),
            (policy("old", "old"), Some("id")),
            (policy("changed", "old"), None),
        ] {
            assert_eq!(to_write("a", old, "new").as_deref(), written);
        }
    }
}
