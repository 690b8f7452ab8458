//! Tests `convene secrets` against a mock API server.

mod authorities;
pub mod takeover;
