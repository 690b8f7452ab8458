//! The restart lock: the Lease `<statefulset>-restart`, which lets only one server restart at a
//! time.
//!
//! A server takes the lock before it shuts down, and releases the lock when it is ready again. The
//! holder identity is the Pod name, so it survives the Pod's replacement.
//!
//! The lock does not expire. Instead, a server that has waited for the same holder for half of its
//! own grace period takes the lock over. It skips that wait if a scale-down removed the holder, and
//! the holder is no longer a Raft peer.

use crate::ownership::is_restart_lock;
use crate::stateful_set::lock_name;
use crate::{Error, Kube};
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// A handle through which one server takes and releases the restart lock.
pub struct RestartLock {
    kube: Kube,
    pub name: String,
    stateful_set: String,
    /// The Pod name of the server that uses this handle.
    server: String,
}

/// The result of an attempt to take the lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Attempt {
    Taken,
    HeldBy(String),
    /// The Lease belongs to another program, and was left unchanged.
    Foreign,
}

/// Whether `server` is allowed to take the lock from `holder`. `overdue_holder` names a server that
/// has had the lock for too long, and may therefore be preempted.
pub fn may_take(holder: Option<&str>, server: &str, overdue_holder: Option<&str>) -> bool {
    holder.is_none_or(|holder| {
        holder.is_empty() || holder == server || overdue_holder == Some(holder)
    })
}

impl RestartLock {
    pub fn new(kube: Kube, stateful_set: &str, server: &str) -> Self {
        Self {
            kube,
            name: lock_name(stateful_set),
            stateful_set: stateful_set.to_owned(),
            server: server.to_owned(),
        }
    }

    /// Takes the lock, preempting `overdue_holder` if necessary.
    pub async fn take(&self, overdue_holder: Option<&str>) -> Result<Attempt, Error> {
        loop {
            let mut lease = self
                .kube
                .get::<Lease>(&self.name)
                .await?
                .unwrap_or_else(|| self.new_lease());
            if !is_restart_lock(&lease, &self.stateful_set) {
                return Ok(Attempt::Foreign);
            }
            let holder = holder(&lease);
            if !may_take(holder, &self.server, overdue_holder) {
                return Ok(Attempt::HeldBy(holder.unwrap_or_default().to_owned()));
            }
            // Write the Lease even if this server already holds the lock, so that an earlier
            // release request that is still in flight fails with a conflict.
            if self
                .set_holder(&mut lease, Some(self.server.clone()))
                .await?
            {
                return Ok(Attempt::Taken);
            }
        }
    }

    /// Releases the lock if this server holds it.
    pub async fn release(&self) -> Result<(), Error> {
        while let Some(mut lease) = self.kube.get::<Lease>(&self.name).await? {
            let is_holder =
                is_restart_lock(&lease, &self.stateful_set) && holder(&lease) == Some(&self.server);
            if !is_holder || self.set_holder(&mut lease, None).await? {
                break;
            }
        }
        Ok(())
    }

    /// Writes the new holder. Returns false if the Lease was modified concurrently.
    async fn set_holder(&self, lease: &mut Lease, holder: Option<String>) -> Result<bool, Error> {
        let spec = lease.spec.get_or_insert_default();
        spec.holder_identity = holder;
        // Increment the counter so that every write changes the Lease. A no-op update keeps the
        // resourceVersion, so a concurrent writer would get no conflict.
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
    fn lock_can_be_taken_if_free_already_held_or_overdue() {
        for (holder, overdue_holder, expected) in [
            (None, None, true),
            (Some(""), None, true),
            (Some("consul-server-1"), None, true),
            (Some("consul-server-2"), None, false),
            (Some("consul-server-2"), Some("consul-server-2"), true),
            // Another server preempted the overdue holder first.
            (Some("consul-server-0"), Some("consul-server-2"), false),
        ] {
            assert_eq!(
                may_take(holder, "consul-server-1", overdue_holder),
                expected,
                "{holder:?} {overdue_holder:?}"
            );
        }
    }
}
