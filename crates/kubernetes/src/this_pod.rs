//! What a process finds out about its own Pod without the Kubernetes API.

/// Whether kubelet started this container. The search domains in resolv.conf do not prove that: a
/// node of Kubernetes may have them too, and containers of Docker inherit them.
pub fn is_in_pod() -> bool {
    std::env::var("KUBERNETES_SERVICE_HOST").is_ok_and(|host| !host.trim().is_empty())
        || hosts_begin_with("# Kubernetes-managed hosts file")
}

/// Whether this Pod uses `hostNetwork`. If so, kubelet says that in the first line of /etc/hosts.
pub fn is_on_host_network() -> bool {
    hosts_begin_with("# Kubernetes-managed hosts file (host network)")
}

fn hosts_begin_with(line: &str) -> bool {
    std::fs::read_to_string("/etc/hosts").is_ok_and(|hosts| hosts.starts_with(line))
}
