//! Finds the join targets that may lead to servers outside the StatefulSet.

use convene_cluster::model::{Server, View};
use convene_consul::config::source::Source;
use convene_pod::discovery::{hosts, is_pod_of};
use std::collections::BTreeSet;

/// Returns the targets of a server's discovery that are not certainly this StatefulSet's own.
pub fn other_join_targets(view: &View, server: &Server) -> Vec<String> {
    let mut targets = BTreeSet::new();
    for text in (view.objects.agent().sources().iter()).chain(&server.settings.joins) {
        match text.parse() {
            Ok(Source::StatefulSet) => {}
            Ok(Source::Pods(selector)) => {
                let is_local = (selector.namespace).is_none_or(|it| it == view.kubectl.namespace);
                if !is_local || !has_own_labels(view, selector.labels.split(',')) {
                    targets.insert(format!("the Pods that match {}", selector.labels));
                }
            }
            // Its arguments can be secret.
            _ if text.contains('=') => {
                targets.insert("the servers of cloud auto-join".to_owned());
            }
            _ => {
                targets.extend(
                    hosts(text)
                        .filter(|it| !is_own(view, it))
                        .map(str::to_owned),
                );
            }
        }
    }
    Vec::from_iter(targets)
}

/// Whether `host` is a server's address, or has the form `[POD.]SERVICE[.NAMESPACE…][:PORT]` with
/// a Pod or a Service of only this StatefulSet.
fn is_own(view: &View, host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, _)) if !name.contains(':') || name.ends_with(']') => name,
        _ => host,
    };
    if let Ok(ip) = name.trim_matches(['[', ']']).parse() {
        return view.servers.iter().any(|it| it.addresses.contains(&ip));
    }
    // An SRV name starts with `_port._protocol`.
    let labels = Vec::from_iter(name.split('.').filter(|it| !it.starts_with('_')));
    let Some((first, mut rest)) = labels.split_first() else {
        return false;
    };
    let is_pod = is_pod_of(&view.name, first);
    if is_pod && rest.first().copied() == view.objects.stateful_set().service_name.as_deref() {
        rest = rest.get(1..).unwrap_or_default();
    }
    // A variable usually holds the Pod's own namespace.
    let is_local =
        (rest.first()).is_none_or(|it| *it == view.kubectl.namespace || it.contains('$'));
    is_local && (is_pod || is_own_service(view, first))
}

/// Several StatefulSets often share a headless Service, so it must have this one's name, or select
/// on all labels of its selector.
fn is_own_service(view: &View, name: &str) -> bool {
    let selector = view
        .objects
        .service(name)
        .and_then(|it| it.spec.as_ref()?.selector.as_ref());
    let terms = selector.into_iter().flatten();
    name == view.name || has_own_labels(view, terms.map(|(key, value)| format!("{key}={value}")))
}

/// Whether these `KEY=VALUE` terms include all labels of the StatefulSet's selector.
fn has_own_labels(view: &View, terms: impl Iterator<Item = impl Into<String>>) -> bool {
    let terms: BTreeSet<String> = terms.map(Into::into).collect();
    (view.objects.selector().split(',')).all(|term| terms.contains(term))
}
