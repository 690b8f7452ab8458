//! Reads the inputs of the config that are not flags: environment variables, this host and its
//! volume.

use super::template::is_link_local;
use crate::volume::{DataDir, RENDERED_CONFIG};
use convene_consul::config::{AgentConfig, DEFAULT_DATA_DIR};
use convene_consul::env_var;
use convene_kubernetes::this_pod::{is_in_pod, is_on_host_network};
use convene_network::dns::Dns;
use convene_rules::volume::PersistedState;
use nix::unistd::gethostname;
use std::collections::BTreeMap;
use std::fs::{self, read_to_string};
use std::net::{IpAddr, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::LazyLock;

/// The file with the Pod's namespace, mounted alongside the ServiceAccount token.
const NAMESPACE_FILE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/namespace";

/// The environment variables, the host and the data directory, as convene found them at its start.
/// The variables may contain secrets. The host's addresses are read on first use, because most
/// probes never need them.
#[derive(Default)]
pub struct Environment {
    /// The environment variables that are not blank.
    pub(super) variables: BTreeMap<String, String>,
    pub(super) hostname: String,
    pub(super) is_on_host_network: bool,
    /// The namespace of the Pod in which convene runs. `None` outside of Kubernetes.
    pub(super) namespace: Option<String>,
    /// The name and address of each network interface, once per address.
    pub(super) interfaces: LazyLock<Vec<(String, IpAddr)>>,
    /// This host's source addresses for outbound connections, IPv4 first.
    pub(super) outbound_ips: LazyLock<Vec<IpAddr>>,
    pub(super) data_dir: DataDirFacts,
}

/// The properties of the agent's data directory that affect its config.
#[derive(Default)]
pub(super) struct DataDirFacts {
    pub exists: bool,
    pub is_on_volume: bool,
    /// `None` if the directory cannot be read.
    pub has_raft_log: Option<bool>,
    /// Whether convene set `bind_addr` at the last start. `None` if that cannot be read.
    pub had_bind_addr: Option<bool>,
    /// The node name in the state file.
    pub node_name: Option<String>,
}

impl Environment {
    /// Reads the environment, including the data directory. Blocks for as long as its disk hangs.
    pub fn read(data_dir: &Path) -> Self {
        let data = DataDir {
            path: data_dir.to_owned(),
        };
        Self::with_state(data_dir, data.state().ok().flatten().as_ref())
    }

    /// Like [`Self::read`], for a caller that has already read the state file.
    pub fn with_state(data_dir: &Path, state: Option<&PersistedState>) -> Self {
        Self {
            data_dir: DataDirFacts::read(data_dir, state),
            ..Self::without_data_dir()
        }
    }

    /// Reads everything except the data directory.
    pub fn without_data_dir() -> Self {
        let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        Self {
            variables: names
                .filter_map(|name| env_var(&name).map(|value| (name, value)))
                .collect(),
            hostname: gethostname().unwrap_or_default().display().to_string(),
            is_on_host_network: is_on_host_network(),
            namespace: namespace(),
            interfaces: LazyLock::new(interfaces),
            outbound_ips: LazyLock::new(outbound_ips),
            data_dir: DataDirFacts::default(),
        }
    }

    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }
}

impl DataDirFacts {
    fn read(path: &Path, state: Option<&PersistedState>) -> Self {
        let data = DataDir {
            path: path.to_owned(),
        };
        let rendered_config = data.read(RENDERED_CONFIG).ok();
        Self {
            exists: path.exists(),
            is_on_volume: is_on_volume(path),
            has_raft_log: data.has_raft_log().ok(),
            had_bind_addr: rendered_config
                .map(|text| text.is_some_and(|text| text.contains("\"bind_addr\""))),
            node_name: state.and_then(|state| state.node_name.clone()),
        }
    }
}

fn namespace() -> Option<String> {
    env_var("POD_NAMESPACE")
        .or_else(|| Some(read_to_string(NAMESPACE_FILE).ok()?.trim().to_owned()))
        .or_else(|| Some(is_in_pod().then(|| Dns::new(&[]))?.namespace()?.to_owned()))
}

pub fn data_dir_of(agent: &AgentConfig) -> &Path {
    agent.path("data_dir").unwrap_or(DEFAULT_DATA_DIR).as_ref()
}

/// Whether a path is on a mounted volume rather than the container's root filesystem. The path need
/// not exist.
pub fn is_on_volume(path: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
    path.ancestors().find_map(device) != device(Path::new("/"))
}

fn interfaces() -> Vec<(String, IpAddr)> {
    nix::ifaddrs::getifaddrs()
        .into_iter()
        .flatten()
        .filter_map(|interface| {
            let address = interface.address?;
            let ip = match address.as_sockaddr_in() {
                Some(v4) => v4.ip().into(),
                None => address.as_sockaddr_in6()?.ip().into(),
            };
            Some((interface.interface_name, ip))
        })
        .collect()
}

/// Link-local addresses are excluded: on IPv6 EKS clusters, Pods have one only for Internet
/// egress.
fn outbound_ips() -> Vec<IpAddr> {
    // Connecting a UDP socket sends nothing. The targets are reserved for documentation (RFC 5737,
    // RFC 3849).
    let source_ip_of_route = |(from, to): (&str, &str)| {
        let socket = UdpSocket::bind(from).ok()?;
        socket.connect(to).ok()?;
        socket.local_addr().ok().map(|address| address.ip())
    };
    [("0.0.0.0:0", "192.0.2.1:9"), ("[::]:0", "[2001:db8::1]:9")]
        .into_iter()
        .filter_map(source_ip_of_route)
        .filter(|ip| !is_link_local(*ip))
        .collect()
}
