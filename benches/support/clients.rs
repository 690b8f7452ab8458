//! Clients that write to all servers at the same time. So a pause means that the cluster accepted
//! no write, not that one connection failed.

use super::Result;
use super::servers::Servers;
use futures_util::future::join_all;
use reqwest::Method;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt;
use std::future::pending;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How many clients there are, and how often each one calls its server.
#[derive(Clone, Copy)]
pub struct Load {
    /// One client for each of this many servers, as far as they exist.
    pub clients: usize,
    pub write_every: Duration,
    /// How often a client asks for the voters.
    pub ask_every: Duration,
}

/// Three clients that together write 20 times a second.
const LOAD: Load = Load {
    clients: 3,
    write_every: Duration::from_millis(150),
    ask_every: Duration::from_millis(200),
};

/// The clients of one cluster.
pub struct Clients<'a> {
    servers: &'a Servers,
    load: Load,
    tried: Cell<usize>,
    acknowledged: RefCell<BTreeSet<String>>,
    begun: Cell<Instant>,
    /// The servers whose last write has failed.
    failing: RefCell<BTreeSet<usize>>,
    noticed: RefCell<Noticed>,
}

/// What the clients noticed during a disturbance. All times begin at the start of the disturbance.
#[derive(Debug, Clone, Default)]
pub struct Noticed {
    /// When each write was acknowledged.
    pub writes: Vec<Duration>,
    /// How many voters the leader's Raft configuration had, each time that a server reported it.
    pub voters: Vec<(Duration, usize)>,
    /// From when on each server accepted all writes. At the latest, this is `end`.
    pub all_accept: Duration,
    /// When all servers were Ready and voted again.
    pub end: Duration,
}

impl<'a> Clients<'a> {
    /// Creates the clients. They do not write yet.
    pub fn new(servers: &'a Servers) -> Self {
        Self::with(LOAD, servers)
    }

    /// Creates the clients of another load.
    pub fn with(load: Load, servers: &'a Servers) -> Self {
        Self {
            load,
            servers,
            tried: Cell::default(),
            acknowledged: RefCell::default(),
            begun: Cell::new(Instant::now()),
            failing: RefCell::default(),
            noticed: RefCell::default(),
        }
    }

    /// Writes until `disturbance` ends.
    pub async fn write_during<T>(
        &self,
        disturbance: impl Future<Output = Result<T>>,
    ) -> Result<(T, Noticed)> {
        self.begun.set(Instant::now());
        let Load {
            clients,
            write_every,
            ask_every,
        } = self.load;
        let writes =
            join_all((0..clients).map(|server| every(write_every, move || self.write(server))));
        let voters = join_all(
            (0..clients).map(|server| every(ask_every, move || self.count_voters(server))),
        );
        let result = tokio::select! {
            result = disturbance => result?,
            result = async { tokio::join!(writes, voters); pending().await } => result,
        };
        let mut noticed = self.noticed.take();
        noticed.end = self.begun.get().elapsed();
        if !self.failing.take().is_empty() {
            noticed.all_accept = noticed.end;
        }
        Ok((result, noticed))
    }

    fn next_key(&self) -> String {
        self.tried.replace(self.tried.get() + 1).to_string()
    }

    async fn write(&self, server: usize) {
        let key = self.next_key();
        if self
            .servers
            .ask(server, Method::PUT, &format!("/v1/kv/{key}"))
            .await
            .is_some_and(|stored| stored == true)
        {
            self.acknowledged.borrow_mut().insert(key);
            let (mut noticed, now) = (self.noticed.borrow_mut(), self.begun.get().elapsed());
            noticed.writes.push(now);
            if self.failing.borrow_mut().remove(&server) {
                noticed.all_accept = now;
            }
        } else {
            self.failing.borrow_mut().insert(server);
        }
    }

    async fn count_voters(&self, server: usize) {
        if let Some(voters) = self.servers.voters(server).await {
            self.noticed
                .borrow_mut()
                .voters
                .push((self.begun.get().elapsed(), voters.len()));
        }
    }

    /// How many writes were acknowledged.
    pub fn acknowledged(&self) -> usize {
        self.acknowledged.borrow().len()
    }

    /// Returns the acknowledged writes that one server's own data lacks. Fails unless that server
    /// accepts a write, and applies it: then it has applied all earlier ones too.
    pub async fn missing_on(&self, server: usize) -> Result<Vec<String>> {
        let (servers, key) = (self.servers, self.next_key());
        let path = format!("/v1/kv/{key}");
        servers.repeat(server, Method::PUT, &path).await?;
        servers.wait_for(server, &format!("{path}?stale")).await?;
        let kept = servers.wait_for(server, "/v1/kv/?keys&stale").await?;
        let kept: BTreeSet<String> = serde_json::from_value(kept)?;
        Ok(self
            .acknowledged
            .borrow()
            .difference(&kept)
            .cloned()
            .collect())
    }

    /// Returns the acknowledged writes that the cluster does not have any more. Each is returned
    /// only once.
    pub async fn lost(&self) -> Result<Vec<String>> {
        let kept = self.servers.keys().await?;
        let lost = self
            .acknowledged
            .borrow()
            .difference(&kept)
            .cloned()
            .collect();
        self.acknowledged
            .borrow_mut()
            .retain(|key| kept.contains(key));
        Ok(lost)
    }
}

impl Noticed {
    /// The longest time without an acknowledged write.
    pub fn pause(&self) -> Duration {
        let begins = [Duration::ZERO]
            .into_iter()
            .chain(self.writes.iter().copied());
        let ends = self.writes.iter().copied().chain([self.end]);
        begins
            .zip(ends)
            .map(|(begin, end)| end.saturating_sub(begin))
            .max()
            .unwrap_or(self.end)
    }

    /// The fewest voters in any answer, or 0 without an answer.
    pub fn fewest_voters(&self) -> usize {
        self.voters
            .iter()
            .map(|(_, voters)| *voters)
            .min()
            .unwrap_or_default()
    }
}

impl fmt::Display for Noticed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pause = self.pause().as_secs_f64();
        write!(
            f,
            "longest write pause {pause:.1} s, never fewer than {} voters",
            self.fewest_voters()
        )
    }
}

async fn every<F: Future<Output = ()>>(period: Duration, act: impl Fn() -> F) {
    loop {
        let begun = Instant::now();
        act().await;
        sleep(period.saturating_sub(begun.elapsed())).await;
    }
}
