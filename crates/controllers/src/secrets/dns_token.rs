//! Detects whether the agents accept the setting `acl.tokens.dns`.

use convene_consul::Version;
use convene_report::Reason;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::timeout;
use tracing::{info, warn};

/// Generous, because a wrong guess ends up in Secrets that only a rotation updates.
const VERSION_TIMEOUT: Duration = Duration::from_secs(60);

/// Whether new token Secrets set `acl.tokens.dns`.
#[derive(Debug, Clone, Copy)]
pub enum DnsToken {
    Set,
    Omit,
}

impl DnsToken {
    /// Only a version that is known to be too old omits the token.
    pub fn of(version: Option<Version>) -> Self {
        match version {
            Some(version) if !version.has_dns_token() => Self::Omit,
            _ => Self::Set,
        }
    }

    /// Decides by the Consul in this container, which runs the servers' image.
    pub(super) async fn detect() -> Self {
        let version = consul_version().await;
        match version {
            None => info!("`consul version` reported no version: assuming Consul 1.17 or later"),
            Some(version) if version.has_dns_token() => {}
            Some(version) => warn!(
                reason = %Reason::DnsTokenUnsupported, %version,
                "Consul before 1.17 has no DNS token, so DNS lookups return NXDOMAIN unless the \
                 anonymous token may read nodes and services: \
                 docs/applications.md#if-lookups-return-nxdomain-with-acls"
            ),
        }
        Self::of(version)
    }
}

async fn consul_version() -> Option<Version> {
    let mut command = Command::new("consul");
    let output = command
        .arg("version")
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let output = timeout(VERSION_TIMEOUT, output).await.ok()?.ok()?;
    Version::from_cli_output(&output.stdout)
}
