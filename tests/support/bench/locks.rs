//! Applications that hold locks. A lock belongs to a session, so the sessions are what counts.

use crate::namespace::{Servers, items};
use crate::wait::repeat_during;
use reqwest::Method;
use serde_json::{Value, json};
use std::fmt;
use std::time::Duration;

/// Consul ends a session that is not renewed for this time. Consul's Go client uses the same time.
const TTL: &str = "15s";
const RENEW_EVERY: Duration = Duration::from_secs(5);

/// How many sessions existed, and how many of them ended.
#[derive(Clone, Copy, Default)]
pub struct Lost {
    pub lost: usize,
    pub of: usize,
}

/// Creates sessions through each server, and renews them until `disturb` ends. Returns the lost
/// sessions of two kinds: with Consul's defaults, which end when their server counts as failed, and
/// without a node check.
pub fn hold_during<T>(servers: &Servers, disturb: impl FnOnce() -> T) -> (T, [Lost; 2]) {
    let kinds = [json!({"TTL": TTL}), json!({"TTL": TTL, "NodeChecks": []})];
    let sessions = kinds.map(|kind| create(servers, &kind));
    let result = repeat_during(RENEW_EVERY, || renew(servers, &sessions.concat()), disturb);
    let kept = servers.ask_any(Method::GET, "/v1/session/list?consistent", "");
    let is_lost = |id: &&String| items(&kept).all(|session| session["ID"] != **id);
    let lost = sessions.map(|ids| Lost {
        lost: ids.iter().filter(is_lost).count(),
        of: ids.len(),
    });
    (result, lost)
}

fn create(servers: &Servers, session: &Value) -> Vec<String> {
    let mut ids = Vec::new();
    for agent in servers.agents() {
        let created = servers.until("a session", || {
            agent.ask(Method::PUT, "/v1/session/create", &session.to_string())
        });
        ids.push(created["ID"].as_str().unwrap().to_owned());
    }
    ids
}

/// Renews each session through the first server that answers, as an application does that uses a
/// Service.
fn renew(servers: &Servers, ids: &[String]) {
    for id in ids {
        let path = format!("/v1/session/renew/{id}");
        for agent in servers.agents() {
            if agent.ask(Method::PUT, &path, "").is_some() {
                break;
            }
        }
    }
}

impl std::iter::Sum for Lost {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self {
            lost: sum.lost + one.lost,
            of: sum.of + one.of,
        })
    }
}

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.of {
            0 => write!(f, "–"),
            of => write!(f, "{} of {of}", self.lost),
        }
    }
}
