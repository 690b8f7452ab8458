//! `convene replace-disk`: deletes one server's PVCs and its Pod, and waits until it votes again.
//! convene in the new Pod has the old Raft peer removed, and joins the cluster.

mod disk;
mod refusal;

use crate::operation::{Consent, Operation};
use crate::output::{print_next_steps, print_prose, stop_without_consent};
use convene_cluster::model::{Server, View};
use convene_cluster::status;
use convene_kubernetes::pod::mounts_pvc;
use convene_report::terminal::print;
use convene_report::{Code, Failure, advice};
use disk::{Deletions, Disk, Record};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use refusal::Refusal;
use serde_json::json;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// How long the other voters have to reach the log index of the first view. Autopilot, which alone
/// reports on voters outside the StatefulSet, queries them every two seconds.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
pub struct ReplaceRequest<'a> {
    pub pod: &'a str,
    /// Whether to also discard the new disk of an unfinished replacement.
    pub starts_over: bool,
    pub consent: Consent,
}

pub async fn replace_disk(
    mut operation: Operation,
    request: ReplaceRequest<'_>,
) -> Result<Code, Failure> {
    let pod = request.pod;
    let view = operation.collector.collect().await?;
    print(status::summary(&view));
    let refuse = |refusal: Refusal| refusal.failure(&view, pod);
    let (server, claims) = refusal::own_claims(&view, pod).map_err(refuse)?;
    let disk = Disk::read(&operation.kube, pod, &claims).await?;
    let record = match Record::of(&view, server) {
        Some(record) if !request.starts_over && !disk.has_lost_new_claim(&record) => Record {
            at: Timestamp::now(),
            ..record
        },
        _ => Record::new(&disk),
    };
    let deletions = disk.deletions(&record);
    if !deletions.is_empty() {
        let pods = operation.kube.list::<Pod>("", "").await?;
        if let Some(user) = other_user(&pods, pod, &claims) {
            return Err(refuse(Refusal::ClaimInUse(user)));
        }
        require_quorum(&mut operation, &view, pod).await?;
    }
    print_plan(server, &deletions);
    if request.consent == Consent::Missing {
        return Ok(stop_without_consent());
    }
    store_record(&operation, server, Some(&record)).await?;
    delete(&operation, &deletions).await?;
    wait_for_new_pod(&mut operation, pod, &claims, &record).await?;
    wait_for_vote(&mut operation, pod).await?;
    store_record(&operation, server, None).await?;
    print_prose(format!("{pod} has a new disk, and is a voter."));
    if view.objects.is_hashicorps_chart() {
        print_next_steps(&advice![
            "with ACLs, run deploy/hashicorp-chart/upgrade.sh, so that the chart's Job gives \
             the server a new agent token: docs/operate-hashicorp-chart.md#replace-a-disk"
        ]);
    }
    Ok(Code::Success)
}

/// Returns another Pod that refers to one of the PVCs. Even a finished Pod blocks their deletion.
fn other_user(pods: &[Pod], server: &str, claims: &BTreeSet<String>) -> Option<String> {
    let mounts_any = |pod: &Pod| {
        (pod.spec.as_ref()).is_some_and(|spec| claims.iter().any(|claim| mounts_pvc(spec, claim)))
    };
    let mut users = pods.iter().filter(|pod| mounts_any(pod)).map(Pod::name_any);
    users.find(|name| name != server)
}

/// Fails unless the cluster has every write of `first` without this server.
async fn require_quorum(operation: &mut Operation, first: &View, pod: &str) -> Result<(), Failure> {
    let logs = first.all_servers().filter_map(Server::last_log);
    let index = logs.max().map_or(0, |(_, index)| index);
    let (started, mut view) = (Instant::now(), first.clone());
    loop {
        match refusal::check_quorum(&view, pod, index) {
            // The responses are not simultaneous, so under load some voters seem to lag.
            Err(Refusal::NoMajority { .. }) if started.elapsed() < CATCH_UP_TIMEOUT => {
                operation.wait_for("the other voters to catch up").await?;
                view = operation.collector.collect().await?;
            }
            result => return result.map_err(|refusal| refusal.failure(&view, pod)),
        }
    }
}

fn print_plan(server: &Server, deletions: &Deletions) {
    print("\nPlan:");
    for claim in &deletions.claims {
        print_prose(format!(
            "  Delete the PVC {}. Its data is lost, unless its volume has the reclaim policy Retain.",
            claim.name_any()
        ));
    }
    if deletions.pod.is_some() {
        print_prose(format!("  Delete the Pod {}.", server.name));
    }
    print_prose(format!(
        "  Wait until {} has copied the leader's data, and is a voter.",
        server.name
    ));
    if deletions.is_empty() {
        print_prose(
            "The old disk was deleted earlier. To discard the new one too, add --start-over.",
        );
    }
}

async fn store_record(
    operation: &Operation,
    server: &Server,
    record: Option<&Record>,
) -> Result<(), Failure> {
    let value = record.map(|record| json!(record).to_string());
    let patch = json!({"metadata": {"annotations": {Record::annotation(server): value}}});
    Ok(operation
        .kube
        .patch::<StatefulSet>(&operation.servers.name, &patch)
        .await?)
}

async fn delete(operation: &Operation, deletions: &Deletions<'_>) -> Result<(), Failure> {
    for claim in &deletions.claims {
        operation.kube.delete(*claim).await?;
        print_prose(format!("Deleted the PVC {}.", claim.name_any()));
    }
    if let Some(pod) = deletions.pod {
        operation.kube.delete(pod).await?;
        print_prose(format!("Deleted the Pod {}.", pod.name_any()));
    }
    Ok(())
}

async fn wait_for_new_pod(
    operation: &mut Operation,
    pod: &str,
    claims: &BTreeSet<String>,
    record: &Record,
) -> Result<(), Failure> {
    loop {
        let disk = match Disk::read(&operation.kube, pod, claims).await {
            Ok(disk) => disk,
            Err(error) => {
                operation.wait_after(error).await?;
                continue;
            }
        };
        if disk.is_pod_unscheduled() {
            // Before 1.27, Kubernetes creates no PVC for a Pod that was created before the old PVC
            // was gone.
            delete(operation, &disk.deletions(record)).await?;
        }
        let Some(what) = disk.unfinished_step(pod, record) else {
            return Ok(());
        };
        operation.wait_for(what).await?;
    }
}

/// Waits for the Raft configuration, because a readiness probe that is not convene's passes earlier.
async fn wait_for_vote(operation: &mut Operation, pod: &str) -> Result<(), Failure> {
    loop {
        let mut view = match operation.collector.collect_objects().await {
            Ok(view) => view,
            Err(failure) => {
                operation
                    .wait_for(format!("the Kubernetes API: {failure}"))
                    .await?;
                continue;
            }
        };
        operation.collector.query_server(&mut view, pod).await;
        let what = match view.server(pod) {
            Some(server) if view.votes(server) => return Ok(()),
            Some(server) => format!("{pod}, which {}", view.role_text(server)),
            None => format!("{pod}, which the StatefulSet no longer has"),
        };
        operation.wait_for(what).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::healthy;

    #[test]
    fn another_pod_on_the_pvc_is_found() {
        let mut pods = Vec::new();
        for server in healthy(3).servers {
            pods.extend(server.pod);
            pods.last_mut().unwrap().metadata.name = Some(server.name);
        }
        let claims = BTreeSet::from(["data-consul-1".to_owned()]);
        assert_eq!(other_user(&pods, "consul-1", &claims), None);
        pods[2].spec = pods[1].spec.clone();
        assert_eq!(other_user(&pods, "consul-1", &claims).unwrap(), "consul-2");
    }
}
