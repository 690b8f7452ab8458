//! Maps deprecated settings to their replacements, like Consul's `agent/config/deprecated.go`.
//!
//! Consul does this for each file before it merges them. So the current name takes precedence
//! within a file, but a deprecated name in a later file overrides it.

use super::AgentConfig;

/// The deprecated names of the settings that convene uses, and their current names. Of two
/// deprecated names for one setting, the first takes precedence.
const RENAMED: &[(&str, &str)] = &[
    ("acl.tokens.agent_master", "acl.tokens.agent_recovery"),
    ("acl.tokens.master", "acl.tokens.initial_management"),
    ("acl_agent_master_token", "acl.tokens.agent_recovery"),
    ("acl_agent_token", "acl.tokens.agent"),
    ("acl_default_policy", "acl.default_policy"),
    ("acl_master_token", "acl.tokens.initial_management"),
    ("acl_token", "acl.tokens.default"),
    ("ca_file", "tls.defaults.ca_file"),
    ("ca_path", "tls.defaults.ca_path"),
    ("cert_file", "tls.defaults.cert_file"),
    ("key_file", "tls.defaults.key_file"),
    ("start_join", "retry_join"),
    ("start_join_wan", "retry_join_wan"),
    ("verify_outgoing", "tls.defaults.verify_outgoing"),
    (
        "verify_server_hostname",
        "tls.internal_rpc.verify_server_hostname",
    ),
];

/// Sets the current name of each deprecated setting in one file or `-hcl` value.
pub(super) fn apply(source: &mut AgentConfig) {
    for (old, new) in RENAMED {
        // Lists are concatenated.
        if let Some(value) = source.get(old)
            && (value.is_array() || source.get(new).is_none())
        {
            source.put(new, value.clone());
        }
    }
    // This overrides even `acl.enabled = false` in the same source.
    if source.get("acl_datacenter").is_some() {
        source.put("acl.enabled", true.into());
    }
}
