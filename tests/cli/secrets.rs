//! Tests `convene secrets` against a mock API server.

mod ca;
mod certificates;
mod dns_token;
pub mod takeover;
