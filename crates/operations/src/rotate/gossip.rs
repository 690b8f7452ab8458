//! Rotates the gossip key through Consul's keyring API, without a restart.

use super::record::Record;
use super::{Rotation, out_of_order, secret, update_copies};
use crate::operation::Consent;
use crate::output::{print_next_steps, print_prose, stop_without_consent};
use convene_consul::credentials::Secret;
use convene_consul::http::keyring::KeyChange;
use convene_consul::{AgentClient, Member};
use convene_controllers::secrets::credential::Credential::GossipKey;
use convene_controllers::secrets::dns_token::DnsToken;
use convene_report::{Advice, Code, Failure, advice};
use data_encoding::BASE64;
use kube::ResourceExt;

/// The lengths that AES allows for a key, in bytes.
const KEY_LENGTHS: [usize; 3] = [16, 24, 32];

pub async fn add(rotation: &mut Rotation) -> Result<Code, Failure> {
    rotation.require_ready()?;
    // Change the Secret only once all agents respond.
    rotation.request(async |api| api.keyring().await).await?;
    let key = secret::renew(rotation, GossipKey, DnsToken::Omit).await?;
    install(rotation, &key).await?;
    secret::finish_first_call(rotation, GossipKey).await?;
    print_prose("They still accept the old key.");
    let steps = advice![
        update_copies(
            &format!("Secret {}", GossipKey.secret_name()),
            "the config of other clients"
        ),
        missed_agents(rotation).await?,
        rotation.next_step("gossip-key --retire")
    ];
    print_next_steps(&steps);
    Ok(Code::Success)
}

pub async fn use_stored(rotation: &mut Rotation) -> Result<Code, Failure> {
    rotation.require_ready()?;
    let (_, key) = secret::read(rotation, GossipKey).await?;
    install(rotation, &key).await?;
    Ok(Code::Success)
}

async fn install(rotation: &mut Rotation, key: &Secret) -> Result<(), Failure> {
    if !BASE64
        .decode(key.0.as_bytes())
        .is_ok_and(|key| KEY_LENGTHS.contains(&key.len()))
    {
        return Err(secret::user_must_set_value(GossipKey));
    }
    // Repeat both, because an agent that joins in between cannot use a key that it lacks.
    let install_and_use = async |api: &AgentClient| {
        api.change_keyring(KeyChange::Install, key).await?;
        api.change_keyring(KeyChange::Use, key).await
    };
    rotation.request(install_and_use).await?;
    print_prose("All running agents encrypt with the key in the Secret.");
    Ok(())
}

pub async fn retire(rotation: &mut Rotation) -> Result<Code, Failure> {
    rotation.require_ready()?;
    let (key, _) = secret::read_for_retirement(rotation, GossipKey).await?;
    let mut keyring = rotation.request(async |api| api.keyring().await).await?;
    if !keyring.uses_only(&key) {
        let problem = "some agents do not encrypt with the key in the Secret";
        return Err(out_of_order(rotation, problem, "gossip-key"));
    }
    keyring.installed.remove(&key.0);
    let missed = missed_agents(rotation).await?;
    if !keyring.installed.is_empty() {
        print_prose(
            "Plan: remove every gossip key but the one in the Secret from all running agents, also \
             in other datacenters.",
        );
        if rotation.consent == Consent::Missing {
            print_any(&missed);
            return Ok(stop_without_consent());
        }
    }
    for old in keyring.installed.into_iter().map(Secret) {
        rotation
            .request(async |api| api.change_keyring(KeyChange::Remove, &old).await)
            .await?;
    }
    Record::remove(&rotation.operation.kube, &GossipKey.secret_name()).await?;
    print_prose("All running agents accept only the key in the Secret.");
    print_any(&missed);
    Ok(Code::Success)
}

fn print_any(steps: &Advice) {
    if !steps.steps().is_empty() {
        print_next_steps(steps);
    }
}

/// Names the agents and the PVCs that can still have only the old key. Consul skips them without an
/// error, and a keyring on a volume takes precedence over the Secret.
async fn missed_agents(rotation: &mut Rotation) -> Result<Advice, Failure> {
    let members: Vec<Member> = rotation
        .request(async |api| api.get("/v1/agent/members").await)
        .await?;
    let failed = members
        .iter()
        .filter(|it| !it.is_alive() && !it.is_leaving() && !it.has_left());
    let failed = Vec::from_iter(failed.map(|member| member.name.escape_debug().to_string()));
    let mut steps = Vec::new();
    if !failed.is_empty() {
        steps.push(advice![format!(
            "these agents are down, and need their keyring files removed if they have missed the \
             new key: {}",
            failed.join(", ")
        )]);
    }
    let objects = &rotation.view.objects;
    let scaled_down = rotation.view.outside_replica_range.iter();
    for server in scaled_down.filter(|server| server.pod.is_none()) {
        let volume = objects.data_volumes().directory;
        let claim = volume.and_then(|it| objects.claim(&objects.own_claim(it, &server.name)?));
        if let Some(name) = claim.map(ResourceExt::name_any) {
            let delete = rotation.operation.kubectl(&["delete", "pvc", &name]);
            steps.push(Advice::command(delete).only_if(format!(
                "the PVC {name} of a scaled-down server keeps its old key, and would stall a \
                 scale-up. Unless you need its stale data:"
            )));
        }
    }
    Ok(steps.into_iter().collect())
}
