//! Discovery sources, parsed from `--discover` or from Consul's `retry_join`.

pub use convene_network::dns::Host;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

const SUPPORTED_SOURCES: &str = "the supported sources are statefulset, k8s:SELECTOR, dns:NAME, srv:NAME, static:HOST,… and provider=k8s …";
const NEEDS_K8S_PREFIX: &str = "a label selector needs the prefix k8s:, as in k8s:KEY=VALUE";

/// A place to look for the other servers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// The other Pods of this server's StatefulSet.
    StatefulSet,
    /// The Pods that match a selector.
    Pods(Selector),
    /// The targets of a name's SRV records.
    Srv(String),
    /// Host names and IP addresses. If a name has several addresses, each of them is a server.
    Hosts(Vec<Host>),
}

/// Selects the servers' Pods, like go-discover's `k8s` provider.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selector {
    pub labels: String,
    pub fields: String,
    /// The namespace to search. `None` means this Pod's namespace.
    pub namespace: Option<String>,
    /// Whether to use the Pods' host IPs instead of their Pod IPs.
    pub host_network: bool,
    /// Whether the go-discover string had a key or a word that is not understood. go-discover
    /// ignores those too, but a misspelled selector then matches more Pods than intended.
    pub has_unknown_keys: bool,
}

impl Selector {
    /// Formats the selector as a `retry_join` entry in go-discover syntax.
    pub fn to_go_discover(&self) -> String {
        let mut text = "provider=k8s".to_owned();
        for (key, value) in [
            ("namespace", self.namespace.as_deref().unwrap_or_default()),
            ("label_selector", &self.labels),
            ("field_selector", &self.fields),
        ] {
            if !value.is_empty() {
                text += &format!(" {key}=\"{value}\"");
            }
        }
        if self.host_network {
            text += " host_network=true";
        }
        text
    }
}

impl Source {
    /// Formats the source as a `--discover` value. Unlike `Display`, this keeps every selector
    /// field.
    pub fn to_argument(&self) -> String {
        match self {
            Self::Pods(selector) => selector.to_go_discover(),
            Self::Hosts(hosts) => {
                let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
                format!("static:{}", hosts.join(","))
            }
            Self::StatefulSet | Self::Srv(_) => self.to_string(),
        }
    }

    /// Parses a `retry_join` entry. Returns `None` if only Consul can resolve it, such as a cloud
    /// provider or a template.
    pub fn from_retry_join(entry: &str) -> Option<Self> {
        if entry.contains("provider=") {
            Self::from_go_discover(entry).ok()
        } else {
            Some(Self::Hosts(vec![entry.parse().ok()?]))
        }
    }

    /// Whether this is a list without hosts, as from `static:$PEERS` if that variable is unset. It
    /// must count as not given, or a server would conclude that it has no peers.
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Hosts(hosts) if hosts.is_empty())
    }

    pub fn hosts(&self) -> &[Host] {
        if let Self::Hosts(hosts) = self {
            hosts
        } else {
            &[]
        }
    }

    /// Parses go-discover's `key=value key="quoted value"` syntax.
    fn from_go_discover(mut text: &str) -> Result<Self, String> {
        let mut selector = Selector::default();
        let mut has_provider = false;
        while let Some((key, rest)) = text.split_once('=') {
            let (value, rest) = match rest.strip_prefix('"') {
                Some(quoted) => quoted.split_once('"').unwrap_or((quoted, "")),
                None => rest.split_once(char::is_whitespace).unwrap_or((rest, "")),
            };
            match key.trim() {
                "provider" if value != "k8s" => {
                    return Err(format!(
                        "convene does not support provider={value}; {SUPPORTED_SOURCES}"
                    ));
                }
                "provider" => has_provider = true,
                "label_selector" => selector.labels = value.to_owned(),
                "field_selector" => selector.fields = value.to_owned(),
                "namespace" => {
                    selector.namespace = Some(value.to_owned()).filter(|value| !value.is_empty());
                }
                // The values that Go's `strconv.ParseBool` accepts as true.
                "host_network" => {
                    selector.host_network =
                        ["1", "t", "T", "true", "True", "TRUE"].contains(&value);
                }
                // Ignored, because a Pod always uses the API server of its own cluster.
                "kubeconfig" => {}
                _ => selector.has_unknown_keys = true,
            }
            text = rest;
        }
        if !has_provider {
            return Err(NEEDS_K8S_PREFIX.to_owned());
        }
        selector.has_unknown_keys |= !text.trim().is_empty();
        Ok(Self::Pods(selector))
    }

    /// Returns a warning if this source may select more Pods than the user intended. The warning
    /// does not quote the input, which may contain a secret.
    pub fn warning(&self) -> Option<&'static str> {
        matches!(self, Self::Pods(selector) if selector.has_unknown_keys).then_some(
            "ignoring an unknown key in provider=k8s, so it may select more Pods than intended. \
             The supported keys are namespace, label_selector, field_selector and host_network. \
             Put values with spaces in double quotes",
        )
    }
}

impl FromStr for Source {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        match text.split_once(':') {
            None if text == "statefulset" => Ok(Self::StatefulSet),
            Some(("k8s", labels)) if !labels.trim().is_empty() => Ok(Self::Pods(Selector {
                labels: labels.trim().to_owned(),
                ..Selector::default()
            })),
            Some(("dns", name)) => Ok(Self::Hosts(vec![name.parse()?])),
            Some(("srv", name)) => Ok(Self::Srv(name.parse::<Host>()?.name)),
            Some(("static", hosts)) => Ok(Self::Hosts(
                hosts
                    .split(',')
                    .filter(|host| !host.trim().is_empty())
                    .map(str::parse)
                    .collect::<Result<_, _>>()?,
            )),
            _ if text.contains("provider=") => Self::from_go_discover(text),
            _ if text.contains('=') => Err(NEEDS_K8S_PREFIX.to_owned()),
            None if text.contains('.') => Err(
                "a DNS name needs the prefix dns:, and an IP address the prefix static:".to_owned(),
            ),
            _ => Err(SUPPORTED_SOURCES.to_owned()),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StatefulSet => f.write_str("statefulset"),
            Self::Pods(selector) if selector.labels.is_empty() => {
                write!(f, "k8s:{}", selector.fields)
            }
            Self::Pods(selector) => write!(f, "k8s:{}", selector.labels),
            Self::Srv(name) => write!(f, "srv:{name}"),
            Self::Hosts(hosts) => match &hosts[..] {
                [host] if host.name.parse::<IpAddr>().is_err() => write!(f, "dns:{host}"),
                _ => f.write_str(&self.to_argument()),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_round_trip() {
        for text in [
            "statefulset",
            "k8s:app=consul,component=server",
            "srv:_server._tcp.consul",
            "dns:consul.default.svc",
            "static:10.0.0.1,10.0.0.2:9301,::1,[::1]:9301,name:8301",
        ] {
            assert_eq!(text.parse::<Source>().unwrap().to_string(), text);
        }
        assert_eq!(
            "dns:a.b".parse::<Source>().unwrap().to_argument(),
            "static:a.b"
        );
        assert_eq!(
            "static:[::1]".parse::<Source>().unwrap().to_string(),
            "static:::1"
        );
        for text in [
            "",
            "stateful",
            "k8s:",
            "dns:",
            "static:a b",
            "static:a:x",
            "provider=aws tag=x",
        ] {
            assert!(text.parse::<Source>().is_err(), "{text}");
        }
    }

    #[test]
    fn go_discover_syntax_is_parsed() {
        let text = "provider=k8s namespace=prod host_network=true label_selector=\"app = consul, component in (server)\"";
        let selector = Selector {
            labels: "app = consul, component in (server)".to_owned(),
            namespace: Some("prod".to_owned()),
            host_network: true,
            ..Selector::default()
        };
        let source = Source::Pods(selector);
        assert_eq!(source.to_argument().parse().as_ref(), Ok(&source));
        assert_eq!(Source::from_retry_join(text), Some(source));
        for text in [
            "provider=aws tag_key=x secret_access_key=s3cret",
            "{{ GetPrivateIP }}",
            "a b",
        ] {
            assert_eq!(Source::from_retry_join(text), None);
        }
    }

    #[test]
    fn label_that_ends_in_provider_is_not_go_discover_syntax() {
        for labels in ["app=x,cloud-provider=aws", "provider=aws", "provider=k8s"] {
            let source = Source::Pods(Selector {
                labels: labels.to_owned(),
                ..Selector::default()
            });
            assert_eq!(format!("k8s:{labels}").parse().as_ref(), Ok(&source));
            assert_eq!(source.to_argument().parse(), Ok(source));
        }
        for text in ["app=x,cloud-provider=aws", "cloud-provider=k8s"] {
            assert!(text.parse::<Source>().is_err(), "{text}");
            assert_eq!(Source::from_retry_join(text), None);
        }
    }

    #[test]
    fn unknown_go_discover_keys_cause_a_warning() {
        for (keys, expects_warning) in [
            ("", false),
            (r#"kubeconfig=/a label_selector="app in (a, b)" "#, false),
            ("label-selector=app=consul", true),
            ("label_selector=app=consul, component=server", true),
            ("label_selector=app in (a)", true),
        ] {
            let source: Source = format!("provider=k8s {keys}").parse().unwrap();
            assert_eq!(source.warning().is_some(), expects_warning, "{keys}");
        }
    }
}
