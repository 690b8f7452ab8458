//! Reconciles ACL policies and tokens in Consul. Creates missing ones, and updates the policies
//! that convene manages when their files change.

use super::tokens::{self, Tokens, secret_name};
use aws_lc_rs::digest::{SHA256, digest};
use convene_consul::credentials::Secret;
use convene_consul::http::acl::{AclPolicy, Grant};
use convene_consul::{AgentClient, Error, is_uuid};
use convene_report::Reason;
use data_encoding::HEXLOWER;
use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};
use tracing::{info, warn};

/// Policy rules, keyed by file name without the `.hcl` extension.
pub type Policies = BTreeMap<String, String>;

/// Loads all `.hcl` files in `directory`.
pub(super) fn read(directory: &Path) -> io::Result<Policies> {
    let mut policies = Policies::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "hcl")
            && let Some(name) = path.file_stem().and_then(|name| name.to_str())
        {
            policies.insert(name.to_owned(), fs::read_to_string(&path)?);
        }
    }
    Ok(policies)
}

/// Ensures that every policy and its token exist in Consul.
pub(super) async fn ensure(
    api: &AgentClient,
    policies: &Policies,
    tokens: &Tokens,
) -> Result<(), Error> {
    for (name, rules) in policies {
        ensure_policy(api, tokens, name, rules).await?;
        // A user-provided Secret may have no token. Skip it, because Consul would generate a random
        // token that no agent has.
        if let Some(Some(token)) = tokens.agent_tokens.get(name) {
            ensure_token(api, &tokens.management, name, token).await?;
        }
    }
    Ok(())
}

async fn ensure_policy(
    api: &AgentClient,
    tokens: &Tokens,
    file_stem: &str,
    rules: &str,
) -> Result<(), Error> {
    let name = format!("consul-{file_stem}");
    let existing = api.policy(&tokens.management, &name).await?;
    let is_new = existing.is_none();
    let Some(id) = id_to_write(file_stem, existing, rules) else {
        return Ok(());
    };
    let policy = AclPolicy {
        id,
        description: description(file_stem, rules),
        rules: rules.to_owned(),
        name,
    };
    api.write_policy(&tokens.management, &policy).await?;
    let action = if is_new { "created" } else { "updated" };
    info!("{action} the policy {}", policy.name);
    Ok(())
}

/// Returns the ID under which to write the policy, which is empty for a new one. Returns `None` if
/// the policy is up to date, or was edited in Consul and must not be overwritten.
fn id_to_write(file_stem: &str, existing: Option<AclPolicy>, rules: &str) -> Option<String> {
    let Some(existing) = existing else {
        return Some(String::new());
    };
    let is_unedited = existing.description == description(file_stem, &existing.rules);
    (existing.rules != rules && is_unedited).then_some(existing.id)
}

/// Returns a policy's description: its source file, and a checksum of the rules that reveals manual
/// edits. [`id_to_write`] compares against stored descriptions, so the format must not change.
fn description(file_stem: &str, rules: &str) -> String {
    let hash = HEXLOWER.encode(digest(&SHA256, rules.as_bytes()).as_ref());
    format!("deploy/policies/{file_stem}.hcl, SHA-256 {hash}")
}

/// Creates a policy's token. Consul links tokens to a policy's ID, so if the policy was deleted and
/// recreated, this also attaches it again. It never changes a token that convene did not create, as
/// its description shows, or one that has any policy, role or identity left.
pub async fn ensure_token(
    api: &AgentClient,
    management: &Secret,
    file_stem: &str,
    token: &Secret,
) -> Result<(), Error> {
    let secret = secret_name(file_stem);
    let policy = format!("consul-{file_stem}");
    let description = tokens::description(&secret);
    if let Some(existing) = api.read_token(token).await? {
        if existing.description == description && !existing.has_grants() {
            api.set_token_policy(management, &existing, &policy).await?;
            info!("attached the policy {policy} to the token from the Secret {secret}");
        }
        return Ok(());
    }
    if !is_uuid(&token.0) {
        warn!(
            reason = %Reason::SecretUnusable,
            "the token in the Secret {secret} does not exist in Consul, and cannot be created \
             because it is not a UUID"
        );
        return Ok(());
    }
    let grant = Grant::Policy(&policy);
    api.create_token(management, token, grant, &description)
        .await?;
    info!("created the token from the Secret {secret}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn updates_only_policies_not_edited_in_consul() {
        let policy = |rules: &str, checksummed_rules: &str| {
            Some(AclPolicy {
                id: "id".to_owned(),
                name: "consul-a".to_owned(),
                description: description("a", checksummed_rules),
                rules: rules.to_owned(),
            })
        };
        for (existing, expected_id) in [
            (None, Some("")),
            (policy("new", "new"), None),
            (policy("old", "old"), Some("id")),
            (policy("changed", "old"), None),
        ] {
            assert_eq!(id_to_write("a", existing, "new").as_deref(), expected_id);
        }
    }
}
