//! The choices that `convene inject` offers.

use std::str::FromStr;

/// How to add convene. By default, the choices of an earlier run are kept.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// Whether to run `convene init` in an init container, instead of wrapping the agent.
    pub init_container: bool,
    /// The Secret with convene's ACL token.
    pub token_secret: Option<SecretKey>,
    /// Whether to add per-Pod Services.
    pub pod_services: Option<bool>,
    /// Whether to grant the permission that enables fast failover.
    pub fast_failover: Option<bool>,
    /// Whether the rollout may erase a single server that has no persistent volume.
    pub lose_data: bool,
}

/// A key of a Secret, written as `NAME[:KEY]`.
#[derive(Debug, Clone)]
pub struct SecretKey {
    pub name: String,
    pub key: String,
}

impl FromStr for SecretKey {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, key) = text.split_once(':').unwrap_or((text, "token"));
        if !name.split('.').all(is_dns_label) {
            return Err("NAME must be a Secret's name: lowercase letters, digits, `-` and `.`");
        }
        if key.is_empty()
            || !key
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it))
        {
            return Err("KEY must consist of letters, digits, `-`, `_` and `.`");
        }
        Ok(Self {
            name: name.to_owned(),
            key: key.to_owned(),
        })
    }
}

fn is_dns_label(text: &str) -> bool {
    !text.is_empty()
        && text.trim_matches('-') == text
        && text
            .chars()
            .all(|it| matches!(it, 'a'..='z' | '0'..='9' | '-'))
}
