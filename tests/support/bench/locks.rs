//! Simulates applications that hold locks. A lock lasts as long as its session, so this tracks only
//! sessions.

use crate::namespace::{TestNamespace, items};
use crate::wait::repeat_during;
use reqwest::Method;
use serde_json::{Value, json};
use std::fmt;
use std::time::Duration;

/// A session expires unless it is renewed within this time. This is the default for locks in
/// Consul's Go client.
const TTL: &str = "15s";
const RENEW_EVERY: Duration = Duration::from_secs(5);

/// How many sessions were invalidated, out of how many.
#[derive(Clone, Copy, Default)]
pub struct LostSessions {
    pub lost: usize,
    pub total: usize,
}

/// Creates sessions through every server and renews them until `disturb` returns. Returns the
/// result of `disturb` and two counts of lost sessions. The first is for default sessions, which
/// Consul invalidates when the server that created them is marked as failed. The second is for
/// sessions without a node check.
pub fn hold_during<T>(
    servers: &TestNamespace,
    disturb: impl FnOnce() -> T,
) -> (T, [LostSessions; 2]) {
    let session_bodies = [json!({"TTL": TTL}), json!({"TTL": TTL, "NodeChecks": []})];
    let session_ids = session_bodies.map(|body| create_on_each_server(servers, &body));
    let result = repeat_during(
        RENEW_EVERY,
        || renew(servers, &session_ids.concat()),
        disturb,
    );
    let live_sessions = servers.request_any(Method::GET, "/v1/session/list?consistent", "");
    let is_lost = |id: &&String| items(&live_sessions).all(|session| session["ID"] != **id);
    let lost = session_ids.map(|ids| LostSessions {
        lost: ids.iter().filter(is_lost).count(),
        total: ids.len(),
    });
    (result, lost)
}

/// Creates one session through each server, and returns the session IDs.
pub fn create_on_each_server(servers: &TestNamespace, session: &Value) -> Vec<String> {
    let mut ids = Vec::new();
    for agent in servers.agents() {
        let response = servers.until("a session", || {
            agent.request_json(Method::PUT, "/v1/session/create", &session.to_string())
        });
        ids.push(response["ID"].as_str().unwrap().to_owned());
    }
    ids
}

/// Renews each session through the first server that responds, like an application behind a
/// Service.
fn renew(servers: &TestNamespace, ids: &[String]) {
    for id in ids {
        let path = format!("/v1/session/renew/{id}");
        for agent in servers.agents() {
            if agent.request_json(Method::PUT, &path, "").is_some() {
                break;
            }
        }
    }
}

impl std::iter::Sum for LostSessions {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, run| Self {
            lost: sum.lost + run.lost,
            total: sum.total + run.total,
        })
    }
}

impl fmt::Display for LostSessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.total {
            0 => write!(f, "–"),
            total => write!(f, "{} of {total}", self.lost),
        }
    }
}
