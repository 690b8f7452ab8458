//! Keeps convene's permissions from other workloads. The Role can change a server's image, and so
//! reaches Consul's data and Secrets.

use crate::objects::shared_name;
use crate::read::rbac::account_of;
use crate::read::{Servers, may_run_servers};
use crate::typed::ConfigMaps;
use crate::values::{may_share_namespace, name, title};
use convene_report::{Failure, Reason};
use serde_json::Value;

/// Where the kinds of workloads have their Pod spec: most kinds, a CronJob, and a Pod.
const POD_SPECS: [&str; 3] = [
    "/spec/template/spec",
    "/spec/jobTemplate/spec/template/spec",
    "/spec",
];

/// Refuses if another workload in the manifest runs as `account`.
pub(super) fn refuse_if_shared(servers: &Servers, account: &str) -> Result<(), Failure> {
    let config_maps = ConfigMaps::of(servers.manifest);
    let other = servers.manifest.iter().find(|object| {
        uses_account(object, account)
            && may_share_namespace(object, servers.set)
            && !is_helm_hook(object)
            // `inject` changes other servers too, or fails because of them.
&& !(object["kind"] == "StatefulSet" && may_run_servers(object, servers.manifest, &config_maps))
    });
    let Some(other) = other else {
        return Ok(());
    };
    let (other, generated) = (title(other), shared_name(name(servers.set)));
    let fix = if account == generated {
        "Give that workload another ServiceAccount".to_owned()
    } else {
        format!(
            "Give the servers a ServiceAccount of their own: set their serviceAccountName to \
             {generated}, which `inject` creates. Copy to it any annotations, imagePullSecrets \
             and RoleBindings of {account} that the servers need"
        )
    };
    let problem = format!(
        "{other} also uses the ServiceAccount {account}, so convene's Role would let it \
         change the server Pods, and read their data and Secrets. {fix}"
    );
    Err(servers.rejection(Reason::ServiceAccountShared, &problem))
}

fn uses_account(object: &Value, account: &str) -> bool {
    let mut specs = POD_SPECS.iter().filter_map(|path| object.pointer(path));
    specs.any(|spec| account_of(spec) == Some(account))
}

/// Whether an object runs only briefly, as a part of the servers' Helm release.
fn is_helm_hook(object: &Value) -> bool {
    matches!(object["kind"].as_str(), Some("Job" | "Pod"))
        && object["metadata"]["annotations"]["helm.sh/hook"].is_string()
}
