//! What the agents in a namespace say and store.

use super::{Servers, TOKEN, addresses, items};
use crate::agent::{Agent, Token, Voter};
use crate::command::convene;
use crate::wait::repeat_during;
use crate::whole_state::{Acls, WholeState};
use crate::writer::{Writer, Writes};
use k8s_openapi::api::core::v1::Service;
use reqwest::Method;
use serde_json::Value;
use std::net::IpAddr;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::Duration;

/// How long a client waits for an answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// An examination by `doctor` needs seconds of CPU time, and a finding can last for a minute.
const EXAMINE_EVERY: Duration = Duration::from_secs(8);

impl Servers {
    /// Returns a client of the agent at an address, with the management token.
    pub fn agent(&self, ip: IpAddr) -> Agent {
        let has_tls = self.components.contains(&"secure") || self.components.contains(&"tls");
        Agent {
            has_tls,
            token: self.token(),
            ..Agent::new(ip, if has_tls { 8501 } else { 8500 }, ANSWER_TIMEOUT)
        }
    }

    /// Returns the agents of the servers' Pods, in the order of the Pods' names.
    pub fn agents(&self) -> Vec<Agent> {
        let ips = self.addresses().into_iter();
        ips.map(|ip| self.agent(ip)).collect()
    }

    /// Uses this management token from now on.
    pub fn use_token(&self, token: &str) {
        *self.token.lock().unwrap() = Token::new(token);
    }

    /// Returns the management token. Reads its Secret only after a server has refused the token.
    fn token(&self) -> Arc<Token> {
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

    /// Returns the status code with which an agent answers a GET request with this token.
    #[track_caller]
    pub fn status(&self, ip: IpAddr, path: &str, token: &str) -> u16 {
        let agent = Agent {
            token: Token::new(token),
            ..self.agent(ip)
        };
        // While the servers elect a leader, they answer with 500 or not at all.
        self.until(path, || agent.status(path).filter(|code| *code < 500))
    }

    /// Whether an agent answers without TLS.
    pub fn has_plain_http(&self, ip: IpAddr) -> bool {
        let agent = Agent::new(ip, 8500, ANSWER_TIMEOUT);
        agent.status("/v1/status/leader").is_some()
    }

    /// Sends a request to each server in turn until one answers with success.
    #[track_caller]
    pub fn ask_any(&self, method: Method, path: &str, body: &str) -> Value {
        self.until(path, || {
            let mut agents = self.agents().into_iter();
            agents.find_map(|agent| agent.ask(method.clone(), path, body))
        })
    }

    /// Returns something that each server's agent says about itself.
    #[track_caller]
    pub fn of_each_agent(&self, pointer: &str) -> Vec<Value> {
        let about = |ip| self.until(pointer, || self.agent(ip).get("/v1/agent/self"));
        let agents = self.addresses().into_iter().map(about);
        agents
            .map(|agent| agent.pointer(pointer).expect(pointer).clone())
            .collect()
    }

    /// Waits until all `count` servers list the same voters: these servers, at the addresses of
    /// their Pods or Services. Returns the voters, sorted by name.
    #[track_caller]
    pub fn all_vote(&self, count: usize) -> Vec<Voter> {
        self.until("voters", || {
            let views: Vec<_> = self.agents().iter().filter_map(Agent::own_voters).collect();
            let voters = views.first().cloned().unwrap_or_default();
            let agree = views.len() == count && views.iter().all(|view| *view == voters);
            (agree && voters.len() == count && self.have_addresses(&voters)).then_some(voters)
        })
    }

    fn have_addresses(&self, voters: &[Voter]) -> bool {
        let objects = [self.pods(&self.selector), self.list::<Service>("")].concat();
        let has = |object: &Value, ip: IpAddr| {
            let mut load_balancers = items(&object["status"]["loadBalancer"]["ingress"]);
            addresses(object).contains(&ip) || load_balancers.any(|it| it["ip"] == ip.to_string())
        };
        voters
            .iter()
            .all(|voter| objects.iter().any(|object| has(object, voter.ip)))
    }

    /// Returns the ordinal of the server that leads.
    #[track_caller]
    pub fn leader(&self) -> usize {
        let configuration = self.ask_any(Method::GET, "/v1/operator/raft/configuration", "");
        let leader = items(&configuration["Servers"]).find(|server| server["Leader"] == true);
        let name = leader.unwrap()["Node"].as_str().unwrap();
        name.rsplit('-').next().unwrap().parse().unwrap()
    }

    /// Makes the server with this ordinal the leader.
    #[track_caller]
    pub fn make_leader(&self, ordinal: usize) {
        self.wait_for("another leader", || {
            if self.leader() == ordinal {
                return true;
            }
            let agent = self.agents().swap_remove(ordinal);
            if let Some(voters) = agent.voters() {
                let id = &voters[ordinal].id;
                let path = format!("/v1/operator/raft/transfer-leader?id={id}");
                agent.ask(Method::POST, &path, "");
            }
            // A new leader needs a moment until it serves requests.
            sleep(ANSWER_TIMEOUT);
            false
        });
    }

    /// Stores one object of each kind.
    #[track_caller]
    pub fn store_whole_state(&self, acls: Acls) -> WholeState {
        self.until("the whole state", || {
            WholeState::store(acls, self.agents().first()?)
        })
    }

    /// Asserts that each server's own data has the whole state.
    #[track_caller]
    pub fn assert_whole(&self, state: &WholeState) {
        state.assert_on(&self.agents());
    }

    /// Lets each server put its log into a snapshot, as `limits.md` advises before agents start
    /// without `convene run`. Consul itself could drop entries of the log then.
    #[track_caller]
    pub fn snapshot_logs(&self) {
        for agent in self.agents() {
            self.wait_for("a snapshot", || {
                agent.catch_up();
                agent.status("/v1/snapshot?stale") == Some(200)
            });
        }
    }

    /// Runs `disturb` while a client writes to all servers. Then compares the acknowledged writes
    /// with the data of each server.
    #[track_caller]
    pub fn under_writes(&self, disturb: impl FnOnce()) -> Writes {
        // Another thread lists the Pods, since a slow Kubernetes API would look like a slow Consul.
        let agents = Mutex::new(self.agents());
        let list = || {
            let listed = self.agents();
            *agents.lock().unwrap() = listed;
        };
        let writer = Writer::new(self.write_every);
        repeat_during(self.poll, list, || {
            writer.during(|| agents.lock().unwrap().clone(), disturb);
        });
        let mut writes = writer.writes().clone();
        writes.compare_with(&self.agents());
        writes
    }

    /// Runs `disturb` under writes, until `count` servers have formed a cluster again. Returns
    /// their voters too.
    #[track_caller]
    pub fn disturb(&self, count: usize, disturb: impl FnOnce()) -> (Writes, Vec<Voter>) {
        let mut voters = Vec::new();
        let writes = self.under_writes(|| {
            disturb();
            voters = self.formed(count);
        });
        (writes, voters)
    }

    /// Waits until `convene doctor` has no finding. It also names what lasts only for a moment, such
    /// as an election. `WritesFail` does not count: it is a fault of some versions of Consul.
    #[track_caller]
    pub fn assert_no_findings(&self, token: &str) {
        self.until("an examination without findings", || {
            let output = Command::new(convene())
                .args(["doctor", "--output=json", "--namespace", &self.namespace])
                .env("CONSUL_HTTP_TOKEN", token)
                .output()
                .unwrap();
            let report: Value = serde_json::from_slice(&output.stdout).ok()?;
            eprintln!("{:#}", report["findings"]);
            let findings = report["findings"].as_array()?;
            assert_eq!(output.status.success(), findings.is_empty());
            let mut reasons = findings.iter().map(|finding| &finding["reason"]);
            let is_well = reasons.all(|reason| reason == "WritesFail");
            if !is_well {
                sleep(EXAMINE_EVERY);
            }
            is_well.then_some(())
        });
    }
}
