//! Tests that run real Consul agents on loopback addresses. All of them are `#[ignore]`d, so run
//! them with `make test` or `cargo test consul:: -- --ignored`.

mod backup;
mod check;
mod committed;
mod contract;
mod damaged_volumes;
mod doctor;
mod init;
mod join;
mod leave;
mod leave_without_token;
mod probes;
mod recover;
mod rescue;
mod run;
mod secrets;
mod settings;
mod snapshot;
mod sync;
