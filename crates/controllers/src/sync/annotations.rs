//! Converts a Pod's annotations into Consul services. Performs no I/O.
//!
//! Compatible with the annotations and service IDs of katalog-sync
//! (<https://github.com/wish/katalog-sync>).

use convene_consul::{Health, Service};
use convene_kubernetes::pod::{
    addresses, annotation, container_statuses, has_condition, is_terminating, phase,
};
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use kube::ResourceExt;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

/// The readiness gates that open once the Pod's services are in Consul's catalog.
pub const GATES: [&str; 2] = ["convene.dev/registered", "katalog-sync.wish.com/synced"];
/// The service metadata key that identifies the tool that registered a service.
pub const SOURCE_META_KEY: &str = "external-sync-source";
/// The supported annotation prefixes, each with its service ID prefix. If a Pod uses both, the
/// first takes precedence.
const PREFIXES: [(&str, &str); 2] = [
    ("convene.dev", "convene"),
    ("katalog-sync.wish.com", "katalog-sync"),
];
/// The default check TTL. It outlasts an outage of Consul's leader or of the Kubernetes API, during
/// which `sync` may be unable to refresh the checks of healthy Pods.
const DEFAULT_TTL: Duration = Duration::from_mins(10);
/// The minimum check TTL. A shorter one could expire between two updates.
const MIN_TTL: Duration = Duration::from_secs(15);
/// The maximum number of a Pod's services. Each has its own copy of the tags and the metadata.
const MAX_NAMES: usize = 64;
/// The maximum number of items in any other list, such as a service's tags.
const MAX_ITEMS: usize = 256;

/// The services that a Pod's annotations define, and any errors in those annotations.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PodServices {
    pub services: Vec<Service>,
    pub errors: AnnotationErrors,
    /// Whether all of the Pod's services are valid, and the Pod is ready apart from its Consul
    /// readiness gates.
    pub is_ready: bool,
}

type AnnotationErrors = BTreeSet<String>;

struct Annotations<'a> {
    pod: &'a Pod,
    /// The annotation prefix that the Pod uses, such as `convene.dev`.
    annotation_prefix: &'static str,
    /// The corresponding service ID prefix: `convene` or `katalog-sync`.
    service_id_prefix: &'static str,
}

/// Whether this metadata belongs to a service registered by `convene sync` or katalog-sync.
pub fn is_managed_by_sync(meta: &BTreeMap<String, String>) -> bool {
    meta.get(SOURCE_META_KEY)
        .is_some_and(|source| PREFIXES.iter().any(|(_, id_prefix)| source == id_prefix))
}

/// Returns the Pod's Consul readiness gates that are still closed.
pub fn closed_gates(pod: &Pod) -> Vec<&'static str> {
    let gates = pod
        .spec
        .iter()
        .flat_map(|spec| spec.readiness_gates.iter().flatten());
    let closed = gates.filter(|gate| !has_condition(pod, &gate.condition_type));
    closed
        .filter_map(|gate| GATES.into_iter().find(|name| *name == gate.condition_type))
        .collect()
}

/// Whether a Pod names any service.
pub fn is_annotated(pod: &Pod) -> bool {
    prefixes_of(pod).is_some()
}

/// Returns the entry of [`PREFIXES`] under which a Pod names its services.
fn prefixes_of(pod: &Pod) -> Option<(&'static str, &'static str)> {
    PREFIXES
        .into_iter()
        .find(|(prefix, _)| !split(annotation(pod, &format!("{prefix}/service-names"))).is_empty())
}

/// Parses a Pod's annotations into its services. Only a running Pod with an IP address has any.
pub fn parse_services(pod: &Pod) -> PodServices {
    let mut parsed = PodServices::default();
    let Some((annotation_prefix, service_id_prefix)) = prefixes_of(pod) else {
        if let Some(gate) = closed_gates(pod).first() {
            parsed.errors.insert(format!(
                "the readiness gate {gate} needs the annotation convene.dev/service-names"
            ));
        }
        return parsed;
    };
    let annotations = Annotations {
        pod,
        annotation_prefix,
        service_id_prefix,
    };
    if phase(pod) != Some("Running") {
        return parsed;
    }
    let Some(address) = addresses(pod).first().copied() else {
        return parsed;
    };
    let names = split(annotations.get("service-names"));
    if names.len() > MAX_NAMES {
        parsed.errors.insert(format!(
            "service-names has more than {MAX_NAMES} names, so no service is registered"
        ));
        return parsed;
    }
    parsed.is_ready = !is_terminating(pod)
        && is_ready_except_for_consul(pod, &split(annotations.get("container-exclude")));
    let health = if parsed.is_ready {
        Health::Passing
    } else {
        Health::Critical
    };
    for name in BTreeSet::from_iter(names) {
        match annotations.service(&name, address, health, &mut parsed.errors) {
            Ok(service) => parsed.services.push(service),
            Err(error) => {
                parsed.is_ready = false;
                parsed.errors.insert(format!(
                    "{error}, so the service {name:?} is not registered"
                ));
            }
        }
    }
    parsed
}

/// Rejects a name that must not be registered. `id` is the service ID, which contains the name.
fn check_name(name: &str, id: &str) -> Result<(), &'static str> {
    // Consul's DNS and catalog ignore case.
    if name.eq_ignore_ascii_case("consul") {
        return Err("the name is reserved for Consul's servers");
    }
    // The ID becomes part of a URL path, which Consul normalizes, and rejects if it is unprintable.
    let is_printable = |it: char| it == ' ' || it.is_ascii_graphic() || it.is_alphanumeric();
    if !id.chars().all(is_printable) || id.split('/').any(|it| ["", ".", ".."].contains(&it)) {
        return Err(
            "Consul could not deregister a name with a line break, another special character, \
             `//`, `/./` or `/../` (separate several names with commas)",
        );
    }
    Ok(())
}

fn is_dns_label(name: &str) -> bool {
    name.len() <= 63
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
}

/// Whether all containers except the `excluded` ones are ready, and all readiness gates other than
/// Consul's are open.
fn is_ready_except_for_consul(pod: &Pod, excluded: &[String]) -> bool {
    let (Some(spec), Some(_)) = (&pod.spec, &pod.status) else {
        return false;
    };
    let ready_containers: Vec<&String> = container_statuses(pod)
        .filter(|status| status.ready)
        .map(|status| &status.name)
        .collect();
    let mut gates = spec
        .readiness_gates
        .iter()
        .flatten()
        .map(|gate| gate.condition_type.as_str());
    containers(spec).all(|container| {
        excluded.contains(&container.name) || ready_containers.contains(&&container.name)
    }) && gates.all(|gate| GATES.contains(&gate) || has_condition(pod, gate))
}

/// Returns the long-running containers: regular containers and native sidecars.
fn containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    let sidecars = spec.init_containers.iter().flatten();
    spec.containers
        .iter()
        .chain(sidecars.filter(|container| container.restart_policy.as_deref() == Some("Always")))
}

/// Splits a comma-separated list, and trims each item. `\,` is a literal comma. Stops at the first
/// item beyond [`MAX_ITEMS`].
fn split(text: Option<&str>) -> Vec<String> {
    let parts = text.unwrap_or_default().replace("\\,", "\0");
    let parts = parts.split(',').map(|part| part.trim().replace('\0', ","));
    parts
        .filter(|part| !part.is_empty())
        .take(MAX_ITEMS + 1)
        .collect()
}

impl Annotations<'_> {
    fn get(&self, name: &str) -> Option<&str> {
        annotation(self.pod, &format!("{}/{name}", self.annotation_prefix)).map(str::trim)
    }

    /// Returns the annotation for one service, such as `service-port-web`, or else the annotation
    /// for all of the Pod's services, such as `service-port`.
    fn get_for_service(&self, name: &str, service: &str) -> Option<&str> {
        self.get(&format!("{name}-{service}"))
            .or_else(|| self.get(name))
    }

    /// Returns the items of a list for one service, unless there are too many.
    fn list_for_service(&self, name: &str, service: &str) -> Result<Vec<String>, String> {
        let items = split(self.get_for_service(name, service));
        if items.len() > MAX_ITEMS {
            return Err(format!("{name} has more than {MAX_ITEMS} items"));
        }
        Ok(items)
    }

    /// Builds one service. Invalid optional annotations are added to `errors` and ignored. Fails
    /// if the name is refused, a list is too long, or the port cannot be resolved.
    fn service(
        &self,
        name: &str,
        address: IpAddr,
        health: Health,
        errors: &mut AnnotationErrors,
    ) -> Result<Service, String> {
        let (namespace, pod_name) = (
            self.pod.namespace().unwrap_or_default(),
            self.pod.name_any(),
        );
        let id = format!("{}_{name}_{namespace}_{pod_name}", self.service_id_prefix);
        check_name(name, &id)?;
        if !is_dns_label(name) {
            errors.insert(format!(
                "Consul's DNS cannot resolve the service name {name:?}: use at most 63 letters, \
                 digits, dashes and underscores"
            ));
        }
        let built_in = [
            (SOURCE_META_KEY, "convene"),
            ("external-source", "kubernetes"),
            ("external-k8s-ns", &namespace),
        ];
        let mut meta =
            BTreeMap::from(built_in.map(|(key, value)| (key.to_owned(), value.to_owned())));
        // Prometheus and consul-template configs may select services by these katalog-sync keys.
        if self.service_id_prefix == "katalog-sync" {
            let link = format!("{namespace}/{pod_name}");
            let keys = [
                ("link", &link),
                ("namespace", &namespace),
                ("pod", &pod_name),
            ];
            meta.extend(keys.map(|(key, value)| (format!("external-k8s-{key}"), value.clone())));
        }
        for pair in self.list_for_service("service-meta", name)? {
            match pair.split_once(':') {
                Some((key, value)) => {
                    _ = meta
                        .entry(key.trim().to_owned())
                        .or_insert(value.trim().to_owned());
                }
                None => {
                    _ = errors.insert(format!("service-meta has {pair:?}, which is not KEY:VALUE"));
                }
            }
        }
        let forced_health = if is_terminating(self.pod) {
            None
        } else {
            self.get_for_service("service-health", name)
        };
        let health = forced_health
            .map_or(Ok(health), |text| serde_json::from_value(json!(text)))
            .unwrap_or_else(|error| {
                errors.insert(format!("service-health: {error}"));
                health
            });
        let ttl = self
            .get("service-check-ttl")
            .map_or(Ok(DEFAULT_TTL), humantime::parse_duration)
            .unwrap_or_else(|error| {
                errors.insert(format!("service-check-ttl: {error}"));
                DEFAULT_TTL
            });
        Ok(Service {
            id,
            name: name.to_owned(),
            address,
            port: self.port(name)?,
            tags: self.list_for_service("service-tags", name)?,
            meta,
            ttl: ttl.max(MIN_TTL),
            health,
        })
    }

    /// Resolves the `service-port` annotation, which is a number or a container port's name.
    /// Defaults to the Pod's first port, or 0 if it has none.
    fn port(&self, service: &str) -> Result<u16, String> {
        let name = self.get_for_service("service-port", service);
        if let Some(number) = name.and_then(|text| text.parse().ok()) {
            return Ok(number);
        }
        let mut ports = self
            .pod
            .spec
            .iter()
            .flat_map(containers)
            .flat_map(|container| container.ports.iter().flatten());
        match (
            ports.find(|port| name.is_none() || port.name.as_deref() == name),
            name,
        ) {
            (None, Some(name)) => Err(format!("service-port: no container has a port {name:?}")),
            (port, _) => Ok(port
                .and_then(|port| port.container_port.try_into().ok())
                .unwrap_or_default()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    /// Returns a ready Pod with these annotations, two containers and a sidecar.
    fn pod(annotations: Value) -> Value {
        let status = |name: &str| json!({"name": name, "ready": true, "restartCount": 0, "image": "", "imageID": ""});
        json!({
            "metadata": {"name": "web-1", "namespace": "shop", "annotations": annotations},
            "spec": {
                "containers": [
                    {"name": "web", "ports": [{"containerPort": 8080}, {"containerPort": 9090, "name": "admin"}]},
                    {"name": "proxy", "ports": [{"containerPort": 15001, "name": "proxy"}]},
                ],
                "initContainers": [{"name": "setup"}, {"name": "logs", "restartPolicy": "Always"}],
            },
            "status": {
                "phase": "Running",
                "podIPs": [{"ip": "10.1.2.3"}],
                "containerStatuses": [status("web"), status("proxy")],
                "initContainerStatuses": [status("logs")],
            },
        })
    }

    fn parse_json(pod: &Value) -> PodServices {
        parse_services(&serde_json::from_value(pod.clone()).unwrap())
    }

    /// Returns each service's name, port and tags, and the number of annotation errors.
    fn summary(annotations: Value) -> (Vec<String>, usize) {
        let parsed = parse_json(&pod(annotations));
        let services = parsed.services.iter().map(|service| {
            format!(
                "{}:{} {}",
                service.name,
                service.port,
                service.tags.join("|")
            )
        });
        (services.collect(), parsed.errors.len())
    }

    #[test]
    fn annotations_become_services() {
        for (annotations, services, error_count) in [
            (json!({}), vec![], 0),
            (json!({"names": "web"}), vec!["web:8080 "], 0),
            (
                json!({"names": "web, api,,web"}),
                vec!["api:8080 ", "web:8080 "],
                0,
            ),
            (
                json!({"names": "web,api", "port": "1", "port-api": "admin"}),
                vec!["api:9090 ", "web:1 "],
                0,
            ),
            (
                json!({"names": "web", "port": "proxy"}),
                vec!["web:15001 "],
                0,
            ),
            (
                json!({"names": "web,api", "port-web": "http"}),
                vec!["api:8080 "],
                1,
            ),
            (json!({"names": "web", "port": "65536"}), vec![], 1),
            (
                json!({"names": "web", "tags": r"a b, rule=Host(x\,y) ,"}),
                vec!["web:8080 a b|rule=Host(x,y)"],
                0,
            ),
            (
                json!({"names": "web,api", "tags": "a", "tags-api": "b"}),
                vec!["api:8080 b", "web:8080 a"],
                0,
            ),
            (json!({"names": "my_web"}), vec!["my_web:8080 "], 0),
            (json!({"names": "my.web"}), vec!["my.web:8080 "], 1),
            (
                json!({"names": "web,api", "meta": "a", "health": "good", "check-ttl": "soon"}),
                vec!["api:8080 ", "web:8080 "],
                3,
            ),
        ] {
            for domain in ["convene.dev", "katalog-sync.wish.com"] {
                let prefixed = annotations.as_object().unwrap().iter();
                let prefixed: Value = prefixed
                    .map(|(name, value)| (format!("{domain}/service-{name}"), value.clone()))
                    .collect();
                assert_eq!(
                    summary(prefixed.clone()),
                    (
                        services.iter().map(ToString::to_string).collect(),
                        error_count
                    ),
                    "{prefixed}"
                );
            }
        }
    }

    #[test]
    fn reserved_and_irremovable_names_are_refused_and_keep_the_gate_closed() {
        let refused = [
            "consul",
            "ConSul",
            "a\nb",
            "a\tb",
            "a\x1bb",
            "a\u{a0}b",
            "a\u{200b}b",
            "http://a",
            "a/../b",
            "a/./b",
        ];
        let accepted = [
            "consul-ui",
            "team/web",
            "a b",
            "café",
            "..",
            "../a",
            "a/",
            "a%2F?#",
        ];
        for name in refused.into_iter().chain(accepted) {
            let parsed = parse_json(&pod(
                json!({"convene.dev/service-names": format!("web,{name}")}),
            ));
            let is_accepted = accepted.contains(&name);
            assert_eq!(
                (parsed.services.len(), parsed.is_ready),
                (1 + usize::from(is_accepted), is_accepted),
                "{name:?}"
            );
            assert!(is_accepted || parsed.errors.len() == 1, "{name:?}");
        }
    }

    #[test]
    fn lists_are_limited() {
        let list = |count: usize, suffix: &str| {
            Vec::from_iter((0..count).map(|number| format!("x{number}{suffix}"))).join(",")
        };
        for (names, tags, meta, expected) in [
            (64, 256, 256, (64, 0)),
            (65, 1, 1, (0, 1)),
            (5000, 5000, 1, (0, 1)),
            (1, 257, 1, (0, 1)),
            (1, 1, 257, (0, 1)),
        ] {
            let parsed = parse_json(&pod(json!({
                "convene.dev/service-names": list(names, ""),
                "convene.dev/service-tags": list(tags, ""),
                "convene.dev/service-meta": list(meta, ":a"),
            })));
            assert_eq!((parsed.services.len(), parsed.errors.len()), expected);
            assert_eq!(parsed.is_ready, parsed.errors.is_empty());
            assert!(parsed.services.iter().all(|it| it.tags.len() == tags));
        }
    }

    #[test]
    fn builds_katalog_sync_compatible_service() {
        let annotations = json!({
            "katalog-sync.wish.com/service-names": "web",
            "katalog-sync.wish.com/service-meta": "version: 1.2, url:http://x:1",
            "katalog-sync.wish.com/service-check-ttl": "1m30s",
        });
        let mut pod = pod(annotations);
        pod["status"]["podIPs"] = json!([{"ip": "fd00::1"}, {"ip": "10.1.2.3"}]);
        let service = parse_json(&pod).services.remove(0);
        assert_eq!(service.id, "katalog-sync_web_shop_web-1");
        assert_eq!(
            (service.address.to_string().as_str(), service.ttl.as_secs()),
            ("fd00::1", 90)
        );
        assert_eq!(
            (
                service.meta["version"].as_str(),
                service.meta["url"].as_str()
            ),
            ("1.2", "http://x:1")
        );
        let pod_meta =
            ["link", "namespace", "pod"].map(|key| &service.meta[&format!("external-k8s-{key}")]);
        assert_eq!(pod_meta, ["shop/web-1", "shop", "web-1"]);
        assert!(is_managed_by_sync(&service.meta));
        assert!(is_managed_by_sync(&BTreeMap::from([(
            SOURCE_META_KEY.to_owned(),
            "katalog-sync".to_owned()
        )])));
        assert!(
            !is_managed_by_sync(&BTreeMap::from([(
                SOURCE_META_KEY.to_owned(),
                "nomad".to_owned()
            )])) && !is_managed_by_sync(&BTreeMap::new())
        );
    }

    #[test]
    fn health_reflects_pod_readiness() {
        let other_gate = json!({"spec": {"readinessGates": [{"conditionType": "aws"}, {"conditionType": GATES[0]}]}});
        let not_ready = |list: &str, index: usize| {
            let mut pod = pod(
                json!({"convene.dev/service-names": "web", "convene.dev/container-exclude": "proxy"}),
            );
            pod["status"][list][index]["ready"] = json!(false);
            pod
        };
        let pod_with = |change: Value| {
            let mut pod = pod(
                json!({"convene.dev/service-names": "web", "convene.dev/service-health-api": "critical"}),
            );
            for (part, fields) in change.as_object().unwrap() {
                fields
                    .as_object()
                    .unwrap()
                    .iter()
                    .for_each(|(key, value)| pod[part][key] = value.clone());
            }
            pod
        };
        let forced_health =
            json!({"convene.dev/service-names": "web", "convene.dev/service-health": "passing"});
        let deleted = json!({"deletionTimestamp": "2026-01-01T00:00:00Z"});
        let (passing, critical) = (Some(Health::Passing), Some(Health::Critical));
        for (pod, health) in [
            (pod_with(json!({})), passing),
            (not_ready("containerStatuses", 0), critical),
            (not_ready("containerStatuses", 1), passing),
            (not_ready("initContainerStatuses", 0), critical),
            (pod_with(json!({"metadata": deleted})), critical),
            (
                pod_with(
                    json!({"metadata": {"annotations": forced_health}, "status": {"containerStatuses": []}}),
                ),
                passing,
            ),
            (
                pod_with(
                    json!({"metadata": {"annotations": forced_health, "deletionTimestamp": "2026-01-01T00:00:00Z"}}),
                ),
                critical,
            ),
            (pod_with(other_gate.clone()), critical),
            (
                pod_with(
                    json!({"spec": other_gate["spec"], "status": {"conditions": [{"type": "aws", "status": "True"}]}}),
                ),
                passing,
            ),
            (pod_with(json!({"status": {"phase": "Succeeded"}})), None),
            (pod_with(json!({"status": {"phase": "Pending"}})), None),
            (pod_with(json!({"status": {"podIPs": []}})), None),
        ] {
            assert_eq!(
                parse_json(&pod)
                    .services
                    .first()
                    .map(|service| service.health),
                health,
                "{pod}"
            );
        }
    }

    #[test]
    fn gate_without_services_is_an_error() {
        let empty = json!({"convene.dev/service-names": " ,"});
        for (gate, annotations) in [
            (GATES[0], json!({})),
            (GATES[0], empty),
            (GATES[1], json!({})),
        ] {
            let mut pod = pod(annotations);
            pod["spec"]["readinessGates"] =
                json!([{"conditionType": gate}, {"conditionType": "aws"}]);
            assert_eq!(
                closed_gates(&serde_json::from_value(pod.clone()).unwrap()),
                [gate]
            );
            let parsed = parse_json(&pod);
            assert_eq!((parsed.errors.len(), parsed.is_ready), (1, false));
            pod["status"]["conditions"] = json!([{"type": gate, "status": "True"}]);
            assert!(closed_gates(&serde_json::from_value(pod.clone()).unwrap()).is_empty());
        }
    }

    #[test]
    fn default_ttl_outlasts_an_outage() {
        let pod = pod(json!({"convene.dev/service-names": "web"}));
        assert_eq!(parse_json(&pod).services[0].ttl.as_secs(), 600);
    }
}
