//! Gets a new gossip key or token into its Secret, once for each rotation.

use super::record::Record;
use super::{Rotation, out_of_order, user_must_change};
use crate::output::print_prose;
use convene_consul::credentials::Secret;
use convene_controllers::secrets::credential::Credential;
use convene_controllers::secrets::dns_token::DnsToken;
use convene_controllers::secrets::objects::StoredObject;
use convene_report::{Failure, Reason};

/// Returns the arguments of `convene rotate` for a credential.
pub fn words(credential: Credential) -> String {
    match credential {
        Credential::GossipKey => "gossip-key".to_owned(),
        Credential::ManagementToken => "management-token".to_owned(),
        Credential::AgentToken(name) => format!("token {name}"),
    }
}

/// Returns a credential's Secret and its value.
pub async fn read(
    rotation: &Rotation,
    credential: Credential<'_>,
) -> Result<(StoredObject, Secret), Failure> {
    let name = credential.secret_name();
    if let Some(secret) = rotation.objects.secret(&name).await?
        && let Some(value) = credential.value(&secret)?
    {
        return Ok((secret, value));
    }
    let message = format!(
        "the Secret {name} is missing, or lacks its value: see docs/security.md#secrets. \
         consul-secure creates a missing one within a minute"
    );
    Err(Failure::new(Reason::SecretUnusable, message))
}

/// Returns the new value. Whatever the Secret holds at the first call counts as old, even if Consul
/// uses another value, because the Secret may be from an earlier export.
pub async fn renew(
    rotation: &Rotation,
    credential: Credential<'_>,
    dns_token: DnsToken,
) -> Result<Secret, Failure> {
    let name = credential.secret_name();
    let (secret, value) = read(rotation, credential).await?;
    let record = match rotation.record(&name).await? {
        Some(record) => record,
        None => rotation.begin(&name, Record::new(&[&value.0])).await?,
    };
    if !record.is_old(&value.0) {
        print_prose(format!(
            "The Secret {name} already has the new value of an unfinished rotation."
        ));
        return Ok(value);
    }
    rotation.require_ready()?;
    if !credential.is_generated(&secret) {
        return Err(user_must_set_value(credential));
    }
    credential
        .regenerate(&rotation.objects, &secret, dns_token)
        .await?;
    print_prose(format!("Stored a new value in the Secret {name}."));
    Ok(read(rotation, credential).await?.1)
}

/// Records that Consul and the servers have the new value.
pub async fn finish_first_call(
    rotation: &Rotation,
    credential: Credential<'_>,
) -> Result<(), Failure> {
    let last_step = format!("{} --retire", words(credential));
    rotation
        .finish_first_call(&credential.secret_name(), &last_step)
        .await
}

pub fn user_must_set_value(credential: Credential) -> Failure {
    let change = match credential {
        Credential::GossipKey => "Put a new key from `consul keygen` into its encrypt setting",
        Credential::ManagementToken => "Put a new UUID under its key `token`",
        Credential::AgentToken(_) => "Replace its token with a new UUID wherever it occurs",
    };
    user_must_change(&format!("Secret {}", credential.secret_name()), change)
}

/// Returns the value to keep, and the record unless no rotation is in progress. Fails unless its
/// first call has succeeded.
pub async fn read_for_retirement(
    rotation: &Rotation,
    credential: Credential<'_>,
) -> Result<(Secret, Option<Record>), Failure> {
    let name = credential.secret_name();
    let (_, value) = read(rotation, credential).await?;
    let record = rotation.record(&name).await?;
    if record
        .as_ref()
        .is_some_and(|it| it.added_at.is_none() || it.is_old(&value.0))
    {
        let problem = format!("no new value of the Secret {name} has been rolled out yet");
        return Err(out_of_order(rotation, &problem, &words(credential)));
    }
    Ok((value, record))
}
