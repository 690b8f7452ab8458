//! The facts about Consul that the decisions of `run`, `init`, `leave`, `recover` and `rescue`
//! depend on.
//!
//! A model or a mock proves only what it is fed. So each fact has a test that observes both of its
//! outcomes with a real agent or, if that cannot be staged reliably in seconds, a citation of the
//! source of Consul 1.22.6 or hashicorp/raft 1.7.3. Add a row when a decision reads something new.
//!
//! | source | fact | test or citation |
//! |---|---|---|
//! | `status/leader`, `status/peers` and their RPCs | empty without a leader, or without a cluster | `raft::server_reports_its_raft_state` |
//! | `status/leader` on a client | 500 without a server | `gossip::members_report_joins_failures_and_leaves` |
//! | | ends in `EOF` if the servers reject its certificate | `gossip::rejected_agents_report_the_cause` |
//! | | 429 beyond `rpc_rate` | `rate_limited_client_stays_joined` |
//! | any endpoint | 429 or a closed connection at the connection limit | `leader_at_its_connection_limit_still_transfers_leadership_and_leaves` |
//! | | a timeout if the agent hangs | `frozen_agent_is_removed_from_the_service_in_under_30_s` |
//! | | 403, with `ACL not found` for an unknown token | `acls::acls_deny_some_requests_and_filter_others` |
//! | | 401 from `agent/leave` and 503 from `status/leader` come only from a proxy | `wrap` in `agent/http.go`, `rate_limit_mappings.go` |
//! | `agent/self`, Raft stats | `state`, `term`, `latest_configuration`, `last_log_term`, `last_log_index`, `commit_index`, `applied_index` | `raft::server_reports_its_raft_state` |
//! | | `commit_index` stays behind an uncommitted configuration | `removal_is_committed_only_once_a_majority_has_it` |
//! | | `fsm_pending` counts queued batches of up to 64 entries | `Stats` in raft's `api.go`, `processLogs` in `raft.go` |
//! | | a candidate can report a leader after a transfer | `appendEntries` in `raft.go` |
//! | `agent/self`, other fields | `NodeName`, `NodeID`, `Server`, `LeaveOnTerm`, `SkipLeaveOnInt`, `RPCBindAddr`, `Member` | `gossip::members_report_joins_failures_and_leaves` |
//! | | the stat `agent.services` | `server_fails_as_without_convene_if_it_has_a_service_or_the_flag_is_unset` |
//! | | `GossipLANSuspicionMult` | `server_fails_as_without_convene_if_its_suspicion_would_be_too_long` |
//! | | `ACLsEnabled` | `acls::acls_deny_some_requests_and_filter_others` |
//! | config files and flags | every spelling of a setting, and their precedence | `config::every_spelling_is_read_as_consul_reads_it` |
//! | | an empty list or `-config-format` has no effect, and paths are not trimmed | `config::empty_values_and_white_space_are_read_as_consul_reads_them` |
//! | `Status.RaftStats` | index 0 with an empty log, even with data; `LastContact` is `never` | `raft::server_reports_its_raft_state` |
//! | | `LastContact` is under a second on a follower | `leaderless_server_serves_until_a_peer_reports_leader_contact` |
//! | Raft configuration | `Leader`, `Voter`, the name `(unknown)`; removal by ID | `raft::server_reports_its_raft_state` |
//! | `KVS.List`, `Health.NodeChecks` | the index of a missing name follows all writes | `raft::server_reports_its_raft_state` |
//! | | a consistent read times out on a blocked leader | `follower_delays_its_restart_while_the_leaders_disk_hangs` |
//! | `ConnectCA.Roots`, `Catalog.ServiceNodes`, `Catalog.ListDatacenters` | the cluster ID, server names, the datacenter | `raft::server_reports_its_raft_state` |
//! | `limits.request_limits` | a read rate of 0 refuses reads and closes the connection, until a reload | `raft::read_rate_of_zero_refuses_only_reads_until_a_reload` |
//! | | a client retries a refused read on another server | `RPC` in `agent/consul/client.go` |
//! | forwarded requests | 500 without a leader | `raft::server_reports_its_raft_state` |
//! | | `No cluster leader` although a leader is reported | `gossip::members_report_joins_failures_and_leaves` |
//! | | `Raft leader not found in server lookup mapping` | `server_that_lost_track_of_the_leader_restarts_in_place` |
//! | | `ACL support disabled` if the leader has no ACLs | `acls::acls_deny_some_requests_and_filter_others` |
//! | members, LAN and WAN | `Status`, the tags `role`, `id` and `build`; `serfHealth`; `force-leave` | `gossip::members_report_joins_failures_and_leaves` |
//! | | the tags `read_replica` and `nonvoter` (Enterprise) | `setupSerfConfig` in `server_serf.go` |
//! | gossip port | a member is alive, suspect, dead or left | the tests in `run/new_address.rs` |
//! | | older news is ignored, an unconfirmed suspicion lasts longest, an agent refutes both | `withdrawal::leader_keeps_a_suspect_that_the_others_list_as_left` |
//! | | a client drops a server that has left, but keeps its dead connection | `withdrawal::client_drops_a_server_that_has_left_but_keeps_its_connection` |
//! | | Serf's members; a pruned one returns only after "left"; the Raft name `(unknown)` | the tests in `run/withdrawal/pruned.rs` |
//! | `agent/join` | differing or missing gossip keys | `gossip::rejected_agents_report_the_cause` |
//! | | Serf has shut down | `gossip::members_report_joins_failures_and_leaves` |
//! | autopilot | `CleanupDeadServers` | `raft::server_reports_its_raft_state` |
//! | lists of data, `acl/token/self`, `acl/bootstrap` | whether a cluster is empty; the reset index | `acls::rescue_counts_data_and_resets_the_bootstrap` |
//! | | `ACL system must be bootstrapped`; `BootstrapSecret` | `acls::only_a_new_cluster_asks_for_a_bootstrap_and_accepts_the_callers_token` |
//! | files | Raft's log and snapshots, `$TMPDIR/snapshot*` | `raft::server_reports_its_raft_state`, `raft::snapshots_appear_in_the_expected_files` |
//! | | without its log, a server restarts at term 1, unless it gets a `raft.db` with a term | the tests in `run/missing_log.rs` |
//! | | a restore saves its snapshot beyond the log before it loads it, and only then empties a WAL | `raft::restore_saves_its_snapshot_before_it_empties_the_wal` |
//! | | a follower empties its WAL before it acknowledges a snapshot | `installSnapshot` in raft's `raft.go` |
//! | | a partial snapshot ends in `.tmp` | `Create` in raft's `file_snapshot.go` |
//! | | `serf/local.snapshot` | `gossip::members_report_joins_failures_and_leaves` |
//! | the agent's own API, `consul version` | 1.22 drops entries if its API is down | the tests in `recover/entries.rs` and `run/early_entries.rs`, if they run with 1.22 or later |
//! | log | `Started`, `Synced`, `InvalidConfig`, `BadNodeId`, `BadPeersJson`, `ChunkedEntry`, `ServerMetadataRejected` | `log::failed_starts_log_their_cause` |
//! | | `WrongDatacenter`, `GossipKeyMismatch`, `GossipKeyMissing` | `gossip::rejected_agents_report_the_cause` |
//! | | `WalSealed` | `server_accepts_writes_again_once_its_full_volume_has_space` |
//! | | `NoSpace`, `FileForbidden` | Go's `syscall.Errno` and `fs.PathError` |
//!
//! No cluster here has a second running server, so load cannot cause an election.

mod acls;
mod config;
mod gossip;
mod log;
mod raft;
mod withdrawal;

use convene_consul::credentials::Secret;
use convene_consul::gossip::{Encryption, GossipMember, exchange};
use convene_consul::rpc::Connection;
use convene_consul::{AgentClient, Error};
use serde_json::{Value, json};
use std::fs;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use support::command::consul_binary;
use support::server::LocalServer;
use support::wait::{runtime, until};

/// Makes requests fail promptly if there is no leader or no server.
const NO_RETRIES: &str = r#"-hcl=performance { rpc_hold_timeout = "100ms" }"#;

/// Starts an agent without convene, and returns once its HTTP API responds.
fn started(name: &str, flags: &[&str]) -> LocalServer {
    let mut agent = LocalServer::new(name);
    start(&mut agent, flags);
    agent
}

fn start(agent: &mut LocalServer, flags: &[&str]) {
    let node = format!("-node={}", agent.name);
    agent.run_plain(&consul_binary(), &[&[&node, NO_RETRIES], flags].concat());
    agent.until("the HTTP API", || agent.agent().status("/"));
}

/// Makes the next start of a stopped server recover with itself and `others` as its Raft peers.
pub fn write_peers_json(server: &LocalServer, others: &[Value]) {
    let own = json!({"id": node_id(server), "address": rpc_address(server)});
    let peers = json!([&[own], others].concat());
    fs::write(server.data.join("raft/peers.json"), peers.to_string()).unwrap();
}

/// Pushes `updates` to an agent's gossip port, and returns its members from before the updates.
fn push_pull(
    agent: &LocalServer,
    encryption: &Encryption,
    updates: &[GossipMember],
) -> Vec<GossipMember> {
    agent.until("the gossip port", || {
        runtime().block_on(async {
            let stream = tokio::net::TcpStream::connect((agent.ip, 8301))
                .await
                .ok()?;
            Some(exchange(stream, encryption, updates).await.ok()?.members)
        })
    })
}

/// Waits until an agent's gossip has an entry for the member `name`, and returns it.
pub fn gossip_entry(agent: &LocalServer, name: &str, encryption: &Encryption) -> GossipMember {
    agent.until(name, || {
        let mut members = push_pull(agent, encryption, &[]).into_iter();
        members.find(|member| member.name == name)
    })
}

fn node_id(agent: &LocalServer) -> String {
    fs::read_to_string(agent.data.join("node-id")).unwrap()
}

fn rpc_address(server: &LocalServer) -> SocketAddr {
    SocketAddr::new(server.ip, 8300)
}

/// Returns the client of `convene rescue`, which shares its requests with that of a server.
fn client(agent: &LocalServer, token: Option<&str>) -> AgentClient {
    let token = token.map(|token| Secret(token.to_owned()));
    let address = SocketAddr::new(agent.ip, 8500);
    AgentClient {
        rpc_server_name: "server.dc1.consul".to_owned(),
        ..AgentClient::through_tunnel(address, false, None, token.as_ref()).unwrap()
    }
}

async fn rpc(server: &LocalServer) -> Result<Connection, Error> {
    Connection::connect(&client(server, None), rpc_address(server)).await
}

/// Repeats a request until it succeeds.
#[track_caller]
fn ok<T>(request: impl AsyncFn() -> Result<T, Error>) -> T {
    until("a successful request", || {
        runtime().block_on(request()).ok()
    })
}

/// Repeats a request while it times out, and returns its error.
#[track_caller]
fn error<T>(request: impl AsyncFn() -> Result<T, Error>) -> Error {
    let response = until("a response", || {
        Some(runtime().block_on(request())).filter(|it| !matches!(it, Err(Error::Timeout { .. })))
    });
    response.map(drop).unwrap_err()
}

/// Waits until `condition` holds.
#[track_caller]
fn eventually(what: &str, condition: impl AsyncFn() -> Result<bool, Error>) {
    until(what, || runtime().block_on(condition()).ok()?.then_some(()));
}

/// Sends a PUT request without waiting for its response. The body has `length` bytes and starts
/// with `body`.
fn begin_put(agent: &LocalServer, path: &str, length: usize, body: &[u8]) -> TcpStream {
    let head = format!("PUT {path} HTTP/1.1\r\nHost: consul\r\nContent-Length: {length}\r\n\r\n");
    let mut stream = TcpStream::connect((agent.ip, 8500)).unwrap();
    stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
    stream
}
