use super::*;
use futures_util::FutureExt;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{Config, RngSeed};

/// Returns the member `name` among those that `exchange` finds in an agent's answer.
fn answered(
    answer: impl AsyncRead + Unpin,
    encryption: &Encryption,
    name: &str,
) -> Result<Option<Member>, Error> {
    let stream = tokio::io::join(answer, tokio::io::sink());
    let members = exchange(stream, encryption, &[]).now_or_never().unwrap()?;
    Ok(members.into_iter().find(|member| member.name == name))
}

fn compress(message: &[u8]) -> Vec<u8> {
    let mut encoder = weezl::encode::Encoder::new(BitOrder::Lsb, 8);
    let buf = ByteBuf::from(encoder.encode(message).unwrap());
    let value = std::collections::BTreeMap::from([("Buf", buf)]);
    [vec![COMPRESSED], rmp_serde::to_vec(&value).unwrap()].concat()
}

fn with_keys(keys: &[&[u8]]) -> Encryption {
    Encryption {
        keys: keys.iter().map(|key| key.to_vec()).collect(),
        ..Encryption::default()
    }
}

fn member(name: String, bytes: Vec<u8>, incarnation: u32, state: u8) -> Member {
    Member {
        name,
        addr: bytes.iter().take(16).copied().collect::<Vec<_>>().into(),
        port: 8301,
        meta: bytes.into(),
        incarnation,
        state: state.try_into().unwrap(),
        vsn: vec![1, 5, 2, 2, 5, 4].into(),
    }
}

fn members() -> impl Strategy<Value = Vec<Member>> {
    let parts = ("[a-c]{1,2}", vec(any::<u8>(), 0..80), any::<u32>(), 0..4u8);
    let one = parts.prop_map(|(name, bytes, number, state)| member(name, bytes, number, state));
    vec(one, 0..12)
}

/// Returns an answer with these members, and the encryption that opens it.
fn answer(members: &[Member], is_compressed: bool, has_key: bool) -> (Vec<u8>, Encryption) {
    let mut message = write_members(members).unwrap();
    if is_compressed {
        message = compress(&message);
    }
    let encryption = with_keys(if has_key { &[&[7; 32]] } else { &[] });
    (encryption.seal(message).unwrap(), encryption)
}

proptest! {
    #![proptest_config(Config {
        rng_seed: RngSeed::Fixed(8301),
        failure_persistence: None,
        ..Config::default()
    })]

    #[test]
    fn invariant_a_listed_member_is_found(
        members in members(), name in "[a-c]", is_compressed: bool, has_key: bool,
    ) {
        let (answer, encryption) = answer(&members, is_compressed, has_key);
        let found = answered(&answer[..], &encryption, &name).unwrap();
        prop_assert_eq!(found.as_ref(), members.iter().find(|member| member.name == name));
    }

    #[test]
    fn invariant_a_part_of_an_answer_never_says_that_a_member_is_missing(
        members in members(), end: Index, is_compressed: bool, has_key: bool,
    ) {
        let (mut answer, encryption) = answer(&members, is_compressed, has_key);
        answer.truncate(end.index(answer.len()));
        prop_assert!(answered(&answer[..], &encryption, "missing").is_err());
    }

    #[test]
    fn invariant_a_damaged_answer_is_read_or_refused_and_with_a_key_always_refused(
        members in members(), damage in vec((any::<Index>(), any::<u8>()), 1..6),
        is_compressed: bool, has_key: bool,
    ) {
        let (whole, encryption) = answer(&members, is_compressed, has_key);
        let mut answer = whole.clone();
        for (at, byte) in damage {
            *at.get_mut(&mut answer) = byte;
        }
        let found = answered(&answer[..], &encryption, "a");
        prop_assert!(!has_key || answer == whole || found.is_err());
        if let Ok(Some(member)) = found {
            let _ = (member.address(), member.node_id(), member.leave());
        }
    }
}

#[test]
fn the_last_of_5000_members_is_found() {
    let mut random = fastrand::Rng::with_seed(1);
    let members: Vec<_> = (0..5000)
        .map(|number| {
            let tags = (0..250).map(|_| random.u8(b'a'..=b'f')).collect();
            member(format!("node-{number}"), tags, 1, 0)
        })
        .collect();
    let (answer, encryption) = answer(&members, true, true);
    let found = answered(&answer[..], &encryption, "node-4999").unwrap();
    assert_eq!(found.as_ref(), members.last());
}

#[test]
fn an_answer_beyond_the_limit_is_refused() {
    let plain = Encryption::default();
    let endless = answered(tokio::io::repeat(PUSH_PULL), &plain, "a");
    assert!(matches!(endless, Err(Error::TooLarge)), "{endless:?}");
    let small = compress(&vec![0; MAX_ANSWER + 1]);
    let grown = answered(&small[..], &plain, "a");
    assert!(matches!(grown, Err(Error::TooLarge)), "{grown:?}");
}

#[test]
fn numbers_in_an_answer_reserve_neither_memory_nor_stack() {
    let header = |nodes| {
        let header = Header {
            nodes,
            user_state_len: 0,
            join: false,
        };
        rmp_serde::to_vec_named(&header).unwrap()
    };
    for (case, values) in [
        ("members", header(usize::MAX)),
        (
            "a name of 4 GB",
            [&header(1)[..], b"\x81\xa4Name\xdb\xff\xff\xff\xff"].concat(),
        ),
        (
            "a list of 4 GB",
            [&header(1)[..], b"\x81\xa4Addr\xdd\xff\xff\xff\xff"].concat(),
        ),
        (
            "lists in lists",
            [&b"\x81\xa1x"[..], &[0x91; 100_000]].concat(),
        ),
    ] {
        let answer = [vec![PUSH_PULL], values].concat();
        let found = answered(&answer[..], &Encryption::default(), "a");
        assert!(matches!(found, Err(Error::Malformed)), "{case}: {found:?}");
    }
}

#[test]
fn an_answer_counts_if_the_agent_would_accept_it() {
    let (old, new): (&[u8], &[u8]) = (&[1; 16], &[2; 32]);
    for (case, theirs, own, accepts_plain, counts) in [
        (
            "a key that is being changed",
            &[new, old][..],
            &[old, new][..],
            false,
            true,
        ),
        ("a short key", &[old], &[old], false, true),
        ("another key", &[new], &[old], true, false),
        ("no key here", &[new], &[], false, false),
        ("no key there", &[], &[new], false, false),
        ("encryption is being turned on", &[], &[new], true, true),
    ] {
        let answer = with_keys(theirs).seal(write_members(&[]).unwrap()).unwrap();
        let own = Encryption {
            accepts_plain,
            ..with_keys(own)
        };
        match answered(&answer[..], &own, "a") {
            Ok(None) => assert!(counts, "{case}"),
            Err(Error::KeyDiffers) => assert!(!counts, "{case}"),
            other => unreachable!("{case}: {other:?}"),
        }
    }
}

#[test]
fn a_key_that_cannot_be_used_sends_nothing_in_plain_text() {
    let sealed = with_keys(&[&[1; 24]]).seal(vec![PUSH_PULL]);
    assert!(matches!(sealed, Err(Error::UnusableKey)));
}

#[test]
fn an_address_has_4_or_16_bytes() {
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
