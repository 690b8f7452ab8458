//! The commands that only show something.

use super::{cluster_kubectl, kubectl};
use convene_cluster::model::slow::SLOW_POD_TIMEOUT;
use convene_cluster::model::{Server, View};
use convene_report::{Advice, Reason, advice};

pub fn describe(view: &View, objects: &str) -> Advice {
    kubectl(view, &format!("describe {objects}"))
}

/// Shows a per-Pod Service's selector next to its Pod's labels.
pub fn show_selector(view: &View, server: &str) -> Advice {
    kubectl(
        view,
        &format!("get service,pod {server} --show-labels -o wide"),
    )
}

/// Returns the fix for Pods that Kubernetes is still starting.
pub fn wait_for_pods(view: &View, slow: &[&Server]) -> Advice {
    let pods: Vec<_> = slow.iter().map(|server| server.name.as_str()).collect();
    advice![
        format!(
            "wait: provisioning a node, attaching a disk or pulling an image can take {} minutes. \
             If the Pod is still pending after that, run this check again",
            SLOW_POD_TIMEOUT.as_mins()
        ),
        describe(view, &format!("pod {}", pods.join(" ")))
    ]
}

pub fn logs(view: &View, pod: &str) -> Advice {
    // Include all containers, because convene may be waiting in an init container.
    kubectl(
        view,
        &format!("logs {pod} --all-containers --ignore-errors --tail=20"),
    )
}

/// Returns the command that prints the last log lines of the `consul-secure` Deployment.
pub fn consul_secure_logs(view: &View) -> Advice {
    kubectl(view, "logs deployment/consul-secure --tail=3")
}

/// Prints the lines of a server's log that have one of these reasons.
pub fn logged_reasons(view: &View, server: &str, reasons: &[Reason]) -> Advice {
    let patterns: String = reasons.iter().map(|it| format!(" -e {it}")).collect();
    kubectl(
        view,
        &format!("logs {server} --all-containers | grep{patterns}"),
    )
}

pub fn describe_client(view: &View, namespace: &str, pod: &str) -> Advice {
    cluster_kubectl(view, &format!("-n {namespace} describe pod {pod}"))
}

pub fn client_logs(view: &View, namespace: &str, pod: &str, container: &str) -> Advice {
    cluster_kubectl(
        view,
        &format!("-n {namespace} logs {pod} -c {container} --tail=20"),
    )
}

/// Prints the last log line of each backup container, which explains why its step failed.
pub fn backup_logs(view: &View) -> Advice {
    kubectl(
        view,
        "logs -l app.kubernetes.io/name=consul,app.kubernetes.io/component=backup \
         --all-containers --ignore-errors --prefix --tail=1",
    )
}
