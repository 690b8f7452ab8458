//! Rotates the management token and the agents' tokens.

use super::pods::Stamp;
use super::record::{Record, fingerprint};
use super::rollout::restart_servers;
use super::{CONTROLLER, Rotation, out_of_order, secret, update_copies};
use crate::operation::Consent;
use crate::output::{print_next_steps, print_prose, stop_without_consent};
use convene_consul::credentials::Secret;
use convene_consul::http::acl::ListedToken;
use convene_consul::{Version, is_uuid};
use convene_controllers::secrets::acls;
use convene_controllers::secrets::credential::Credential::{self, AgentToken, ManagementToken};
use convene_controllers::secrets::dns_token::DnsToken;
use convene_controllers::secrets::tokens::{SERVER_ACL_SECRET, description, initial_management};
use convene_report::{Advice, Code, Failure, Reason, advice};

/// The policies in `deploy/policies`, each of which has a token.
pub const AGENT_TOKENS: [&str; 4] = [SERVER, "client", "sync", "probe"];
const SERVER: &str = "server";
/// The description that Consul gives the token in `acl.tokens.initial_management`.
const INITIAL_MANAGEMENT: &str = "Initial Management Token";

/// Returns the stamp for a token that the servers load when they start.
fn stamp(credential: Credential, token: &Secret) -> Option<Stamp> {
    let name = match credential {
        ManagementToken => "management-token",
        AgentToken(SERVER) => "server-token",
        _ => return None,
    };
    Some(Stamp::new(name, fingerprint(&token.0)))
}

async fn restart_servers_for(
    rotation: &mut Rotation,
    credential: Credential<'_>,
    token: &Secret,
) -> Result<(), Failure> {
    match stamp(credential, token) {
        Some(stamp) => restart_servers(rotation, &stamp).await,
        None => Ok(()),
    }
}

/// Stores the new token, which `consul-secure` then creates in Consul and gives to the servers.
pub async fn add_management(rotation: &mut Rotation) -> Result<Code, Failure> {
    let in_use = servers_management_token(rotation).await?;
    let token = secret::renew(rotation, ManagementToken, DnsToken::Omit).await?;
    if !is_uuid(&token.0) {
        return Err(secret::user_must_set_value(ManagementToken));
    }
    if in_use != token.0
        && let Some(pod) = &rotation.view.objects.consul_secure_pod
    {
        // It would otherwise notice the change only within a minute.
        rotation.operation.kube.delete(pod).await?;
        print_prose(format!("Restarting {CONTROLLER}."));
    }
    while servers_management_token(rotation).await? != token.0 {
        let what = format!("{CONTROLLER} to give the token to Consul. If that hangs, read its log");
        rotation.operation.wait_for(what).await?;
    }
    restart_servers_for(rotation, ManagementToken, &token).await?;
    rotation.use_management_token().await?;
    rotation
        .request(async |api| api.verify_management_token(&token).await)
        .await?;
    secret::finish_first_call(rotation, ManagementToken).await?;
    print_prose(
        "Consul and all servers have the new management token. The old one is still valid.",
    );
    print_next_steps(&advice![
        update_copies(
            &format!("Secret {}", ManagementToken.secret_name()),
            "your tools"
        ),
        rotation.next_step("management-token --retire")
    ]);
    Ok(Code::Success)
}

/// Returns the token that a new leader creates. Without it, nothing could create a new management
/// token, so replacing the one in the Secret would lock the operator out.
async fn servers_management_token(rotation: &Rotation) -> Result<String, Failure> {
    let secret = rotation.objects.secret(SERVER_ACL_SECRET).await?;
    initial_management(&secret.unwrap_or_default())?.ok_or_else(|| {
        let message = format!(
            "the token.hcl of the Secret {SERVER_ACL_SECRET} must set \
             acl.tokens.initial_management to the present management token"
        );
        Failure::new(Reason::SecretUnusable, message)
    })
}

pub async fn add_agent(rotation: &mut Rotation, name: &str) -> Result<Code, Failure> {
    let credential = AgentToken(name);
    let (_, management) = secret::read(rotation, ManagementToken).await?;
    if rotation.record(&credential.secret_name()).await?.is_none() {
        rotation.require_ready()?;
    }
    // This also shows that the new token can be created, before any Pod gets it.
    rotation
        .request(async |api| api.verify_management_token(&management).await)
        .await?;
    let agent = rotation.request(async |api| api.agent_self().await).await?;
    let version = Version::parse(&agent.config.version);
    let token = secret::renew(rotation, credential, DnsToken::of(version)).await?;
    if !is_uuid(&token.0) {
        return Err(secret::user_must_set_value(credential));
    }
    rotation
        .request(async |api| acls::ensure_token(api, &management, name, &token).await)
        .await?;
    restart_servers_for(rotation, credential, &token).await?;
    secret::finish_first_call(rotation, credential).await?;
    print_prose("Consul has the new token. The old one is still valid.");
    let (users, restart) = match name {
        SERVER => ("other servers", Advice::default()),
        "probe" => ("Prometheus", Advice::default()),
        _ => (
            "other clients, which you must then restart",
            rotation.restart_clients().await,
        ),
    };
    print_next_steps(&advice![
        restart,
        update_copies(&format!("Secret {}", credential.secret_name()), users),
        rotation.next_step(&format!("token {name} --retire"))
    ]);
    Ok(Code::Success)
}

pub async fn retire(rotation: &mut Rotation, credential: Credential<'_>) -> Result<Code, Failure> {
    rotation.require_ready()?;
    let (name, words) = (credential.secret_name(), secret::words(credential));
    let (current, record) = secret::read_for_retirement(rotation, credential).await?;
    let tokens = rotation
        .request(async |api| api.list_tokens().await)
        .await?;
    if !tokens.iter().any(|token| token.secret_id == current.0) {
        let problem = format!("Consul does not have the token in the Secret {name}");
        return Err(out_of_order(rotation, &problem, &words));
    }
    let (old, kept) = earlier_tokens(&tokens, credential, &current, record.as_ref());
    if !old.is_empty() {
        // A server that has not restarted would recreate its management token on becoming the
        // leader, so --force does not skip this.
        if stamp(credential, &current).is_some_and(|it| !it.is_on_all_servers(&rotation.view)) {
            let problem = "some servers have not restarted with the new token";
            return Err(out_of_order(rotation, problem, &words));
        }
        require_unused(rotation, &old).await?;
        if let Some(record) = &record {
            rotation
                .require_restarted_clients(record, Some(&name))
                .await?;
        }
        print_prose(format!(
            "Plan: delete the tokens with these accessor IDs: {}.",
            accessor_ids(&old)
        ));
        if rotation.consent == Consent::Missing {
            return Ok(stop_without_consent());
        }
    }
    for token in &old {
        match rotation
            .request(async |api| api.delete_token(&token.accessor_id).await)
            .await
        {
            // Consul denies the deletion of a token that is gone, as after a lost response.
            Err(failure) if is_listed(rotation, token).await? => return Err(failure),
            _ => print_prose(format!("Deleted the token {}.", token.accessor_id)),
        }
    }
    Record::remove(&rotation.operation.kube, &name).await?;
    if old.is_empty() {
        print_prose("No rotation has left a token to delete.");
    }
    if !kept.is_empty() {
        let message = format!(
            "earlier tokens of the Secret {name} are still valid, but no unfinished rotation has \
             replaced them. Unless another installation uses them, delete them with `consul acl \
             token delete -accessor-id=ID`. Their IDs are: {}",
            accessor_ids(&kept)
        );
        if record.is_none() {
            return Err(Failure::new(Reason::RotationOutOfOrder, message));
        }
        print_prose(format!("Note that {message}."));
    }
    Ok(Code::Success)
}

async fn is_listed(rotation: &mut Rotation, token: &ListedToken) -> Result<bool, Failure> {
    let tokens = rotation
        .request(async |api| api.list_tokens().await)
        .await?;
    Ok(tokens.iter().any(|it| it.accessor_id == token.accessor_id))
}

fn accessor_ids(tokens: &[&ListedToken]) -> String {
    Vec::from_iter(tokens.iter().map(|token| token.accessor_id.as_str())).join(", ")
}

/// Returns the tokens to delete, and those that only have the same description.
///
/// All earlier management tokens are deleted, since a restore or a leader may have brought one
/// back. Another installation can have an agent token with this description, so only the recorded
/// one is.
fn earlier_tokens<'a>(
    tokens: &'a [ListedToken],
    credential: Credential,
    current: &Secret,
    record: Option<&Record>,
) -> (Vec<&'a ListedToken>, Vec<&'a ListedToken>) {
    let (own_description, is_management) = (
        description(&credential.secret_name()),
        credential == ManagementToken,
    );
    let is_recorded = |token: &ListedToken| record.is_some_and(|it| it.is_old(&token.secret_id));
    tokens
        .iter()
        .filter(|token| token.secret_id != current.0)
        .filter(|token| {
            is_recorded(token)
                || token.description == own_description
                || is_management && token.description == INITIAL_MANAGEMENT
        })
        .partition(|token| is_management || is_recorded(token))
}

/// Fails if one of the chart's Secrets still has a token, for example as its DNS token.
async fn require_unused(rotation: &Rotation, tokens: &[&ListedToken]) -> Result<(), Failure> {
    for credential in AGENT_TOKENS
        .map(AgentToken)
        .into_iter()
        .chain([ManagementToken])
    {
        let name = credential.secret_name();
        let secret = rotation.objects.secret(&name).await?.unwrap_or_default();
        let is_stored =
            |token: &&&ListedToken| secret.data.values().any(|it| it.contains(&token.secret_id));
        if let Some(token) = tokens.iter().find(is_stored) {
            let message = format!(
                "the Secret {name} still has the old token, whose accessor ID is {}. Replace it \
                 there, and restart the agents that use that Secret",
                token.accessor_id
            );
            return Err(Failure::new(Reason::CredentialInUse, message));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_rotated_credentials_earlier_tokens_are_deleted() {
        let tokens = [
            ("current", "Secret consul-management-acl"),
            ("first", INITIAL_MANAGEMENT),
            ("second", "Secret consul-management-acl"),
            ("own", "made by hand"),
            ("client", "Secret consul-client-acl"),
            ("other", "Secret consul-client-acl"),
        ]
        .map(|(id, description)| ListedToken {
            accessor_id: id.to_owned(),
            secret_id: id.to_owned(),
            description: description.to_owned(),
        });
        for (credential, recorded, expected) in [
            (ManagementToken, None, ["first, second", ""]),
            (ManagementToken, Some("own"), ["first, second, own", ""]),
            (AgentToken("client"), Some("client"), ["client", "other"]),
            (AgentToken("client"), None, ["", "client, other"]),
            (AgentToken("sync"), Some("current"), ["", ""]),
        ] {
            let (record, current) = (
                recorded.map(|it| Record::new(&[it])),
                Secret("current".to_owned()),
            );
            let (old, kept) = earlier_tokens(&tokens, credential, &current, record.as_ref());
            assert_eq!([accessor_ids(&old), accessor_ids(&kept)], expected);
        }
    }
}
