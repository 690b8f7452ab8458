//! Computes the difference between the desired services and those registered with the agent.
//! Performs no I/O.

use convene_consul::{Health, RegisteredService, Service};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum backoff before a rejected change is retried.
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// How often to send a status again, however long its TTL is. The agent can have a wrong status,
/// for example if it completes a request after `sync` has given up on it.
const MAX_REFRESH_INTERVAL: Duration = Duration::from_secs(20);

/// The last definition that the agent accepted for each service ID, and when it was sent.
pub type AcceptedServices = BTreeMap<String, (Service, Instant)>;
/// The last change that the agent rejected for each service ID.
pub type Rejections = BTreeMap<String, Rejection>;

/// A change that the agent rejected, with the times of the first and last rejection.
#[derive(Debug)]
pub struct Rejection {
    /// The rejected service definition. `None` for a rejected deregistration.
    pub service: Option<Service>,
    pub first_rejected_at: Instant,
    pub last_rejected_at: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceChange<'a> {
    /// The service is not registered, or its definition differs.
    Register(&'a Service),
    /// The service's status changed, or its TTL is due for a refresh.
    Update(&'a Service),
    /// No Pod defines the service anymore.
    Deregister(&'a str),
}

impl<'a> ServiceChange<'a> {
    /// Returns the service ID and, unless this is a deregistration, the service definition.
    pub fn id_and_service(self) -> (&'a str, Option<&'a Service>) {
        match self {
            Self::Register(service) | Self::Update(service) => (&service.id, Some(service)),
            Self::Deregister(id) => (id, None),
        }
    }
}

/// Returns the changes that turn `registered` into `desired`, except those in backoff. `registered`
/// must only contain services that `sync` manages.
pub fn changes<'a>(
    desired: &'a BTreeMap<String, Service>,
    registered: &'a BTreeMap<String, RegisteredService>,
    sent: &AcceptedServices,
    rejections: &Rejections,
    now: Instant,
) -> Vec<ServiceChange<'a>> {
    let change_for = |service: &'a Service| {
        let is_registered = registered
            .get(&service.id)
            .is_some_and(|registration| registration.matches(service));
        if !is_registered {
            return Some(ServiceChange::Register(service));
        }
        // Compare the definitions without their health, because a change of health needs no new
        // registration.
        match sent.get(&service.id).filter(|(last_sent, _)| {
            Service {
                health: service.health,
                ..last_sent.clone()
            } == *service
        }) {
            None => Some(ServiceChange::Register(service)),
            // Refresh after a third of the TTL, so that a failed update can be retried before the
            // check expires.
            Some((last_sent, sent_at))
                if last_sent.health != service.health
                    || now - *sent_at >= MAX_REFRESH_INTERVAL.min(service.ttl / 3) =>
            {
                Some(ServiceChange::Update(service))
            }
            Some(_) => None,
        }
    };
    let deregistrations = registered
        .keys()
        .filter(|id| !desired.contains_key(*id))
        .map(|id| ServiceChange::Deregister(id));
    let changes = desired
        .values()
        .filter_map(change_for)
        .chain(deregistrations);
    // Exponential backoff: the delay equals the time between the first and the last rejection, so
    // it doubles with each attempt. A transient rejection, such as from an agent with ACLs that has
    // not joined the cluster yet, is therefore retried soon.
    changes
        .filter(|change| {
            let (id, service) = change.id_and_service();
            rejections.get(id).is_none_or(|rejection| {
                rejection.service.as_ref() != service
                    || now - rejection.last_rejected_at
                        >= MAX_BACKOFF.min(rejection.last_rejected_at - rejection.first_rejected_at)
            })
        })
        .collect()
}

/// Returns the ID and the health of each registration that stays in effect because the agent has
/// rejected its new definition. It is critical if the Pod is no longer at its address and port.
pub fn outdated<'a>(
    desired: &'a BTreeMap<String, Service>,
    registered: &BTreeMap<String, RegisteredService>,
    rejections: &Rejections,
) -> Vec<(&'a str, Health)> {
    let rejected = desired
        .values()
        .filter(|it| rejections.contains_key(&it.id));
    rejected
        .filter_map(|service| {
            let health = if registered.get(&service.id)?.has_endpoint_of(service) {
                service.health
            } else {
                Health::Critical
            };
            Some((service.id.as_str(), health))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const TTL: Duration = Duration::from_secs(600);

    fn service(health: Health, port: u16) -> Service {
        let (id, name, address) = ("web".to_owned(), "web".to_owned(), [10, 0, 0, 1].into());
        Service {
            id,
            name,
            address,
            port,
            tags: Vec::new(),
            meta: BTreeMap::new(),
            ttl: TTL,
            health,
        }
    }

    /// Returns the agent's view of the test service. A port other than 1 simulates an external
    /// edit.
    fn registration(port: i64) -> RegisteredService {
        RegisteredService {
            name: "web".to_owned(),
            address: "10.0.0.1".to_owned(),
            port,
            ..RegisteredService::default()
        }
    }

    #[test]
    fn sends_only_the_difference() {
        let now = Instant::now() + TTL;
        let desired = service(Health::Passing, 1);
        let (recent, due_for_refresh) = (Duration::from_secs(19), Duration::from_secs(20));
        let sent = |health, port, age| Some((service(health, port), age));
        let (register, update) = (
            Some(ServiceChange::Register(&desired)),
            Some(ServiceChange::Update(&desired)),
        );
        for (port, sent, expected) in [
            (None, None, register),
            // `sync` has just started and has no record of the service, so it registers it again.
            (Some(1), None, register),
            (None, sent(Health::Passing, 1, recent), register),
            (Some(1), sent(Health::Passing, 2, recent), register),
            // Another API client overwrote the registration.
            (Some(-1), sent(Health::Passing, 1, recent), register),
            (Some(1), sent(Health::Passing, 1, recent), None),
            (Some(1), sent(Health::Passing, 1, due_for_refresh), update),
            (Some(1), sent(Health::Critical, 1, recent), update),
        ] {
            let registered = port.map(|port| ("web".to_owned(), registration(port)));
            let registered = registered.into_iter().collect();
            let sent = sent.map(|(service, age)| (service.id.clone(), (service, now - age)));
            let desired = BTreeMap::from([("web".to_owned(), desired.clone())]);
            let sent = sent.into_iter().collect();
            let changes = changes(&desired, &registered, &sent, &Rejections::new(), now);
            assert_eq!(changes, expected.into_iter().collect::<Vec<_>>());
        }
    }

    #[test]
    fn short_ttl_is_refreshed_after_a_third() {
        let service = Service {
            ttl: Duration::from_secs(15),
            ..service(Health::Passing, 1)
        };
        let sent_at = Instant::now();
        let desired = BTreeMap::from([("web".to_owned(), service.clone())]);
        let registered = BTreeMap::from([("web".to_owned(), registration(1))]);
        let sent = BTreeMap::from([("web".to_owned(), (service, sent_at))]);
        for (seconds, expected) in [(4, 0), (5, 1)] {
            let now = sent_at + Duration::from_secs(seconds);
            let changes = changes(&desired, &registered, &sent, &Rejections::new(), now);
            assert_eq!(changes.len(), expected);
        }
    }

    #[test]
    fn deregisters_service_without_pod() {
        let desired = BTreeMap::new();
        let registered = BTreeMap::from([("web".to_owned(), registration(1))]);
        let changes = changes(
            &desired,
            &registered,
            &AcceptedServices::new(),
            &Rejections::new(),
            Instant::now(),
        );
        assert_eq!(changes, [ServiceChange::Deregister("web")]);
    }

    #[test]
    fn rejected_changes_back_off() {
        let first_rejected_at = Instant::now();
        let registered = BTreeMap::from([("web".to_owned(), registration(1))]);
        let rejected_port = |port| Some(service(Health::Passing, port));
        // `failing_for` and `since_last_attempt` are in seconds.
        for (rejected_service, failing_for, since_last_attempt, is_sent) in [
            (rejected_port(1), 0, 0, true),
            (rejected_port(1), 8, 7, false),
            (rejected_port(1), 8, 8, true),
            (rejected_port(1), 600, 59, false),
            (rejected_port(1), 600, 60, true),
            // The service definition has changed since the rejection.
            (rejected_port(2), 600, 0, true),
            // A rejected deregistration.
            (None, 8, 7, false),
            (None, 8, 8, true),
        ] {
            let desired = rejected_service
                .as_ref()
                .map(|_| service(Health::Passing, 1));
            let desired = desired.map(|service| (service.id.clone(), service));
            let last_rejected_at = first_rejected_at + Duration::from_secs(failing_for);
            let rejection = Rejection {
                service: rejected_service,
                first_rejected_at,
                last_rejected_at,
            };
            let rejections = BTreeMap::from([("web".to_owned(), rejection)]);
            let now = last_rejected_at + Duration::from_secs(since_last_attempt);
            let desired = desired.into_iter().collect();
            let changes = changes(
                &desired,
                &registered,
                &AcceptedServices::new(),
                &rejections,
                now,
            );
            assert_eq!(!changes.is_empty(), is_sent, "{rejections:?}");
        }
    }
}
