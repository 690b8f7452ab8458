use super::*;
use futures_util::FutureExt;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{Config, RngSeed};

/// Runs `exchange` against a canned response, and returns the member called `name`.
fn find_member(
    response: impl AsyncRead + Unpin,
    encryption: &Encryption,
    name: &str,
) -> Result<Option<GossipMember>, Error> {
    let stream = tokio::io::join(response, tokio::io::sink());
    let state = exchange(stream, encryption, &[]).now_or_never().unwrap()?;
    Ok(state.members.into_iter().find(|member| member.name == name))
}

fn compress(message: &[u8]) -> Vec<u8> {
    let mut encoder = weezl::encode::Encoder::new(BitOrder::Lsb, 8);
    let buf = ByteBuf::from(encoder.encode(message).unwrap());
    let value = std::collections::BTreeMap::from([("Buf", buf)]);
    [vec![COMPRESSED], rmp_serde::to_vec(&value).unwrap()].concat()
}

fn encryption_with_keys(keys: &[&[u8]]) -> Encryption {
    Encryption {
        keys: keys.iter().map(|key| key.to_vec()).collect(),
        ..Encryption::default()
    }
}

fn member(name: String, bytes: Vec<u8>, incarnation: u32, state: u8) -> GossipMember {
    GossipMember {
        name,
        addr: bytes.iter().take(16).copied().collect::<Vec<_>>().into(),
        port: 8301,
        meta: bytes.into(),
        incarnation,
        state: state.try_into().unwrap(),
        vsn: vec![1, 5, 2, 2, 5, 4].into(),
    }
}

fn members() -> impl Strategy<Value = Vec<GossipMember>> {
    let parts = ("[a-c]{1,2}", vec(any::<u8>(), 0..80), any::<u32>(), 0..4u8);
    let any_member =
        parts.prop_map(|(name, bytes, incarnation, state)| member(name, bytes, incarnation, state));
    vec(any_member, 0..12)
}

/// Returns a response that lists `members`, and the encryption config that decrypts it.
fn encode_response(
    members: &[GossipMember],
    is_compressed: bool,
    has_key: bool,
) -> (Vec<u8>, Encryption) {
    let mut message = encode_members(members).unwrap();
    if is_compressed {
        message = compress(&message);
    }
    let encryption = encryption_with_keys(if has_key { &[&[7; 32]] } else { &[] });
    (encryption.seal(message).unwrap(), encryption)
}

proptest! {
    #![proptest_config(Config {
        rng_seed: RngSeed::Fixed(8301),
        failure_persistence: None,
        ..Config::default()
    })]

    #[test]
    fn invariant_listed_member_is_found(
        members in members(), name in "[a-c]", is_compressed: bool, has_key: bool,
    ) {
        let (response, encryption) = encode_response(&members, is_compressed, has_key);
        let found = find_member(&response[..], &encryption, &name).unwrap();
        prop_assert_eq!(found.as_ref(), members.iter().find(|member| member.name == name));
    }

    #[test]
    fn invariant_truncated_response_is_an_error(
        members in members(), end: Index, is_compressed: bool, has_key: bool,
    ) {
        let (mut response, encryption) = encode_response(&members, is_compressed, has_key);
        response.truncate(end.index(response.len()));
        prop_assert!(find_member(&response[..], &encryption, "missing").is_err());
    }

    #[test]
    fn invariant_corrupt_response_never_panics_and_is_rejected_if_encrypted(
        members in members(), damage in vec((any::<Index>(), any::<u8>()), 1..6),
        is_compressed: bool, has_key: bool,
    ) {
        let (intact, encryption) = encode_response(&members, is_compressed, has_key);
        let mut response = intact.clone();
        for (at, byte) in damage {
            *at.get_mut(&mut response) = byte;
        }
        let result = find_member(&response[..], &encryption, "a");
        prop_assert!(!has_key || response == intact || result.is_err());
        if let Ok(Some(member)) = result {
            let _ = (member.address(), member.node_id(), member.leave_updates());
        }
    }
}

#[test]
fn finds_last_of_5000_members() {
    let mut random = fastrand::Rng::with_seed(1);
    let members: Vec<_> = (0..5000)
        .map(|number| {
            let tags = (0..250).map(|_| random.u8(b'a'..=b'f')).collect();
            member(format!("node-{number}"), tags, 1, 0)
        })
        .collect();
    let (response, encryption) = encode_response(&members, true, true);
    let found = find_member(&response[..], &encryption, "node-4999").unwrap();
    assert_eq!(found.as_ref(), members.last());
}

#[test]
fn unreadable_serf_state_is_unknown_and_keeps_the_members() {
    let members = [member("a".to_owned(), Vec::new(), 1, 0)];
    let serf = |value| [vec![SERF_PUSH_PULL], rmp_serde::to_vec(&value).unwrap()].concat();
    let valid = serf(serde_json::json!({
        "Events": [null, {"Events": [{"Name": "deploy"}]}],
        "StatusLTimes": {"b": 3},
    }));
    for (case, appended, expected) in [
        ("valid", &valid[..], Some(["b".to_owned()].into())),
        ("absent", &[], None),
        ("truncated", &valid[..valid.len() - 1], None),
        ("another type", &[&[0], &valid[1..]].concat(), None),
        ("no members", &serf(serde_json::json!({"LTime": 1})), None),
    ] {
        let message = [&encode_members(&members).unwrap(), appended].concat();
        let state = decode_state(&message).unwrap();
        assert_eq!(state.members, members, "{case}");
        assert_eq!(state.serf_names, expected, "{case}");
    }
}

#[test]
fn rejects_oversized_response() {
    let plain = Encryption::default();
    let result = find_member(tokio::io::repeat(PUSH_PULL), &plain, "a");
    assert!(matches!(result, Err(Error::TooLarge)), "{result:?}");
    let compression_bomb = compress(&vec![0; MAX_RESPONSE_SIZE + 1]);
    let result = find_member(&compression_bomb[..], &plain, "a");
    assert!(matches!(result, Err(Error::TooLarge)), "{result:?}");
}

#[test]
fn huge_lengths_and_deep_nesting_are_malformed() {
    let header = |nodes| {
        let header = Header {
            nodes,
            user_state_len: 0,
            join: false,
        };
        rmp_serde::to_vec_named(&header).unwrap()
    };
    for (case, values) in [
        ("a huge member count", header(usize::MAX)),
        (
            "a name of 4 GB",
            [&header(1)[..], b"\x81\xa4Name\xdb\xff\xff\xff\xff"].concat(),
        ),
        (
            "a list of 4 GB",
            [&header(1)[..], b"\x81\xa4Addr\xdd\xff\xff\xff\xff"].concat(),
        ),
        (
            "deeply nested lists",
            [&b"\x81\xa1x"[..], &[0x91; 100_000]].concat(),
        ),
    ] {
        let response = [vec![PUSH_PULL], values].concat();
        let result = find_member(&response[..], &Encryption::default(), "a");
        assert!(
            matches!(result, Err(Error::Malformed)),
            "{case}: {result:?}"
        );
    }
}

#[test]
fn applies_agent_encryption_policy_to_responses() {
    let (old_key, new_key): (&[u8], &[u8]) = (&[1; 16], &[2; 32]);
    for (case, remote_keys, local_keys, accepts_plain, is_accepted) in [
        (
            "key rotation in progress",
            &[new_key, old_key][..],
            &[old_key, new_key][..],
            false,
            true,
        ),
        ("a short key", &[old_key], &[old_key], false, true),
        ("different key", &[new_key], &[old_key], true, false),
        ("no local key", &[new_key], &[], false, false),
        ("no remote key", &[], &[new_key], false, false),
        ("encryption is being enabled", &[], &[new_key], true, true),
    ] {
        let response = encryption_with_keys(remote_keys)
            .seal(encode_members(&[]).unwrap())
            .unwrap();
        let local = Encryption {
            accepts_plain,
            ..encryption_with_keys(local_keys)
        };
        match find_member(&response[..], &local, "a") {
            Ok(None) => assert!(is_accepted, "{case}"),
            Err(Error::KeyMismatch) => assert!(!is_accepted, "{case}"),
            other => unreachable!("{case}: {other:?}"),
        }
    }
}

#[test]
fn unsupported_key_does_not_fall_back_to_plaintext() {
    let sealed = encryption_with_keys(&[&[1; 20]]).seal(vec![PUSH_PULL]);
    assert!(matches!(sealed, Err(Error::UnusableKey)));
}

#[test]
fn decodes_ipv4_and_ipv6_addresses() {
    let ip = |text: &str| {
        text.parse::<std::net::Ipv6Addr>()
            .unwrap()
            .octets()
            .to_vec()
    };
    for (bytes, expected) in [
        (vec![10, 0, 0, 1], "10.0.0.1:8301"),
        (ip("::ffff:10.0.0.1"), "10.0.0.1:8301"),
        (ip("fd00::1"), "[fd00::1]:8301"),
        (vec![10, 0, 0], "none"),
    ] {
        let address = member(String::new(), bytes, 1, 0).address();
        assert_eq!(address, expected.parse().ok());
    }
}
