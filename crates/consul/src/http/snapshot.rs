//! The snapshot endpoint. A snapshot may not fit in memory, so both directions are streamed.

use super::AgentClient;
use crate::Error;
use futures_util::stream;
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame};
use reqwest::{Body, Method, Response};
use std::fs::File;
use std::io::Read;
use std::iter;
use std::time::Duration;

/// How many bytes of a snapshot are read and sent at a time.
const CHUNK_SIZE: u64 = 256 << 10;
const PATH: &str = "/v1/snapshot";

/// Whose state a snapshot has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// The leader's, with every acknowledged write.
    Leader,
    /// That of the server that receives the request. This needs no leader.
    Stale,
}

impl Consistency {
    /// The path and query of the request for such a snapshot.
    pub const fn path(self) -> &'static str {
        match self {
            Self::Leader => PATH,
            Self::Stale => "/v1/snapshot?stale",
        }
    }
}

impl AgentClient {
    /// Requests a snapshot, and leaves the body unread. Requires `acl:write`.
    pub async fn snapshot(
        &self,
        consistency: Consistency,
        timeout: Duration,
    ) -> Result<Response, Error> {
        self.open(Method::GET, consistency.path(), Body::default(), timeout)
            .await
    }

    /// Replaces the cluster's state with the snapshot in `file`. Requires `acl:write`.
    pub async fn restore_snapshot(&self, file: File, timeout: Duration) -> Result<(), Error> {
        let chunks = iter::from_fn(move || {
            let mut chunk = Vec::with_capacity(CHUNK_SIZE as usize);
            match (&file).take(CHUNK_SIZE).read_to_end(&mut chunk) {
                Ok(0) => None,
                result => Some(result.map(|_| Frame::data(Bytes::from(chunk)))),
            }
        });
        let body = Body::wrap(StreamBody::new(stream::iter(chunks)));
        self.open(Method::PUT, PATH, body, timeout).await.map(drop)
    }
}
