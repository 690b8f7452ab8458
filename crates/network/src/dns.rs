//! Resolves names from /etc/hosts, then through the nameservers in resolv.conf or `--nameserver`.
//!
//! A name that does not exist yields an empty result, whereas a nameserver failure is an error.
//! As in Go's resolver, which Consul uses, the nameservers are queried in order, and the first
//! answer is final, even if it is NXDOMAIN.
//!
//! Nothing is cached. libc's resolver is avoided because a static binary cannot safely load NSS
//! plugins.

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use hickory_resolver::config::{
    LookupIpStrategy, NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts,
};
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use hickory_resolver::{Resolver, TokioResolver, system_conf};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZero;
use std::str::FromStr;
use std::time::Duration;
use std::{fmt, fs};
use tokio::time::{Instant, sleep, timeout_at};

/// Static host entries, including a Pod's `hostAliases`.
const HOSTS: &str = "/etc/hosts";
/// The timeout of one DNS query, including its retransmissions. A lookup can take longer, because
/// it may try several search domains and nameservers.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of one DNS query by a CLI command, which may run over a slow link. Go and glibc have
/// the same default.
const CLI_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a nameserver before accepting records from a later one. This keeps a dead
/// nameserver from delaying every lookup by its full timeout for each search domain.
const HEAD_START: Duration = Duration::from_secs(1);
/// Kubernetes' default cluster domain, used if resolv.conf has none.
const DEFAULT_CLUSTER_DOMAIN: &str = "cluster.local";

#[derive(Debug, Clone, thiserror::Error)]
#[error("could not resolve {name}: {reason}")]
pub struct Error {
    name: String,
    reason: String,
}

/// A host name or an IP address, optionally with a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    /// The name, or the address without brackets.
    pub name: String,
    pub port: Option<u16>,
}

/// A DNS resolver that knows the Pod's search domains.
#[derive(Debug, Clone)]
pub struct Dns {
    /// One resolver for each nameserver, or why they could not be configured. That error is
    /// deferred until a DNS query, so that lookups in /etc/hosts still work.
    resolvers: Result<Vec<TokioResolver>, String>,
    search_domains: Vec<String>,
    deadline: Option<Instant>,
}

impl Dns {
    /// Uses `nameservers`, or those in resolv.conf if the list is empty.
    pub fn new(nameservers: &[SocketAddr]) -> Self {
        Self::with_timeout(nameservers, TIMEOUT)
    }

    /// Like [`Self::new`], but waits longer for a response.
    pub fn for_cli(nameservers: &[SocketAddr]) -> Self {
        Self::with_timeout(nameservers, CLI_TIMEOUT)
    }

    /// Fails every lookup that is still waiting for a nameserver at `deadline`.
    pub fn with_deadline(self, deadline: Instant) -> Self {
        Self {
            deadline: Some(deadline),
            ..self
        }
    }

    fn with_timeout(nameservers: &[SocketAddr], timeout: Duration) -> Self {
        let system_config =
            system_conf::read_system_conf().map_err(|error| format!("{error}; set --nameserver"));
        let search = system_config
            .as_ref()
            .map_or_default(|(config, _)| config.search.clone());
        let search_domains = search
            .iter()
            .map(|name| name.to_ascii().trim_matches('.').to_owned())
            .collect();
        let settings = if nameservers.is_empty() {
            system_config
        } else {
            let nameservers = nameservers.iter().map(nameserver).collect();
            Ok((
                ResolverConfig::from_parts(None, search, nameservers),
                ResolverOpts::default(),
            ))
        };
        Self {
            resolvers: settings
                .and_then(|(config, options)| build_resolvers(&config, options, timeout)),
            search_domains,
            deadline: None,
        }
    }

    /// The addresses of a name, sorted. Empty if the name does not exist.
    pub async fn addresses(&self, name: &str) -> Result<BTreeSet<IpAddr>, Error> {
        let hosts = fs::read_to_string(HOSTS).unwrap_or_default();
        let static_addresses = lookup_in_hosts(&hosts, name);
        if !static_addresses.is_empty() {
            return Ok(static_addresses);
        }
        let records = match (
            self.records(name, RecordType::A).await,
            self.qualify_in_namespace(&hosts, name),
        ) {
            // The cluster's DNS server forwards a short name that it does not know. If it has no
            // working upstream, that yields an error instead of NXDOMAIN. Retry with the fully
            // qualified name, which is not forwarded.
            (Err(_), Some(name)) => self.records(&name, RecordType::A).await,
            (records, _) => records,
        };
        Ok(records?.iter().filter_map(RData::ip_addr).collect())
    }

    /// Appends `NAMESPACE.svc` to `SERVICE`, or to `POD.SERVICE` if `hosts` (the content of
    /// /etc/hosts) shows that `SERVICE` is this Pod's headless Service. Otherwise returns `None`,
    /// because a name with a dot may be external.
    fn qualify_in_namespace(&self, hosts: &str, name: &str) -> Option<String> {
        let domain = format!("{}.svc", self.namespace()?);
        name.split_once('.')
            .is_none_or(|(_, service)| hosts.contains(&format!(".{service}.{domain}.")))
            .then(|| format!("{name}.{domain}"))
    }

    /// The targets of a name's SRV records. Empty if the name does not exist.
    pub async fn srv_targets(&self, name: &str) -> Result<BTreeSet<String>, Error> {
        let target = |data: &RData| {
            if let RData::SRV(srv) = data {
                Some(srv.target.to_ascii())
            } else {
                None
            }
        };
        Ok(self
            .records(name, RecordType::SRV)
            .await?
            .iter()
            .filter_map(target)
            .collect())
    }

    /// Looks up SRV records or addresses. Empty if the name does not exist.
    async fn records(&self, name: &str, kind: RecordType) -> Result<Vec<RData>, Error> {
        let records = self.search(name, kind).await?;
        // hickory reports only the result for the last search domain, so an upstream NXDOMAIN
        // hides a failure of the cluster's own zone. Query that zone to detect it.
        if records.is_empty()
            && !self.with_cluster_domain(name).ends_with('.')
            && let Some(namespace) = self.namespace()
        {
            self.search(&format!("{name}.{namespace}.svc"), kind)
                .await?;
        }
        Ok(records)
    }

    /// Queries the nameservers. A relative name is tried in each search domain.
    async fn search(&self, name: &str, kind: RecordType) -> Result<Vec<RData>, Error> {
        let lookup_error = |reason: String| Error {
            name: name.to_owned(),
            reason,
        };
        let resolvers = self
            .resolvers
            .as_ref()
            .map_err(|reason| lookup_error(reason.clone()))?;
        // Use `Name::from_ascii`, because hickory's default parser rejects the underscores in
        // Docker Compose names.
        let query_name = Name::from_ascii(self.with_cluster_domain(name))
            .map_err(|error| lookup_error(error.to_string()))?;
        let query = query_in_order(resolvers, &query_name, kind);
        let result = match self.deadline {
            Some(deadline) => timeout_at(deadline, query)
                .await
                .unwrap_or_else(|_| Err("the DNS server did not respond in time".to_owned())),
            None => query.await,
        };
        result.map_err(lookup_error)
    }

    /// Appends the cluster domain to a name that ends in `.svc`, so that the query is not forwarded
    /// outside the cluster.
    fn with_cluster_domain(&self, name: &str) -> String {
        if name.ends_with(".svc") {
            format!("{name}.{}.", self.cluster_domain())
        } else {
            name.to_owned()
        }
    }

    /// The cluster domain from resolv.conf's search entry `svc.DOMAIN`, or else `cluster.local`.
    pub fn cluster_domain(&self) -> &str {
        self.search_domains
            .iter()
            .find_map(|entry| entry.strip_prefix("svc."))
            .unwrap_or(DEFAULT_CLUSTER_DOMAIN)
    }

    /// The Pod's namespace, from resolv.conf's search entry `NAMESPACE.svc.DOMAIN`.
    pub fn namespace(&self) -> Option<&str> {
        self.search_domains
            .iter()
            .find_map(|entry| entry.split_once(".svc."))
            .map(|(namespace, _)| namespace)
    }

    /// Whether the nameservers resolve Service names. With `hostNetwork`, that requires `dnsPolicy:
    /// ClusterFirstWithHostNet`.
    pub async fn resolves_services(&self) -> bool {
        self.addresses("kubernetes.default.svc")
            .await
            .is_ok_and(|addresses| !addresses.is_empty())
    }
}

/// Returns the answer of the first nameserver that does not fail. After [`HEAD_START`], also
/// accepts records from any other nameserver, but never its claim that the name does not exist.
async fn query_in_order(
    resolvers: &[TokioResolver],
    name: &Name,
    kind: RecordType,
) -> Result<Vec<RData>, String> {
    // A query is only sent once it is awaited.
    let queries: Vec<_> = resolvers
        .iter()
        .map(|resolver| query(resolver, name.clone(), kind).boxed().shared())
        .collect();
    let first_answer = async {
        let mut errors = Vec::new();
        for query in queries.clone() {
            match query.await {
                Ok(records) => return Ok(records),
                Err(error) => errors.push(error),
            }
        }
        errors.dedup();
        Err(errors.join("; "))
    };
    let any_records = async {
        sleep(HEAD_START).await;
        let mut pending = FuturesUnordered::from_iter(queries.clone());
        loop {
            match pending.next().await? {
                Ok(records) if !records.is_empty() => return Some(records),
                Ok(_) | Err(_) => {}
            }
        }
    };
    tokio::select! {
        biased;
        answer = first_answer => answer,
        Some(records) = any_records => Ok(records),
    }
}

/// Queries one nameserver, trying the search domains. Empty if the name does not exist.
async fn query(
    resolver: &TokioResolver,
    name: Name,
    kind: RecordType,
) -> Result<Vec<RData>, String> {
    let result = match kind {
        RecordType::SRV => resolver.lookup(name, kind).await,
        _ => resolver.lookup_ip(name).await.map(Lookup::from),
    };
    match result {
        Ok(lookup) => Ok(lookup
            .answers()
            .iter()
            .map(|record| record.data.clone())
            .collect()),
        Err(NetError::Dns(DnsError::NoRecordsFound(response))) => match response.response_code {
            ResponseCode::NXDomain | ResponseCode::NoError => Ok(Vec::new()),
            code => Err(format!("the nameserver returned {code}")),
        },
        Err(error) => Err(error.to_string()),
    }
}

fn lookup_in_hosts(text: &str, name: &str) -> BTreeSet<IpAddr> {
    let name = name.trim_end_matches('.');
    let lines = text.lines().filter_map(|line| {
        line.split('#')
            .next()?
            .trim()
            .split_once(char::is_whitespace)
    });
    lines
        .filter(|(_, names)| {
            names
                .split_whitespace()
                .any(|alias| alias.eq_ignore_ascii_case(name))
        })
        .filter_map(|(ip, _)| ip.parse().ok())
        .collect()
}

fn nameserver(address: &SocketAddr) -> NameServerConfig {
    let mut server = NameServerConfig::udp_and_tcp(address.ip());
    server
        .connections
        .iter_mut()
        .for_each(|connection| connection.port = address.port());
    server
}

/// Builds one resolver for each nameserver. A single hickory resolver would either race the
/// nameservers, or let an unresponsive one use up the timeout of all.
///
/// The resolvers have no cache and ignore /etc/hosts, which `Dns::addresses` reads itself.
fn build_resolvers(
    config: &ResolverConfig,
    mut options: ResolverOpts,
    timeout: Duration,
) -> Result<Vec<TokioResolver>, String> {
    options.timeout = timeout;
    options.attempts = 0;
    options.cache_size = 0;
    options.use_hosts_file = ResolveHosts::Never;
    // If neither query returns records, hickory reports the result of the first. Most clusters have
    // no AAAA records, so an empty AAAA response must not hide a failure of the A query.
    options.ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
    config
        .name_servers()
        .iter()
        .map(|nameserver| {
            let mut config = config.clone();
            config.name_servers = vec![nameserver.clone()];
            // hickory would try the host's own domain first. Go uses it only without a search list.
            if !config.search.is_empty() {
                config.domain = None;
            }
            Resolver::builder_with_config(config, TokioRuntimeProvider::default())
                .with_options(options.clone())
                .build()
                .map_err(|error| error.to_string())
        })
        .collect()
}

impl FromStr for Host {
    type Err = String;

    /// Accepts `name`, `name:port`, an IPv4 address, or an IPv6 address with or without brackets.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let is_ip = |text: &str| text.parse::<IpAddr>().is_ok();
        let (name, port) = match text.rsplit_once(':') {
            Some((name, port)) if !is_ip(text) && !text.ends_with(']') => (name, Some(port)),
            _ => (text, None),
        };
        let name = name.trim_matches(['[', ']']);
        let is_name = !name.is_empty()
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
        let port = port
            .map(|port| port.parse::<NonZero<u16>>().map(NonZero::get))
            .transpose();
        match port {
            Ok(port) if is_name || is_ip(name) => Ok(Self {
                name: name.to_owned(),
                port,
            }),
            _ => Err(format!("{text:?} is neither a DNS name nor an address")),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) if self.name.contains(':') => write!(f, "[{}]:{port}", self.name),
            Some(port) => write!(f, "{}:{port}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_svc_names_get_the_cluster_domain() {
        let dns = Dns::new(&[]);
        for (name, expected) in [
            ("consul_server_1", "consul_server_1"),
            ("_server._tcp.consul", "_server._tcp.consul"),
            (
                "consul.x.svc",
                &format!("consul.x.svc.{}.", dns.cluster_domain()),
            ),
        ] {
            assert_eq!(dns.with_cluster_domain(name), expected);
        }
    }

    #[test]
    fn hosts_file_lookup_handles_aliases_and_comments() {
        let text = "# consul\n127.0.0.1 localhost\n10.0.0.1\told.example Consul-1 # one\n::2 consul-1\nx consul-1\n";
        let find = |name: &str| {
            lookup_in_hosts(text, name)
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(" ")
        };
        for (name, addresses) in [
            ("consul-1", "10.0.0.1 ::2"),
            ("old.example.", "10.0.0.1"),
            ("one", ""),
            ("example", ""),
        ] {
            assert_eq!(find(name), addresses, "{name}");
        }
    }

    #[test]
    fn short_names_in_this_namespace_are_qualified() {
        let search_domains = ["demo.svc.cluster.local", "svc.cluster.local"]
            .map(str::to_owned)
            .to_vec();
        let dns = Dns {
            resolvers: Err(String::new()),
            search_domains,
            deadline: None,
        };
        let hosts = "10.0.0.1 consul-0.consul.demo.svc.cluster.local consul-0";
        for (name, qualified_name) in [
            ("consul", Some("consul.demo.svc")),
            ("consul-1.consul", Some("consul-1.consul.demo.svc")),
            ("consul.example", None),
            ("consul-1.consul.demo.svc", None),
        ] {
            assert_eq!(
                dns.qualify_in_namespace(hosts, name).as_deref(),
                qualified_name
            );
        }
    }
}
