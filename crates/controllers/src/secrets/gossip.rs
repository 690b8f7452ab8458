//! The gossip key. convene creates its Secret if that is missing, and reads somebody's own.

use super::Error;
use super::objects::{Entries, Store};
use convene_consul::agent_config::{AgentConfig, Format};
use k8s_openapi::ByteString;
use ring::rand::{SecureRandom, SystemRandom};
use serde_json::json;
use std::io;

const SECRET: &str = "consul-gossip";
/// The length of a new key, in bytes.
const KEY_LENGTH: usize = 32;

/// Creates the Secret if it is missing. Returns what is wrong with one that exists.
pub async fn ensure(objects: &Store) -> Result<Option<String>, Error> {
    let Some(secret) = objects.secret(SECRET).await? else {
        let data = Entries::from([("gossip.json".to_owned(), new_settings()?)]);
        objects.create_secret(SECRET, &data).await?;
        return Ok(None);
    };
    Ok((!has_key(&secret.data)).then(|| {
        format!(
            "Consul finds no key in the Secret {SECRET}, and would not encrypt its gossip. The \
             Secret needs the entry gossip.json, with the content {{\"encrypt\": \"KEY\"}}: \
             docs/security.md#your-own-secrets"
        )
    }))
}

/// Each entry becomes a file of the agent's configuration. Consul ignores files with other endings.
fn has_key(entries: &Entries) -> bool {
    let mut config = AgentConfig::default();
    for (name, text) in entries {
        let format = match name.rsplit_once('.') {
            Some((_, "json")) => Format::Json,
            Some((_, "hcl")) => Format::Hcl,
            _ => continue,
        };
        // Consul itself refuses to start with such a file.
        let _ = config.merge(text.as_bytes(), format);
    }
    config.text("encrypt").is_some()
}

/// The agent's settings with a new gossip key.
fn new_settings() -> io::Result<String> {
    let mut key = vec![0; KEY_LENGTH];
    let filled = SystemRandom::new().fill(&mut key);
    filled.map_err(|_| io::Error::other("no random numbers"))?;
    // In JSON, these bytes become base64, as Consul expects it.
    Ok(json!({"encrypt": ByteString(key)}).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_counts_only_where_consul_reads_it() {
        for (name, text, expected) in [
            ("gossip.json", r#"{"encrypt": "a2V5"}"#, true),
            ("own.hcl", r#"encrypt = "a2V5""#, true),
            ("key", "a2V5", false),
            ("gossip", r#"{"encrypt": "a2V5"}"#, false),
            ("gossip.json", "a2V5", false),
            ("gossip.json", r#"{"encrypt": ""}"#, false),
            ("gossip.json", r#"{"key": "a2V5"}"#, false),
        ] {
            let entries = Entries::from([(name.to_owned(), text.to_owned())]);
            assert_eq!(has_key(&entries), expected, "{name}: {text}");
        }
    }
}
