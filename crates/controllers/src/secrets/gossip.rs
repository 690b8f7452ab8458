//! Reconciles the gossip key's Secret: creates it if it is missing, and validates it otherwise.

use super::Error;
use super::objects::{ObjectData, ObjectStore};
use convene_consul::config::{AgentConfig, Format};
use data_encoding::BASE64;
use serde_json::json;
use std::io;

pub const SECRET: &str = "consul-gossip";
/// The length of a generated key, in bytes.
const KEY_LENGTH: usize = 32;

/// Creates the Secret if it is missing. Returns a description of the problem if an existing Secret
/// has no key.
pub async fn ensure(objects: &ObjectStore) -> Result<Option<String>, Error> {
    let Some(secret) = objects.secret(SECRET).await? else {
        objects.create_secret(SECRET, &generate()?).await?;
        return Ok(None);
    };
    Ok(key(&secret.data).is_none().then(|| {
        format!(
            "the Secret {SECRET} has no gossip key, so gossip would be unencrypted. The \
             Secret needs the entry gossip.json, with the content {{\"encrypt\": \"KEY\"}}: \
             docs/security.md#your-own-secrets"
        )
    }))
}

/// Returns the gossip key that Consul would find in the Secret. Each entry is mounted as a config
/// file, and Consul only loads `.json` and `.hcl` files.
pub fn key(entries: &ObjectData) -> Option<String> {
    let mut config = AgentConfig::default();
    for (name, text) in entries {
        let format = match name.rsplit_once('.') {
            Some((_, "json")) => Format::Json,
            Some((_, "hcl")) => Format::Hcl,
            _ => continue,
        };
        // Ignore parse errors. Consul reports an invalid file itself, by refusing to start.
        let _ = config.merge(text.as_bytes(), format);
    }
    config.text("encrypt").map(str::to_owned)
}

/// Returns the Secret's data for a new gossip key.
pub fn generate() -> io::Result<ObjectData> {
    let mut key = vec![0; KEY_LENGTH];
    aws_lc_rs::rand::fill(&mut key)
        .map_err(|_| io::Error::other("could not generate a random gossip key"))?;
    Ok(secret_data(&BASE64.encode(&key)))
}

pub fn secret_data(key: &str) -> ObjectData {
    let config = json!({"encrypt": key}).to_string();
    ObjectData::from([("gossip.json".to_owned(), config)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_key_only_in_files_that_consul_loads() {
        for (name, text, expected) in [
            ("gossip.json", r#"{"encrypt": "a2V5"}"#, true),
            ("own.hcl", r#"encrypt = "a2V5""#, true),
            ("key", "a2V5", false),
            ("gossip", r#"{"encrypt": "a2V5"}"#, false),
            ("gossip.json", "a2V5", false),
            ("gossip.json", r#"{"encrypt": ""}"#, false),
            ("gossip.json", r#"{"key": "a2V5"}"#, false),
        ] {
            let entries = ObjectData::from([(name.to_owned(), text.to_owned())]);
            assert_eq!(key(&entries).is_some(), expected, "{name}: {text}");
        }
    }
}
