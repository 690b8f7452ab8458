//! Exchanges members with another agent at its gossip port, as two agents do when one joins.
//!
//! The protocol is memberlist's "push/pull" by TCP (`net.go` in 0.5.2). A message is one byte for
//! its kind, and then MessagePack values. It may be compressed, and after that encrypted.

#[cfg(test)]
mod tests;

use ring::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::io;
use std::net::{IpAddr, SocketAddr};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use weezl::{BitOrder, LzwStatus};

/// The kinds of messages.
const PUSH_PULL: u8 = 6;
const COMPRESSED: u8 = 9;
const ENCRYPTED: u8 = 10;
const REFUSAL: u8 = 13;
/// The format of encrypted messages: AES-GCM without padding.
const ENCRYPTION_VERSION: u8 = 1;
/// The bytes before the version of an encrypted message: its kind and its length.
const HEAD_LEN: usize = 5;
/// The first byte of a member's tags.
const TAGS: u8 = 255;
/// The most bytes of an answer, before and after decompression. This is memberlist's own limit.
const MAX_ANSWER: usize = 20 << 20;
/// How deep the values of an answer may nest. Those of memberlist need two levels.
const MAX_DEPTH: usize = 8;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Connection(#[from] io::Error),
    #[error("convene can use only gossip keys of 16 or 32 bytes")]
    UnusableKey,
    #[error("the agents have different gossip keys")]
    KeyDiffers,
    #[error("the agent refused the message")]
    Refused,
    #[error("the answer has more than {MAX_ANSWER} bytes")]
    TooLarge,
    #[error("the answer is no list of members")]
    Malformed,
}

/// An agent as another agent's gossip lists it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Member {
    pub name: String,
    pub addr: ByteBuf,
    pub port: u16,
    pub meta: ByteBuf,
    /// News about a member count only if they have at least this number. A member raises it to
    /// deny that it has failed.
    pub incarnation: u32,
    pub state: State,
    pub vsn: ByteBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum State {
    Alive = 0,
    Suspect = 1,
    Dead = 2,
    Left = 3,
}

/// How an agent encrypts its gossip.
#[derive(Default)]
pub struct Encryption {
    /// The keyring. The agent sends with the first key, and accepts each. Empty without encryption.
    pub keys: Vec<Vec<u8>>,
    /// The opposite of `encrypt_verify_outgoing`.
    pub sends_plain: bool,
    /// The opposite of `encrypt_verify_incoming`.
    pub accepts_plain: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Header {
    nodes: usize,
    user_state_len: usize,
    join: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Compressed {
    buf: ByteBuf,
}

#[derive(Deserialize)]
struct Tags {
    id: String,
}

/// Sends `news` to an agent, which passes them on. Returns the members as the agent listed them
/// before. The agent closes the connection when it has applied the news. Has no deadline.
pub async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    encryption: &Encryption,
    news: &[Member],
) -> Result<Vec<Member>, Error> {
    let message = encryption.seal(write_members(news)?)?;
    stream.write_all(&message).await?;
    let mut answer = Vec::new();
    stream
        .take(MAX_ANSWER as u64 + 1)
        .read_to_end(&mut answer)
        .await?;
    if answer.len() > MAX_ANSWER {
        return Err(Error::TooLarge);
    }
    read_members(&decompress(encryption.open(answer)?)?)
}

fn write_members(members: &[Member]) -> io::Result<Vec<u8>> {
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

fn read_members(message: &[u8]) -> Result<Vec<Member>, Error> {
    let mut rest = match message {
        [PUSH_PULL, rest @ ..] => rest,
        [REFUSAL, ..] => return Err(Error::Refused),
        _ => return Err(Error::Malformed),
    };
    let header: Header = read(&mut rest)?;
    (0..header.nodes).map(|_| read(&mut rest)).collect()
}

/// Takes one MessagePack value from the beginning of `bytes`.
fn read<T: DeserializeOwned>(bytes: &mut &[u8]) -> Result<T, Error> {
    let mut reader = rmp_serde::Deserializer::new(bytes);
    reader.set_max_depth(MAX_DEPTH);
    T::deserialize(&mut reader).map_err(|_| Error::Malformed)
}

/// Returns a message that is not compressed as it is.
fn decompress(message: Vec<u8>) -> Result<Vec<u8>, Error> {
    let Some(mut rest) = message.strip_prefix(&[COMPRESSED]) else {
        return Ok(message);
    };
    let Compressed { buf } = read(&mut rest)?;
    let mut decoder = weezl::decode::Decoder::new(BitOrder::Lsb, 8);
    let (mut input, mut output) = (buf.as_slice(), Vec::new());
    let mut part = vec![0; 1 << 16];
    while output.len() <= MAX_ANSWER {
        if decoder.has_ended() {
            return Ok(output);
        }
        let step = decoder.decode_bytes(input, &mut part);
        if !matches!(step.status, Ok(LzwStatus::Ok | LzwStatus::Done)) {
            return Err(Error::Malformed);
        }
        input = input.split_at(step.consumed_in).1;
        output.extend_from_slice(part.split_at(step.consumed_out).0);
    }
    Err(Error::TooLarge)
}

impl Encryption {
    fn seal(&self, mut message: Vec<u8>) -> Result<Vec<u8>, Error> {
        let Some(key) = self.keys.first().filter(|_| !self.sends_plain) else {
            return Ok(message);
        };
        let key = cipher(key).ok_or(Error::UnusableKey)?;
        let length = 1 + NONCE_LEN + message.len() + key.algorithm().tag_len();
        let length = u32::try_from(length).map_err(io::Error::other)?;
        let head = [&[ENCRYPTED][..], &length.to_be_bytes()].concat();
        let mut nonce = [0; NONCE_LEN];
        SystemRandom::new()
            .fill(&mut nonce)
            .and_then(|()| {
                let nonce = Nonce::assume_unique_for_key(nonce);
                key.seal_in_place_append_tag(nonce, Aad::from(&head), &mut message)
            })
            .map_err(|_| io::Error::other("could not encrypt the message"))?;
        Ok([&head[..], &[ENCRYPTION_VERSION], &nonce, &message].concat())
    }

    fn open(&self, message: Vec<u8>) -> Result<Vec<u8>, Error> {
        if message.first().ok_or(Error::Malformed)? != &ENCRYPTED {
            if self.keys.is_empty() || self.accepts_plain {
                return Ok(message);
            }
            return Err(Error::KeyDiffers);
        }
        let Some((head, [ENCRYPTION_VERSION, rest @ ..])) = message.split_at_checked(HEAD_LEN)
        else {
            return Err(Error::Malformed);
        };
        let (nonce, sealed) = rest.split_first_chunk().ok_or(Error::Malformed)?;
        for key in self.keys.iter().filter_map(|key| cipher(key)) {
            let nonce = Nonce::assume_unique_for_key(*nonce);
            if let Ok(plain) = key.open_in_place(nonce, Aad::from(head), &mut sealed.to_vec()) {
                return Ok(plain.to_vec());
            }
        }
        Err(Error::KeyDiffers)
    }
}

/// Consul also accepts keys of 24 bytes, for which ring has no algorithm.
fn cipher(key: &[u8]) -> Option<LessSafeKey> {
    [&AES_128_GCM, &AES_256_GCM]
        .into_iter()
        .find_map(|algorithm| UnboundKey::new(algorithm, key).ok())
        .map(LessSafeKey::new)
}

impl Member {
    /// The address of the member's gossip. Go may write an IPv4 address as one of IPv6.
    pub fn address(&self) -> Option<SocketAddr> {
        let ip = <[u8; 4]>::try_from(self.addr.as_slice())
            .map(IpAddr::from)
            .or_else(|_| <[u8; 16]>::try_from(self.addr.as_slice()).map(IpAddr::from))
            .ok()?;
        Some(SocketAddr::new(ip.to_canonical(), self.port))
    }

    pub fn node_id(&self) -> Option<String> {
        let Tags { id } = read(&mut self.meta.strip_prefix(&[TAGS])?).ok()?;
        Some(id)
    }

    /// Whether Consul counts the member as alive, as it does until a suspicion is confirmed.
    pub fn is_present(&self) -> bool {
        matches!(self.state, State::Alive | State::Suspect)
    }

    /// Returns the member as Consul's API lists it, without its tags.
    pub fn listed(&self) -> Option<crate::Member> {
        Some(crate::Member {
            name: self.name.clone(),
            addr: self.address()?.ip().to_string(),
            port: self.port,
            status: match self.state {
                State::Alive | State::Suspect => 1,
                State::Left => 3,
                State::Dead => 4,
            },
            tags: [].into(),
        })
    }

    /// Returns the news that turn this entry into that of a member that has left.
    pub fn leave(&self) -> Vec<Self> {
        let news = |state, incarnation| Self {
            state,
            incarnation,
            ..self.clone()
        };
        match self.state {
            // With the same incarnation, the news are void if the member has denied its failure.
            State::Alive | State::Suspect => vec![news(State::Left, self.incarnation)],
            // A dead member cannot leave, so it must be alive for a moment. For Consul, that is a
            // join at the member's address.
            State::Dead => [State::Alive, State::Left]
                .map(|state| news(state, self.incarnation.saturating_add(1)))
                .into(),
            State::Left => Vec::new(),
        }
    }
}

impl From<State> for u8 {
    fn from(state: State) -> Self {
        state as Self
    }
}

impl TryFrom<u8> for State {
    type Error = Error;

    fn try_from(number: u8) -> Result<Self, Error> {
        [Self::Alive, Self::Suspect, Self::Dead, Self::Left]
            .into_iter()
            .find(|state| u8::from(*state) == number)
            .ok_or(Error::Malformed)
    }
}
