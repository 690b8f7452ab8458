//! Three Consul servers on loopback addresses, and a client that writes to them.

use nix::sys::signal::Signal;
use std::fs;
use std::io::{Error, Result};
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};
use support::agent::{AgentApi, ids};
use support::server::{LocalServer, REQUEST_TIMEOUT};
use support::wait::{DEADLINE, within};
use support::writer::{WRITE_INTERVAL, Writer};

/// The minimum time from start to ready, matching the probe in HashiCorp's chart. Without it,
/// servers would restart faster than on Kubernetes.
const FIRST_PROBE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Set on a signal such as Ctrl-C, which makes every wait fail.
pub static INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// One of the clusters that the demo compares.
pub struct DemoCluster {
    pub name: &'static str,
    pub writer: Writer,
    /// When all servers had restarted and were voters again.
    pub restarted: OnceLock<Instant>,
    /// The number and stop time of each stopped server.
    stops: Mutex<Vec<(usize, Instant)>>,
    /// The command line shared by all servers, without the per-server flags.
    command: Vec<PathBuf>,
    servers: [Mutex<LocalServer>; 3],
    agents: [AgentApi; 3],
}

/// The HTTP, server RPC and gossip ports, which are the same for all servers.
pub type Ports = [u16; 3];

/// Returns ports that are free on all addresses, so that the demo can run alongside another Consul.
pub fn free_ports() -> Result<Ports> {
    let listen = || TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0));
    let listeners = [listen()?, listen()?, listen()?];
    Ok(listeners.map(|listener| listener.local_addr().unwrap().port()))
}

impl DemoCluster {
    /// Configures the servers without starting them. `program` is the command line up to and
    /// including the Consul binary, and `settings` is extra Consul config in HCL.
    pub fn new(name: &'static str, program: &[&Path], settings: &str, ports: Ports) -> Self {
        let [http, rpc, gossip] = ports;
        let servers = [1, 2, 3].map(|number| LocalServer::new(&format!("server-{number}")));
        let ips: [IpAddr; 3] = servers.each_ref().map(|server| server.ip);
        let flags = [
            "agent".to_owned(),
            "-server".to_owned(),
            "-bootstrap-expect=3".to_owned(),
            format!("-hcl=ports {{ http = {http}, server = {rpc}, serf_lan = {gossip} }}"),
            "-hcl=ports { serf_wan = -1, dns = -1, grpc_tls = -1 }".to_owned(),
            format!("-hcl={settings}"),
        ];
        let join = ips.map(|ip| format!("-retry-join={ip}:{gossip}"));
        let flags = flags.into_iter().chain(join).map(PathBuf::from);
        Self {
            name,
            writer: Writer::new(WRITE_INTERVAL),
            restarted: OnceLock::new(),
            stops: Mutex::default(),
            command: program.iter().map(PathBuf::from).chain(flags).collect(),
            servers: servers.map(Mutex::new),
            agents: ips.map(|ip| AgentApi::new(ip, http, REQUEST_TIMEOUT)),
        }
    }

    pub fn stops(&self) -> MutexGuard<'_, Vec<(usize, Instant)>> {
        self.stops.lock().unwrap()
    }

    fn server(&self, index: usize) -> MutexGuard<'_, LocalServer> {
        self.servers[index].lock().unwrap()
    }

    fn start(&self, index: usize) {
        let mut server = self.server(index);
        let mut command = Command::new(&self.command[0]);
        command
            .args(&self.command[1..])
            .arg(format!("-node={}", server.name))
            .arg(format!("-bind={}", server.ip))
            .arg(format!("-client={}", server.ip))
            .arg(format!("-data-dir={}", server.data.display()))
            // Keep environment variables such as CONSUL_HTTP_ADDR from affecting the demo.
            .env_clear()
            .stdin(Stdio::null())
            // Deliver Ctrl-C only to the demo, which then kills the servers.
            .process_group(0);
        server.spawn(command);
    }

    /// Starts the servers, and waits until they have formed a cluster.
    pub fn form(&self) -> Result<()> {
        (0..3).for_each(|index| self.start(index));
        self.until_all_are_voters()
    }

    pub fn under_writes<T>(&self, disturb: impl FnOnce() -> T) -> T {
        self.writer.during(|| self.agents.to_vec(), disturb)
    }

    /// Does a rolling restart in reverse order, as Kubernetes does. Each server must have the
    /// latest write before the next one stops. Waits until all servers are voters.
    pub fn restart_all(&self) -> Result<()> {
        let newest_write = || self.writer.writes().acknowledged.last().cloned();
        for index in (0..3).rev() {
            self.stops().push((index + 1, Instant::now()));
            self.server(index).signal(Signal::SIGTERM);
            self.server(index).wait_for_exit();
            self.start(index);
            let started = Instant::now();
            self.until(index, "to catch up", |agent| {
                started.elapsed() >= FIRST_PROBE
                    && newest_write().is_some_and(|(at, key)| at > started && agent.has(&key))
            })?;
        }
        self.until_all_are_voters()?;
        self.restarted.get_or_init(Instant::now);
        Ok(())
    }

    fn until_all_are_voters(&self) -> Result<()> {
        let sees_three = |agent: &AgentApi| agent.voters().is_some_and(|voters| voters.len() == 3);
        (0..3).try_for_each(|index| self.until(index, "to see three voters", sees_three))
    }

    /// Describes the minimum number of voters.
    pub fn fewest_voters(&self) -> &'static str {
        match self.writer.writes().fewest_voters() {
            1 => "down to 1 voter",
            2 => "down to 2 voters",
            _ => "always 3 voters",
        }
    }

    /// Returns the index of a follower.
    pub fn follower(&self) -> Result<usize> {
        let first = &self.agents[0];
        let leader = first
            .leader()
            .ok_or_else(|| Error::other("the cluster has no leader"))?;
        Ok(usize::from(leader == first.address.ip()))
    }

    /// Kills a server and restarts it without its data. Waits until it is a voter under its current
    /// node ID.
    pub fn lose_disk(&self, index: usize) -> Result<()> {
        self.server(index).kill();
        self.server(index).wipe();
        self.start(index);
        let file = self.server(index).data.join("node-id");
        self.until(index, "to become a voter", |agent| {
            let voters = ids(&agent.voters().unwrap_or_default());
            voters.len() == 3 && fs::read_to_string(&file).is_ok_and(|id| voters.contains(&id))
        })
    }

    /// Fails unless all servers have all acknowledged writes. Returns their number.
    pub fn check_writes(&self) -> Result<usize> {
        let mut writes = self.writer.writes();
        writes.record_lost_keys(&self.agents);
        if !writes.lost.is_empty() {
            return Err(Error::other(format!(
                "acknowledged writes were lost: {:?}",
                writes.lost
            )));
        }
        Ok(writes.acknowledged.len())
    }

    /// Waits for a condition on one server. Fails with the tail of its log if the server exits or
    /// the wait times out.
    fn until(&self, index: usize, what: &str, is_done: impl Fn(&AgentApi) -> bool) -> Result<()> {
        let server = self.server(index);
        let outcome = within(DEADLINE, POLL_INTERVAL, || {
            if !server.is_running() || INTERRUPTED.load(Ordering::Relaxed) {
                return Some(Err("exited"));
            }
            is_done(&self.agents[index]).then_some(Ok(()))
        });
        outcome.unwrap_or(Err("took too long")).map_err(|problem| {
            let output = server.output();
            let lines: Vec<&str> = output.lines().collect();
            let end = lines[lines.len().saturating_sub(20)..].join("\n");
            Error::other(format!(
                "waited for server {} {what}, but it {problem}. Its log ends with:\n{end}",
                server.ip
            ))
        })
    }
}
