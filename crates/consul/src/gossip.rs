//! Exchanges member state with an agent over its gossip port, as agents do during a join.
//!
//! This implements memberlist's TCP push/pull protocol and one of its UDP messages (`net.go` in
//! memberlist 0.5.2). A message is a type byte followed by MessagePack values. It may be compressed
//! and then encrypted.

#[cfg(test)]
mod tests;

use crate::ip_from_octets;
use aws_lc_rs::aead::{
    AES_128_GCM, AES_192_GCM, AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey,
};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use weezl::{BitOrder, LzwStatus};

/// The file in which Consul keeps the gossip keys, relative to the data directory.
pub const KEYRING: &str = "serf/local.keyring";
/// memberlist's message types.
const DEAD: u8 = 5;
const PUSH_PULL: u8 = 6;
const COMPRESSED: u8 = 9;
const ENCRYPTED: u8 = 10;
const ERROR_RESPONSE: u8 = 13;
/// Serf's message type for the state that it appends to a push/pull message.
const SERF_PUSH_PULL: u8 = 2;
/// The encryption format: AES-GCM without padding.
const ENCRYPTION_VERSION: u8 = 1;
/// The length of an encrypted message's header (type and length), which precedes the version byte.
const ENCRYPTED_HEADER_LEN: usize = 5;
/// The magic byte that starts a member's encoded tags.
const TAGS_MAGIC: u8 = 255;
/// The maximum size of a response, both before and after decompression. Matches memberlist's limit.
const MAX_RESPONSE_SIZE: usize = 20 << 20;
/// The maximum nesting depth of a response. memberlist's messages need two levels, and Serf's
/// state needs five.
const MAX_DEPTH: usize = 8;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Connection(#[from] io::Error),
    #[error("a gossip key must have 16, 24 or 32 bytes")]
    UnusableKey,
    #[error("the agents have different gossip keys")]
    KeyMismatch,
    #[error("the agent rejected the gossip message")]
    Refused,
    #[error("the gossip response exceeds {MAX_RESPONSE_SIZE} bytes")]
    TooLarge,
    #[error("the gossip response is not a valid member list")]
    Malformed,
}

/// A member's state in memberlist's wire format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct GossipMember {
    pub name: String,
    pub addr: ByteBuf,
    pub port: u16,
    /// The member's tags: `TAGS_MAGIC` followed by a MessagePack map.
    pub meta: ByteBuf,
    /// The version of this state. Agents ignore updates with a lower incarnation, and a member
    /// increments it to refute a report that it has failed.
    pub incarnation: u32,
    pub state: MemberState,
    /// The protocol versions that the member supports.
    pub vsn: ByteBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum MemberState {
    Alive = 0,
    Suspect = 1,
    Dead = 2,
    Left = 3,
}

/// An agent's view of the pool, in both layers of gossip.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GossipState {
    /// The members in memberlist, the layer that detects failures.
    pub members: Vec<GossipMember>,
    /// The names of the members in Serf, the layer that Consul acts on, whatever their status.
    /// `None` if the response has no readable Serf state.
    pub serf_names: Option<BTreeSet<String>>,
}

/// An agent's gossip encryption config.
#[derive(Default)]
pub struct Encryption {
    /// The keyring, empty if encryption is disabled. The first key encrypts, and all keys decrypt.
    pub keys: Vec<Vec<u8>>,
    /// The opposite of `encrypt_verify_outgoing`.
    pub sends_plain: bool,
    /// The opposite of `encrypt_verify_incoming`.
    pub accepts_plain: bool,
}

/// The header of a push/pull message. It is followed by `nodes` encoded members, and then by
/// Serf's state.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Header {
    nodes: usize,
    user_state_len: usize,
    join: bool,
}

/// The part of Serf's state that has a key for each member (`messagePushPull` in Serf 0.10.2).
#[derive(Deserialize)]
struct SerfState {
    #[serde(rename = "StatusLTimes")]
    status_times: BTreeMap<String, IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Compressed {
    buf: ByteBuf,
}

/// Reports that `node` has failed, or that it has left if the report is `from` itself.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Dead<'a> {
    incarnation: u32,
    node: &'a str,
    from: &'a str,
}

/// The member tags that convene reads.
#[derive(Default, Deserialize)]
struct Tags {
    /// The node ID.
    id: Option<String>,
    /// `consul` for a server, and `node` for a client.
    role: Option<String>,
    /// A server's RPC port.
    port: Option<String>,
}

/// Pushes `updates` to an agent, which gossips them to the pool, and returns the agent's state from
/// before the updates. Reads until the agent closes the connection, which it does once it has
/// applied the updates. The caller must set a timeout.
pub async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    encryption: &Encryption,
    updates: &[GossipMember],
) -> Result<GossipState, Error> {
    let message = encryption.seal(encode_members(updates)?)?;
    stream.write_all(&message).await?;
    let mut response = Vec::new();
    stream
        .take(MAX_RESPONSE_SIZE as u64 + 1)
        .read_to_end(&mut response)
        .await?;
    if response.len() > MAX_RESPONSE_SIZE {
        return Err(Error::TooLarge);
    }
    decode_state(&decompress(encryption.open(response)?)?)
}

/// Returns the UDP packet that tells an agent that the member `name` has left.
pub fn left_packet(
    name: &str,
    incarnation: u32,
    encryption: &Encryption,
) -> Result<Vec<u8>, Error> {
    let dead = Dead {
        incarnation,
        node: name,
        from: name,
    };
    let mut message = vec![DEAD];
    rmp_serde::encode::write_named(&mut message, &dead).map_err(io::Error::other)?;
    match encryption.outgoing_key()? {
        Some(key) => encrypt(&key, &[], message),
        None => Ok(message),
    }
}

fn encode_members(members: &[GossipMember]) -> io::Result<Vec<u8>> {
    let header = Header {
        nodes: members.len(),
        user_state_len: 0,
        join: false,
    };
    let mut message = vec![PUSH_PULL];
    rmp_serde::encode::write_named(&mut message, &header).map_err(io::Error::other)?;
    for member in members {
        rmp_serde::encode::write_named(&mut message, member).map_err(io::Error::other)?;
    }
    Ok(message)
}

fn decode_state(message: &[u8]) -> Result<GossipState, Error> {
    let mut rest = match message {
        [PUSH_PULL, rest @ ..] => rest,
        [ERROR_RESPONSE, ..] => return Err(Error::Refused),
        _ => return Err(Error::Malformed),
    };
    let header: Header = decode(&mut rest)?;
    let members = (0..header.nodes)
        .map(|_| decode(&mut rest))
        .collect::<Result<_, _>>()?;
    let serf_names = rest
        .strip_prefix(&[SERF_PUSH_PULL])
        .and_then(|mut encoded| decode::<SerfState>(&mut encoded).ok())
        .map(|serf| serf.status_times.into_keys().collect());
    Ok(GossipState {
        members,
        serf_names,
    })
}

/// Decodes one MessagePack value and advances `bytes` past it.
fn decode<T: DeserializeOwned>(bytes: &mut &[u8]) -> Result<T, Error> {
    let mut reader = rmp_serde::Deserializer::new(bytes);
    reader.set_max_depth(MAX_DEPTH);
    T::deserialize(&mut reader).map_err(|_| Error::Malformed)
}

/// Decompresses a message. An uncompressed message is returned unchanged.
fn decompress(message: Vec<u8>) -> Result<Vec<u8>, Error> {
    let Some(mut rest) = message.strip_prefix(&[COMPRESSED]) else {
        return Ok(message);
    };
    let Compressed { buf } = decode(&mut rest)?;
    let mut decoder = weezl::decode::Decoder::new(BitOrder::Lsb, 8);
    let (mut input, mut output) = (buf.as_slice(), Vec::new());
    let mut chunk = vec![0; 1 << 16];
    while output.len() <= MAX_RESPONSE_SIZE {
        if decoder.has_ended() {
            return Ok(output);
        }
        let step = decoder.decode_bytes(input, &mut chunk);
        if !matches!(step.status, Ok(LzwStatus::Ok | LzwStatus::Done)) {
            return Err(Error::Malformed);
        }
        input = input.split_at(step.consumed_in).1;
        output.extend_from_slice(chunk.split_at(step.consumed_out).0);
    }
    Err(Error::TooLarge)
}

impl Encryption {
    /// The key that encrypts outgoing messages. `None` if this config sends plaintext.
    fn outgoing_key(&self) -> Result<Option<LessSafeKey>, Error> {
        let key = self.keys.first().filter(|_| !self.sends_plain);
        key.map(|key| cipher(key).ok_or(Error::UnusableKey))
            .transpose()
    }

    /// Encrypts an outgoing TCP message, unless this config sends plaintext.
    fn seal(&self, message: Vec<u8>) -> Result<Vec<u8>, Error> {
        let Some(key) = self.outgoing_key()? else {
            return Ok(message);
        };
        // The version byte, the nonce, the ciphertext and the authentication tag.
        let length = 1 + NONCE_LEN + message.len() + key.algorithm().tag_len();
        let length = u32::try_from(length).map_err(io::Error::other)?;
        let header = [&[ENCRYPTED][..], &length.to_be_bytes()].concat();
        encrypt(&key, &header, message)
    }

    /// Decrypts an incoming message. Plaintext is returned unchanged if this config accepts it.
    fn open(&self, message: Vec<u8>) -> Result<Vec<u8>, Error> {
        if message.first().ok_or(Error::Malformed)? != &ENCRYPTED {
            if self.keys.is_empty() || self.accepts_plain {
                return Ok(message);
            }
            return Err(Error::KeyMismatch);
        }
        let Some((header, [ENCRYPTION_VERSION, rest @ ..])) =
            message.split_at_checked(ENCRYPTED_HEADER_LEN)
        else {
            return Err(Error::Malformed);
        };
        let (nonce, sealed) = rest.split_first_chunk().ok_or(Error::Malformed)?;
        for key in self.keys.iter().filter_map(|key| cipher(key)) {
            let nonce = Nonce::assume_unique_for_key(*nonce);
            if let Ok(plain) = key.open_in_place(nonce, Aad::from(header), &mut sealed.to_vec()) {
                return Ok(plain.to_vec());
            }
        }
        Err(Error::KeyMismatch)
    }
}

/// Returns `header`, which is authenticated but not encrypted, followed by the encrypted `message`.
fn encrypt(key: &LessSafeKey, header: &[u8], mut message: Vec<u8>) -> Result<Vec<u8>, Error> {
    let mut nonce = [0; NONCE_LEN];
    aws_lc_rs::rand::fill(&mut nonce)
        .and_then(|()| {
            let nonce = Nonce::assume_unique_for_key(nonce);
            key.seal_in_place_append_tag(nonce, Aad::from(header), &mut message)
        })
        .map_err(|_| io::Error::other("could not encrypt the message"))?;
    Ok([header, &[ENCRYPTION_VERSION], &nonce, &message].concat())
}

/// Returns the cipher for a key of 16, 24 or 32 bytes.
fn cipher(key: &[u8]) -> Option<LessSafeKey> {
    [&AES_128_GCM, &AES_192_GCM, &AES_256_GCM]
        .into_iter()
        .find_map(|algorithm| UnboundKey::new(algorithm, key).ok())
        .map(LessSafeKey::new)
}

impl GossipMember {
    /// The member's gossip address. IPv4-mapped IPv6 addresses, which Go may send, become IPv4.
    pub fn address(&self) -> Option<SocketAddr> {
        Some(SocketAddr::new(ip_from_octets(&self.addr)?, self.port))
    }

    fn tags(&self) -> Tags {
        let encoded = self.meta.strip_prefix(&[TAGS_MAGIC]);
        let tags = encoded.and_then(|mut encoded| decode(&mut encoded).ok());
        tags.unwrap_or_default()
    }

    pub fn node_id(&self) -> Option<String> {
        self.tags().id
    }

    pub fn is_client(&self) -> bool {
        self.tags().role.is_some_and(|role| role == "node")
    }

    /// The address of a server's RPC port, which is also its address in Raft.
    pub fn rpc_address(&self) -> Option<SocketAddr> {
        let port = self.tags().port?.parse().ok()?;
        Some(SocketAddr::new(self.address()?.ip(), port))
    }

    /// Returns an update that gives this member another state and incarnation.
    pub fn update(&self, state: MemberState, incarnation: u32) -> Self {
        Self {
            state,
            incarnation,
            ..self.clone()
        }
    }

    /// Whether Consul considers the member alive, which includes suspected members.
    pub fn is_alive_or_suspect(&self) -> bool {
        matches!(self.state, MemberState::Alive | MemberState::Suspect)
    }

    /// Converts the member to its HTTP API representation, with the node ID as its only tag.
    pub fn to_api_member(&self) -> Option<crate::Member> {
        Some(crate::Member {
            name: self.name.clone(),
            addr: self.address()?.ip().to_string(),
            port: self.port,
            // Serf's status codes: see `Member::status`.
            status: match self.state {
                MemberState::Alive | MemberState::Suspect => 1,
                MemberState::Left => 3,
                MemberState::Dead => 4,
            },
            tags: self
                .node_id()
                .map(|id| ("id".to_owned(), id))
                .into_iter()
                .collect(),
        })
    }

    /// Returns the updates that mark this member as `left`.
    pub fn leave_updates(&self) -> Vec<Self> {
        match self.state {
            // Reuse the incarnation, so that agents ignore this update if the member has since
            // refuted its failure.
            MemberState::Alive | MemberState::Suspect => {
                vec![self.update(MemberState::Left, self.incarnation)]
            }
            // memberlist has no transition from dead to left, so mark the member as alive first.
            // Consul treats the alive update as a join from the member's address.
            MemberState::Dead => [MemberState::Alive, MemberState::Left]
                .map(|state| self.update(state, self.incarnation.saturating_add(1)))
                .into(),
            MemberState::Left => Vec::new(),
        }
    }
}

impl From<MemberState> for u8 {
    fn from(state: MemberState) -> Self {
        state as Self
    }
}

impl TryFrom<u8> for MemberState {
    type Error = Error;

    fn try_from(number: u8) -> Result<Self, Error> {
        [Self::Alive, Self::Suspect, Self::Dead, Self::Left]
            .into_iter()
            .find(|state| u8::from(*state) == number)
            .ok_or(Error::Malformed)
    }
}
