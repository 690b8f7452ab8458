//! Queries and assertions against the Consul agents in a namespace.

use super::{TOKEN, TestNamespace, addresses, items};
use crate::agent::{AgentApi, ListedVoter, SharedToken};
use crate::wait::repeat_during;
use crate::whole_state::{Acls, WholeState};
use crate::writer::{Writer, Writes};
use k8s_openapi::api::core::v1::Service;
use reqwest::Method;
use serde_json::{Value, json};
use std::iter::repeat_with;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::Duration;

/// The maximum number of operations in a Consul transaction.
const MAX_TRANSACTION_OPS: usize = 64;
/// The timeout for requests to an agent.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

impl TestNamespace {
    /// Returns a client for the agent at `ip` that uses the management token.
    pub fn agent(&self, ip: IpAddr) -> AgentApi {
        let has_tls = self.components.contains(&"secure") || self.components.contains(&"tls");
        AgentApi {
            has_tls,
            token: self.token(),
            ..AgentApi::new(
                ip,
                if has_tls { 8501 } else { self.http_port },
                REQUEST_TIMEOUT,
            )
        }
    }

    /// Returns a client for each server Pod, sorted by Pod name.
    pub fn agents(&self) -> Vec<AgentApi> {
        let ips = self.addresses().into_iter();
        ips.map(|ip| self.agent(ip)).collect()
    }

    /// Uses this management token from now on.
    pub fn use_token(&self, token: &str) {
        *self.token.lock().unwrap() = SharedToken::new(token);
    }

    /// Returns the cached management token, rereading its Secret after a server has rejected it.
    fn token(&self) -> Arc<SharedToken> {
        if !self.token.lock().unwrap().is_usable() {
            if self.components.contains(&"secure") {
                let secret = self.secret("consul-management-acl", "token");
                self.use_token(&secret.unwrap_or_default());
            } else if self.components.contains(&"tls") || self.components.contains(&"acls") {
                self.use_token(TOKEN);
            }
        }
        self.token.lock().unwrap().clone()
    }

    /// Returns the status code of a GET request made with `token`.
    #[track_caller]
    pub fn status(&self, ip: IpAddr, path: &str, token: &str) -> u16 {
        let agent = AgentApi {
            token: SharedToken::new(token),
            ..self.agent(ip)
        };
        // Retry on a 5xx status or a timeout, because both occur during an election.
        self.until(path, || agent.status(path).filter(|code| *code < 500))
    }

    /// Whether an agent serves plain HTTP.
    pub fn has_plain_http(&self, ip: IpAddr) -> bool {
        let agent = AgentApi::new(ip, 8500, REQUEST_TIMEOUT);
        agent.status("/v1/status/leader").is_some()
    }

    /// Tries each server in turn until one returns 200.
    #[track_caller]
    pub fn request_any(&self, method: Method, path: &str, body: &str) -> Value {
        self.until(path, || {
            let mut agents = self.agents().into_iter();
            agents.find_map(|agent| agent.request_json(method.clone(), path, body))
        })
    }

    /// Returns the value at a JSON pointer in each server's `/v1/agent/self`.
    #[track_caller]
    pub fn agent_self_values(&self, pointer: &str) -> Vec<Value> {
        let agent_self = |ip| self.until(pointer, || self.agent(ip).get("/v1/agent/self"));
        let responses = self.addresses().into_iter().map(agent_self);
        responses
            .map(|response| response.pointer(pointer).expect(pointer).clone())
            .collect()
    }

    /// Waits until there are `count` servers, and each lists all of them and no others as voters,
    /// at their current Pod or Service IPs. Returns the voters, sorted by name.
    #[track_caller]
    pub fn wait_for_voters(&self, count: usize) -> Vec<ListedVoter> {
        self.until("voters", || {
            let voter_lists: Vec<_> = self
                .agents()
                .iter()
                .filter_map(AgentApi::local_voters)
                .collect();
            let voters = voter_lists.first().cloned().unwrap_or_default();
            let all_agree =
                voter_lists.len() == count && voter_lists.iter().all(|list| *list == voters);
            (all_agree && voters.len() == count && self.voters_have_current_addresses(&voters))
                .then_some(voters)
        })
    }

    fn voters_have_current_addresses(&self, voters: &[ListedVoter]) -> bool {
        let objects = [self.pods(&self.selector), self.list::<Service>("")].concat();
        let has_ip = |object: &Value, ip: IpAddr| {
            let mut load_balancers = items(&object["status"]["loadBalancer"]["ingress"]);
            addresses(object).contains(&ip)
                || load_balancers.any(|ingress| ingress["ip"] == ip.to_string())
        };
        voters
            .iter()
            .all(|voter| objects.iter().any(|object| has_ip(object, voter.ip)))
    }

    /// Returns the leader's ordinal.
    #[track_caller]
    pub fn leader(&self) -> usize {
        let configuration = self.request_any(Method::GET, "/v1/operator/raft/configuration", "");
        let leader = items(&configuration["Servers"]).find(|server| server["Leader"] == true);
        let name = leader.unwrap()["Node"].as_str().unwrap();
        name.rsplit('-').next().unwrap().parse().unwrap()
    }

    /// Makes the server with this ordinal the leader.
    #[track_caller]
    pub fn make_leader(&self, ordinal: usize) {
        self.wait_for("the leadership transfer", || {
            if self.leader() == ordinal {
                return true;
            }
            let agent = self.agents().swap_remove(ordinal);
            if let Some(voters) = agent.voters() {
                let id = &voters[ordinal].id;
                let path = format!("/v1/operator/raft/transfer-leader?id={id}");
                agent.request_json(Method::POST, &path, "");
            }
            // A new leader needs a moment until it serves requests.
            sleep(REQUEST_TIMEOUT);
            false
        });
    }

    /// Stores one object of each kind; see [`WholeState`].
    #[track_caller]
    pub fn store_whole_state(&self, acls: Acls) -> WholeState {
        self.until("the test data to be stored", || {
            WholeState::store(acls, self.agents().first()?)
        })
    }

    /// Stores `count` KV entries under `many/`. Their values are random, so that a snapshot of them
    /// stays large when it is compressed.
    #[track_caller]
    pub fn store_many_keys(&self, count: usize) {
        let mut random = fastrand::Rng::with_seed(0);
        let mut set = |number: usize| {
            let value: String = repeat_with(|| random.alphanumeric()).take(200).collect();
            json!({"KV": {"Verb": "set", "Key": format!("many/{number}"), "Value": value}})
        };
        for first in (0..count).step_by(MAX_TRANSACTION_OPS) {
            let operations: Value = (first..count.min(first + MAX_TRANSACTION_OPS))
                .map(&mut set)
                .collect();
            self.request_any(Method::PUT, "/v1/txn", &operations.to_string());
        }
    }

    /// Asserts that every server's local state contains all of `state`.
    #[track_caller]
    pub fn assert_whole_state(&self, state: &WholeState) {
        state.assert_on(&self.agents());
    }

    /// Makes every server take a snapshot, as `limits.md` recommends before starting agents without
    /// `convene run`. Otherwise Consul can drop entries while it replays the log.
    #[track_caller]
    pub fn take_raft_snapshots(&self) {
        for agent in self.agents() {
            self.wait_for("a snapshot", || {
                agent.catch_up();
                agent.status("/v1/snapshot?stale") == Some(200)
            });
        }
    }

    /// Runs `disturb` under write load, then checks every server for the acknowledged writes.
    #[track_caller]
    pub fn under_write_load(&self, disturb: impl FnOnce()) -> Writes {
        // List the Pods on another thread, so that a slow API server does not look like a slow
        // Consul.
        let agents = Mutex::new(self.agents());
        let refresh_agents = || {
            let current_agents = self.agents();
            *agents.lock().unwrap() = current_agents;
        };
        let writer = Writer::new(self.write_interval);
        repeat_during(self.poll_interval, refresh_agents, || {
            writer.during(|| agents.lock().unwrap().clone(), disturb);
        });
        let mut writes = writer.writes().clone();
        writes.record_lost_keys(&self.agents());
        writes
    }

    /// Like [`Self::under_write_load`], but keeps writing until `count` servers have formed a
    /// cluster again. Returns the writes, and the voters of that cluster.
    #[track_caller]
    pub fn disturb(&self, count: usize, disturb: impl FnOnce()) -> (Writes, Vec<ListedVoter>) {
        let mut voters = Vec::new();
        let writes = self.under_write_load(|| {
            disturb();
            voters = self.wait_for_cluster(count);
        });
        (writes, voters)
    }
}
