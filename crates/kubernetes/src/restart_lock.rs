//! The restart lock: the Lease `<statefulset>-restart`, which lets only one server restart at a
//! time.
//!
//! A server takes the lock before it shuts down, and releases the lock when it is ready again. The
//! Lease names the server that holds the lock, and this name stays the same when the Pod is
//! replaced. The lock does not expire. But another server takes over the lock after it has waited
//! for the same holder for half of its own grace period, or if the holder was scaled down and left.

use crate::{Error, Kube};
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

pub struct RestartLock {
    kube: Kube,
    name: String,
    server: String,
}

/// Whether `server` is allowed to take the lock from `holder`. `overdue` is the holder for which
/// `server` has already waited long enough.
pub fn may_take(holder: Option<&str>, server: &str, overdue: Option<&str>) -> bool {
    holder.is_none_or(|holder| holder.is_empty() || holder == server || overdue == Some(holder))
}

impl RestartLock {
    pub fn new(kube: Kube, stateful_set: &str, server: &str) -> Self {
        Self {
            kube,
            name: format!("{stateful_set}-restart"),
            server: server.to_owned(),
        }
    }

    /// Takes the lock, even from the server `overdue`, which has held it for too long. If another
    /// server holds it, returns its name.
    pub async fn take(&self, overdue: Option<&str>) -> Result<Option<String>, Error> {
        loop {
            let mut lease = self
                .kube
                .get::<Lease>(&self.name)
                .await?
                .unwrap_or_else(|| self.new_lease());
            let holder = holder(&lease);
            if !may_take(holder, &self.server, overdue) {
                return Ok(holder.map(str::to_owned));
            }
            // Write the Lease even if this server already holds the lock, so that an earlier
            // request to release it fails.
            if self.hand_to(&mut lease, Some(self.server.clone())).await? {
                return Ok(None);
            }
        }
    }

    pub async fn release(&self) -> Result<(), Error> {
        while let Some(mut lease) = self.kube.get::<Lease>(&self.name).await? {
            if holder(&lease) != Some(&self.server) || self.hand_to(&mut lease, None).await? {
                break;
            }
        }
        Ok(())
    }

    async fn hand_to(&self, lease: &mut Lease, holder: Option<String>) -> Result<bool, Error> {
        let spec = lease.spec.get_or_insert_default();
        spec.holder_identity = holder;
        // Without a change, Kubernetes keeps the resource version, and another server that writes
        // now would not notice this.
        spec.lease_transitions = Some(spec.lease_transitions.unwrap_or_default().wrapping_add(1));
        self.kube.write(lease).await
    }

    fn new_lease(&self) -> Lease {
        let metadata = ObjectMeta {
            name: Some(self.name.clone()),
            namespace: Some(self.kube.namespace.clone()),
            ..ObjectMeta::default()
        };
        Lease {
            metadata,
            spec: Some(LeaseSpec::default()),
        }
    }
}

fn holder(lease: &Lease) -> Option<&str> {
    lease.spec.as_ref()?.holder_identity.as_deref()
}

#[cfg(test)]
mod tests {
    use super::may_take;

    #[test]
    fn who_may_take_the_lock() {
        for (holder, overdue, may) in [
            (None, None, true),
            (Some(""), None, true),
            (Some("consul-server-1"), None, true),
            (Some("consul-server-2"), None, false),
            (Some("consul-server-2"), Some("consul-server-2"), true),
            // Another server has taken the lock from the overdue one first.
            (Some("consul-server-0"), Some("consul-server-2"), false),
        ] {
            assert_eq!(
                may_take(holder, "consul-server-1", overdue),
                may,
                "{holder:?} {overdue:?}"
            );
        }
    }
}
