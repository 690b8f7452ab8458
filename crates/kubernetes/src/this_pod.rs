//! Detects properties of the current Pod without the Kubernetes API.

/// Whether the kubelet started this container. This deliberately ignores the search domains in
/// resolv.conf: a Kubernetes node may have the cluster's domains too, and plain Docker containers
/// on that node inherit them.
pub fn is_in_pod() -> bool {
    std::env::var("KUBERNETES_SERVICE_HOST").is_ok_and(|host| !host.trim().is_empty())
        || hosts_file_starts_with("# Kubernetes-managed hosts file")
}

/// Whether this Pod uses `hostNetwork`, which the kubelet notes in the first line of /etc/hosts.
pub fn is_on_host_network() -> bool {
    hosts_file_starts_with("# Kubernetes-managed hosts file (host network)")
}

fn hosts_file_starts_with(line: &str) -> bool {
    std::fs::read_to_string("/etc/hosts").is_ok_and(|hosts| hosts.starts_with(line))
}
