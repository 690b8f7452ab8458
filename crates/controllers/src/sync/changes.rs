//! Compares the services that the Pods want with the services that the agent has. A pure function.

use convene_consul::{Registered, Service};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The longest pause before a refused change is sent again.
const REFUSED: Duration = Duration::from_secs(60);

/// What the agent last accepted for each service, and when.
pub type Sent = BTreeMap<String, (Service, Instant)>;
/// What the agent last refused for each service.
pub type Refused = BTreeMap<String, Refusal>;

#[derive(Debug)]
pub struct Refusal {
    /// The refused settings. `None` if the agent refused to remove the service.
    pub service: Option<Service>,
    pub first: Instant,
    pub last: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change<'a> {
    /// The agent lacks the service, or has it with other settings.
    Register(&'a Service),
    /// The service's status changed, or is about to expire.
    Update(&'a Service),
    /// No Pod wants the service any more.
    Deregister(&'a str),
}

impl<'a> Change<'a> {
    /// The service's ID, and its settings unless the service is removed.
    pub fn service(self) -> (&'a str, Option<&'a Service>) {
        match self {
            Self::Register(service) | Self::Update(service) => (&service.id, Some(service)),
            Self::Deregister(id) => (id, None),
        }
    }
}

/// Returns the calls that give the agent the wanted services. `present` has the services of `sync`
/// as the agent has them.
pub fn changes<'a>(
    wanted: &'a BTreeMap<String, Service>,
    present: &'a BTreeMap<String, Registered>,
    sent: &Sent,
    refused: &Refused,
    now: Instant,
) -> Vec<Change<'a>> {
    let change = |service: &'a Service| {
        let found = present.get(&service.id);
        let sent = sent
            .get(&service.id)
            .filter(|_| found.is_some_and(|found| found.is(service)));
        match sent.filter(|(sent, _)| {
            Service {
                health: service.health,
                ..sent.clone()
            } == *service
        }) {
            None => Some(Change::Register(service)),
            // Repeat the status after a third of its lifetime. Then two updates can fail before the
            // status expires.
            Some((sent, at)) if sent.health != service.health || now - *at >= service.ttl / 3 => {
                Some(Change::Update(service))
            }
            Some(_) => None,
        }
    };
    let stale = present
        .keys()
        .filter(|id| !wanted.contains_key(*id))
        .map(|id| Change::Deregister(id));
    let changes = wanted.values().filter_map(change).chain(stale);
    // Wait as long as the agent has refused the change so far. So a refusal that ends soon costs
    // little: an agent with ACLs refuses everything until it has joined the cluster.
    changes
        .filter(|change| {
            let (id, service) = change.service();
            refused.get(id).is_none_or(|refusal| {
                refusal.service.as_ref() != service
                    || now - refusal.last >= REFUSED.min(refusal.last - refusal.first)
            })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use convene_consul::Health;
    use std::time::Duration;

    const TTL: Duration = Duration::from_secs(60);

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

    /// The service with port 1 as the agent has it, if another program has not changed its port.
    fn registered(port: i64) -> Registered {
        Registered {
            name: "web".to_owned(),
            address: "10.0.0.1".to_owned(),
            port,
            ..Registered::default()
        }
    }

    #[test]
    fn only_the_difference_is_sent() {
        let now = Instant::now() + TTL;
        let wanted = service(Health::Passing, 1);
        let (fresh, old) = (Duration::from_secs(1), TTL / 3);
        let sent = |health, port, age| Some((service(health, port), age));
        let (register, update) = (
            Some(Change::Register(&wanted)),
            Some(Change::Update(&wanted)),
        );
        for (port, sent, expected) in [
            (None, None, register),
            // `sync` has just started, and does not know what it registered before. So it registers
            // the service again.
            (Some(1), None, register),
            (None, sent(Health::Passing, 1, fresh), register),
            (Some(1), sent(Health::Passing, 2, fresh), register),
            // Another program has registered the service again.
            (Some(-1), sent(Health::Passing, 1, fresh), register),
            (Some(1), sent(Health::Passing, 1, fresh), None),
            (Some(1), sent(Health::Passing, 1, old), update),
            (Some(1), sent(Health::Critical, 1, fresh), update),
        ] {
            let present = port.map(|port| ("web".to_owned(), registered(port)));
            let present = present.into_iter().collect();
            let sent = sent.map(|(service, age)| (service.id.clone(), (service, now - age)));
            let wanted = BTreeMap::from([("web".to_owned(), wanted.clone())]);
            let sent = sent.into_iter().collect();
            let changes = changes(&wanted, &present, &sent, &Refused::new(), now);
            assert_eq!(changes, expected.into_iter().collect::<Vec<_>>());
        }
    }

    #[test]
    fn a_service_without_a_pod_is_removed() {
        let wanted = BTreeMap::new();
        let present = BTreeMap::from([("web".to_owned(), registered(1))]);
        let changes = changes(
            &wanted,
            &present,
            &Sent::new(),
            &Refused::new(),
            Instant::now(),
        );
        assert_eq!(changes, [Change::Deregister("web")]);
    }

    #[test]
    fn a_refused_change_is_sent_ever_more_rarely() {
        let first = Instant::now();
        let present = BTreeMap::from([("web".to_owned(), registered(1))]);
        let refused_port = |port| Some(service(Health::Passing, port));
        // For how many seconds the agent has refused the change, and how long ago it last did.
        for (refused, lasted, ago, is_sent) in [
            (refused_port(1), 0, 0, true),
            (refused_port(1), 8, 7, false),
            (refused_port(1), 8, 8, true),
            (refused_port(1), 600, 59, false),
            (refused_port(1), 600, 60, true),
            // The service has changed since.
            (refused_port(2), 600, 0, true),
            // The agent refuses to remove the service.
            (None, 8, 7, false),
            (None, 8, 8, true),
        ] {
            let wanted = refused.as_ref().map(|_| service(Health::Passing, 1));
            let wanted = wanted.map(|service| (service.id.clone(), service));
            let last = first + Duration::from_secs(lasted);
            let refusal = Refusal {
                service: refused,
                first,
                last,
            };
            let refused = BTreeMap::from([("web".to_owned(), refusal)]);
            let now = last + Duration::from_secs(ago);
            let wanted = wanted.into_iter().collect();
            let changes = changes(&wanted, &present, &Sent::new(), &refused, now);
            assert_eq!(!changes.is_empty(), is_sent, "{refused:?}");
        }
    }
}
