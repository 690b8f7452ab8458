//! Reads a gossip key or a token from its Secret, and replaces one that convene has generated.

use super::dns_token::DnsToken;
use super::objects::{ObjectData, ObjectStore, StoredObject};
use super::{Error, gossip, tokens};
use convene_consul::credentials::Secret;
use uuid::Uuid;

/// A credential that has a Secret of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Credential<'a> {
    GossipKey,
    ManagementToken,
    /// The token for the policy file of this name.
    AgentToken(&'a str),
}

impl Credential<'_> {
    pub fn secret_name(self) -> String {
        match self {
            Self::GossipKey => gossip::SECRET.to_owned(),
            Self::ManagementToken => tokens::MANAGEMENT_ACL_SECRET.to_owned(),
            Self::AgentToken(policy) => tokens::secret_name(policy),
        }
    }

    /// Returns the credential's value. `None` if a user-provided Secret has none.
    pub fn value(self, secret: &StoredObject) -> Result<Option<Secret>, Error> {
        let value = match self {
            Self::GossipKey => gossip::key(&secret.data),
            Self::ManagementToken => secret.text(tokens::TOKEN_KEY).map(str::to_owned),
            Self::AgentToken(_) => tokens::agent_token(secret)?,
        };
        Ok(value.map(Secret))
    }

    /// Whether convene created the Secret, and no entry or setting has been added since.
    pub fn is_generated(self, secret: &StoredObject) -> bool {
        let Ok(Some(Secret(value))) = self.value(secret) else {
            return false;
        };
        secret.is_managed
            && [DnsToken::Set, DnsToken::Omit]
                .into_iter()
                .any(|dns_token| {
                    words(&self.data(&value, secret, dns_token)) == words(&secret.data)
                })
    }

    /// Writes a new value into a Secret that [is generated](Self::is_generated). The Secret is
    /// updated in place, so that no Pod finds it missing, and its annotations stay.
    pub async fn regenerate(
        self,
        objects: &ObjectStore,
        secret: &StoredObject,
        dns_token: DnsToken,
    ) -> Result<(), Error> {
        let data = match self {
            Self::GossipKey => gossip::generate()?,
            _ => self.data(&Uuid::new_v4().to_string(), secret, dns_token),
        };
        Ok(objects
            .update_secret(&self.secret_name(), secret, &data)
            .await?)
    }

    /// Returns the data that convene would generate for `value`, with the initial management token
    /// of `secret`.
    fn data(self, value: &str, secret: &StoredObject, dns_token: DnsToken) -> ObjectData {
        match self {
            Self::GossipKey => gossip::secret_data(value),
            Self::ManagementToken => tokens::management_token_data(value),
            Self::AgentToken(_) => {
                let management = tokens::initial_management(secret).ok().flatten();
                tokens::agent_token_data(value, management.as_deref(), dns_token)
            }
        }
    }
}

/// Returns the entries without white space, in which the Secrets of earlier versions differ.
fn words(data: &ObjectData) -> Vec<(&String, String)> {
    let entries = data.iter();
    entries
        .map(|(name, text)| (name, text.split_whitespace().collect()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVER: Credential = Credential::AgentToken("server");

    #[test]
    fn only_an_unchanged_secret_of_convene_is_generated() {
        for (credential, data) in [
            (Credential::GossipKey, gossip::generate().unwrap()),
            (
                Credential::GossipKey,
                [("gossip.json".into(), "{\"encrypt\": \"a2V5\"}\n".into())].into(),
            ),
            (
                Credential::ManagementToken,
                tokens::management_token_data("a"),
            ),
            (
                SERVER,
                tokens::agent_token_data("a", Some("b"), DnsToken::Set),
            ),
            (SERVER, tokens::agent_token_data("a", None, DnsToken::Omit)),
        ] {
            let mut secret = StoredObject {
                data,
                ..StoredObject::default()
            };
            assert!(!credential.is_generated(&secret), "{credential:?}");
            secret.is_managed = true;
            assert!(credential.is_generated(&secret), "{credential:?}");
            secret.data.insert("own.hcl".to_owned(), String::new());
            assert!(!credential.is_generated(&secret), "{credential:?}");
        }
    }

    #[test]
    fn a_replication_token_extends_the_secret() {
        let mut data = tokens::agent_token_data("a", Some("b"), DnsToken::Omit);
        *data.get_mut("token.hcl").unwrap() += r#"acl { tokens { replication = "c" } }"#;
        let secret = StoredObject {
            data,
            is_managed: true,
            resource_version: None,
        };
        assert!(!SERVER.is_generated(&secret));
    }
}
