//! Tests `convene secrets` against a mock API server.

mod ca;
pub mod takeover;
