//! The namespace of the Pod in which convene runs.

use convene_consul::variable;
use convene_kubernetes::this_pod::is_in_pod;
use convene_network::dns::Dns;

/// The file with the Pod's namespace. Kubernetes mounts it together with the service account's
/// token.
const NAMESPACE_FILE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/namespace";

pub(super) fn namespace(dns: &Dns) -> Option<String> {
    variable("POD_NAMESPACE")
        .or_else(|| {
            Some(
                std::fs::read_to_string(NAMESPACE_FILE)
                    .ok()?
                    .trim()
                    .to_owned(),
            )
        })
        .or_else(|| dns.namespace().filter(|_| is_in_pod()).map(str::to_owned))
}
