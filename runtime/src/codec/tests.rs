//! Tests which values the codecs preserve, and which they reject.

use std::{
    collections::BTreeMap,
    f64::consts::PI,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    thread,
    time::Duration,
};

use proptest::{collection, num, option, proptest};
use serde::Deserialize;

use super::*;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct OldVersion {
    room: String,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct NewVersion {
    room: String,
    #[serde(default)]
    limit: u32,
}

#[test]
fn a_field_can_be_added_on_either_side() {
    for codec in Codec::ALL {
        let old = codec.encode(&OldVersion { room: "general".into() }).unwrap();
        let new = codec.encode(&NewVersion { room: "general".into(), limit: 3 }).unwrap();
        assert_eq!(codec.decode::<NewVersion>(&old).unwrap().limit, 0, "{codec:?}");
        assert_eq!(codec.decode::<OldVersion>(&new).unwrap().room, "general", "{codec:?}");
    }
}

#[test]
fn a_failed_append_leaves_the_buffer_unchanged() {
    for codec in Codec::ALL {
        let mut buffer = b"before".to_vec();
        codec.append(&("room", 3), &mut buffer).unwrap();
        // Make serialization fail after the first element: a mutably borrowed `RefCell` cannot be serialized.
        let cell = RefCell::new(0);
        let _borrowed = cell.borrow_mut();
        codec.append(&("room", &cell), &mut buffer).unwrap_err();
        assert_eq!(buffer, [&b"before"[..], &codec.encode(&("room", 3)).unwrap()].concat(), "{codec:?}");
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum OldChoice {
    One(u8),
    #[serde(other)]
    Other,
}

#[test]
fn an_unknown_variant_decodes_as_serde_other() {
    for codec in [Codec::Exact, Codec::MessagePack] {
        for newer in [Choice::Unit, Choice::Two(1, "x".into()), Choice::Named { bytes: vec![1] }] {
            let bytes = codec.encode(&[newer, Choice::One(3)]).unwrap();
            assert_eq!(
                codec.decode::<[OldChoice; 2]>(&bytes).unwrap(),
                [OldChoice::Other, OldChoice::One(3)]
            );
        }
    }
}

type Value = (String, Vec<u64>, Option<(i64, bool)>, BTreeMap<String, Vec<u8>>);

proptest! {
    #[test]
    fn values_round_trip_and_are_rejected_if_truncated(
        text in ".{0,9}",
        numbers in collection::vec(num::u64::ANY, 0..5),
        maybe: Option<(i64, bool)>,
        map in collection::btree_map(".{0,5}", collection::vec(0_u8.., 0..5), 0..4),
    ) {
        let value = (text, numbers, maybe, map);
        for codec in Codec::ALL {
            let bytes = codec.encode(&value).unwrap();
            assert_eq!(codec.decode::<Value>(&bytes).unwrap(), value);
            for cut in 0..bytes.len() {
                assert!(codec.decode::<Value>(&bytes[..cut]).is_err(), "{codec:?} cut at {cut}");
            }
        }
    }

    /// The codec `msgpack` is that of rmp-serde.
    #[test]
    fn plain_messagepack_is_compatible_with_rmp_serde(
        (numbers, floats) in (collection::vec(num::i64::ANY, 0..20), (num::f32::ANY, num::f64::ANY)),
        (unsigned, small) in (num::u64::ANY, num::i8::ANY),
        wide in num::u128::ANY,
        text in ".{0,40}",
        bytes in collection::vec(num::u8::ANY, 0..40),
        maybe in option::of(num::u16::ANY),
    ) {
        let address: IpAddr = [10, 0, 0, small.unsigned_abs()].into();
        let choices = [Choice::Unit, Choice::One(7), Choice::Two(1, text.clone()), Choice::Named { bytes }];
        let value = ((numbers, floats, unsigned, small), (wide, 'ß', (), Unit), (text, maybe, address), choices);
        let old = rmp_serde::to_vec_named(&value).unwrap();
        assert_eq!(Codec::MessagePack.encode(&value).unwrap(), old);
        let read: Everything = Codec::MessagePack.decode(&old).unwrap();
        assert_eq!(rmp_serde::to_vec_named(&read).unwrap(), old);
    }
}

type Numbers = (Vec<i64>, (f32, f64), u64, i8);
type Everything = (Numbers, (u128, char, (), Unit), (String, Option<u16>, IpAddr), [Choice; 4]);

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Unit;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Choice {
    Unit,
    One(u8),
    Two(u32, String),
    Named { bytes: Vec<u8> },
}

#[test]
fn strings_of_every_length_are_validated() {
    for length in 1..300 {
        let text = "é".repeat(length / 3) + &"x".repeat(length - length / 3 * 2);
        let bytes = Codec::Exact.encode(&text).unwrap();
        assert_eq!(bytes, rmp_serde::to_vec(&text).unwrap());
        assert_eq!(Codec::Exact.decode::<String>(&bytes).unwrap(), text);
        for at in bytes.len() - length..bytes.len() {
            let damaged = [&bytes[..at], &[0xff], &bytes[at + 1..]].concat();
            assert!(Codec::Exact.decode::<String>(&damaged).unwrap_err().to_string().contains("not UTF-8"));
        }
    }
}

#[test]
fn garbage_is_rejected_with_a_reason() {
    for codec in Codec::ALL {
        assert!(codec.decode::<OldVersion>(b"\xc1garbage").is_err());
        assert!(codec.decode::<OldVersion>(b"").is_err());
        assert_eq!(Codec::from_name(codec.name()), Some(codec));
    }
    assert_eq!(Codec::from_name("xml"), None);
}

/// Asserts that the value round-trips unchanged.
#[track_caller]
fn assert_round_trip<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(value: T) {
    let bytes = Codec::Exact.encode_value(&value).unwrap();
    assert_eq!(Codec::Exact.decode::<T>(&bytes).unwrap(), value, "{bytes:02x?}");
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Limit(Option<u32>);

/// A number encoded as a count of nested `Some`s.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Peano(Option<Box<Self>>);

#[test]
fn some_of_an_empty_value_is_distinct_from_none() {
    assert_round_trip([None, Some(None), Some(Some(5_u32))]);
    assert_round_trip([None, Some(())]);
    assert_round_trip([None, Some(Unit)]);
    assert_round_trip([None, Some(Limit(None)), Some(Limit(Some(1)))]);
    assert_round_trip([None, Some(serde_json::Value::Null), Some(serde_json::json!([null, 1.5]))]);
    assert_round_trip([None, Some(None), Some(Some(None)), Some(Some(Some(())))]);
    // This value has two bytes, like the extension for `Some`s, and must not be mistaken for that extension.
    assert_round_trip([None, Some([0_u8, 1])]);
    assert_round_trip((0..1000).fold(Peano(None), |below, _| Peano(Some(Box::new(below)))));
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Ip(IpAddr),
    Socket(SocketAddr),
    Nested { nested: Option<Option<u8>> },
    Numbers(Vec<u8>),
    Name(String),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    Joined { ip: IpAddr, nested: Option<Option<Option<u8>>>, for_ms: Duration },
    Left(OldVersion),
    Done,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", content = "content")]
enum Adjacent {
    Number(u128),
    Path(PathBuf),
    Nothing(Option<()>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct FlatTag {
    name: String,
    #[serde(flatten)]
    tagged: Tagged,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Flat {
    name: String,
    #[serde(flatten)]
    choice: Choice,
    #[serde(flatten)]
    others: BTreeMap<String, Option<Option<f32>>>,
}

#[test]
fn untagged_tagged_and_flattened_values_round_trip() {
    let ip = IpAddr::from([0, 0, 0, 0, 0, 0, 0, 1]);
    assert_round_trip(Untagged::Ip(ip));
    assert_round_trip(Untagged::Socket((ip, 80).into()));
    assert_round_trip([None, Some(None), Some(Some(3))].map(|nested| Untagged::Nested { nested }));
    assert_round_trip(Untagged::Numbers(vec![0, 200]));
    assert_round_trip(Untagged::Name("x".into()));
    let for_ms = Duration::new(1, 2);
    let joined = [None, Some(None), Some(Some(None))].map(|nested| Tagged::Joined { ip, nested, for_ms });
    assert_round_trip(joined.clone());
    assert_round_trip(Tagged::Left(OldVersion { room: "r".into() }));
    assert_round_trip(Tagged::Done);
    assert_round_trip([
        Adjacent::Number(u128::MAX),
        Adjacent::Path("/a".into()),
        Adjacent::Nothing(Some(())),
    ]);
    assert_round_trip(joined.map(|tagged| FlatTag { name: "n".into(), tagged }));
    let others = BTreeMap::from([("x".into(), Some(None)), ("y".into(), Some(Some(0.1)))]);
    assert_round_trip(Flat { name: "n".into(), choice: Choice::Named { bytes: vec![255] }, others });
}

#[test]
fn unsigned_integers_have_their_shortest_form() {
    let numbers: Vec<u64> = (0..64).flat_map(|bits| [(1 << bits) - 1, 1 << bits]).collect();
    assert_eq!(Codec::MessagePack.encode(&numbers).unwrap(), rmp_serde::to_vec(&numbers).unwrap());
    assert_round_trip(numbers);
}

#[test]
fn all_numbers_and_keys_round_trip() {
    assert_round_trip([0, 1, u64::MAX.into(), u128::from(u64::MAX) + 1, u128::MAX]);
    assert_round_trip([
        0,
        -1,
        i64::MIN.into(),
        i128::from(i64::MIN) - 1,
        i128::MIN,
        u64::MAX.into(),
        i128::MAX,
    ]);
    assert_round_trip([f64::INFINITY, -0.0, f64::MIN_POSITIVE, PI]);
    assert_round_trip([f32::NEG_INFINITY, f32::MAX]);
    let nan = Codec::Exact.encode(&f64::NAN).unwrap();
    assert!(Codec::Exact.decode::<f64>(&nan).unwrap().is_nan());
    assert_round_trip(BTreeMap::from([((1, true), 'x'), ((2, false), '\u{10ffff}')]));
    assert_round_trip(BTreeMap::from([(None, 1), (Some(None), 2), (Some(Some(u128::MAX)), 3)]));
    assert_round_trip((1_u8, 2_u8, "not a number".to_owned()));
}

/// A wrapper that serializes as a serde byte string. `Vec<u8>` itself serializes as a sequence.
#[derive(Debug, PartialEq)]
struct ByteString(Vec<u8>);

impl Serialize for ByteString {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for ByteString {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_byte_buf(ByteStringVisitor).map(Self)
    }
}

struct ByteStringVisitor;

impl de::Visitor<'_> for ByteStringVisitor {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
        Ok(bytes.to_vec())
    }
}

#[test]
fn a_byte_sequence_uses_one_byte_per_element_and_decodes_as_bytes() {
    let bytes = vec![255_u8; 100_000];
    let encoded = Codec::Exact.encode(&bytes).unwrap();
    assert!(encoded.len() < bytes.len() + 10, "{} bytes", encoded.len());
    assert_eq!(Codec::Exact.decode::<Vec<u8>>(&encoded).unwrap(), bytes);
    assert_eq!(Codec::Exact.decode::<ByteString>(&encoded).unwrap().0, bytes);
    let raw = Codec::Exact.encode(&ByteString(bytes.clone())).unwrap();
    assert_eq!(Codec::Exact.decode::<Vec<u8>>(&raw).unwrap(), bytes);
    assert!(Codec::Exact.encode(&vec![[200_u8; 32]; 100]).unwrap().len() < 3600);
    assert_eq!(Codec::Exact.encode(&[1_u16, 2]).unwrap(), [0x92, 1, 2]);
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Id(u8);

/// A variant serialized manually as a number, and deserialized by derived code.
#[derive(Debug, PartialEq, Deserialize)]
enum NumericVariant {
    Zero,
    One,
}

#[test]
fn bytes_decode_as_newtypes_options_and_variants() {
    for codec in [Codec::Exact, Codec::MessagePack] {
        let bytes = codec.encode(&vec![0_u8, 1]).unwrap();
        assert_eq!(codec.decode::<Vec<Id>>(&bytes).unwrap(), [Id(0), Id(1)]);
        assert_eq!(codec.decode::<Vec<Option<u8>>>(&bytes).unwrap(), [Some(0), Some(1)]);
        assert_eq!(
            codec.decode::<Vec<NumericVariant>>(&bytes).unwrap(),
            [NumericVariant::Zero, NumericVariant::One]
        );
        assert_eq!(
            codec.decode::<NumericVariant>(&codec.encode(&1_u8).unwrap()).unwrap(),
            NumericVariant::One
        );
        assert!(codec.decode::<Vec<NumericVariant>>(&codec.encode(&[2_u8]).unwrap()).is_err());
        assert!(codec.decode::<Vec<Peano>>(&bytes).is_err(), "an endless chain of options must be rejected");
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Owner {
    id: u128,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Flattened {
    own: u128,
    #[serde(flatten)]
    owner: Owner,
}

#[test]
fn undecodable_values_are_rejected_with_their_type_name() {
    assert_round_trip(Owner { id: 5 });
    for id in [5, u128::MAX] {
        let refused = Codec::Exact.encode_value(&Flattened { own: 1, owner: Owner { id } }).unwrap_err();
        assert!(
            refused.to_string().contains("Flattened`") && refused.to_string().contains("128"),
            "{refused}"
        );
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Deep {
    below: Option<Box<Self>>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum DeepTagged {
    Group { items: Vec<Self> },
}

/// Builds a value on a large stack, and then encodes and decodes it on a stack of tokio's default size.
fn check_on_normal_stack<T>(make: impl FnOnce() -> T + Send, should_succeed: bool)
where
    T: Serialize + DeserializeOwned + Sync,
{
    let run_on_large_stack = |work: Box<dyn FnOnce() + Send + '_>| {
        thread::scope(|scope| {
            let thread = thread::Builder::new().stack_size(1 << 30);
            thread.spawn_scoped(scope, work).unwrap().join().unwrap();
        });
    };
    run_on_large_stack(Box::new(move || {
        let value = make();
        for codec in [Codec::Exact, Codec::MessagePack] {
            let value = &value;
            let encoded = thread::scope(|scope| {
                let thread = thread::Builder::new().stack_size(2 << 20);
                let work = || {
                    let encoded = codec.encode_value(value)?;
                    Ok::<_, EncodeError>(codec.decode::<T>(&encoded).is_ok())
                };
                // The decoded value is dropped on the thread that decoded it.
                thread.spawn_scoped(scope, work).unwrap().join().unwrap()
            });
            match encoded {
                Ok(is_decoded) => assert!(should_succeed && is_decoded, "{codec:?}"),
                Err(error) => {
                    assert!(!should_succeed && error.to_string().contains("deep"), "{codec:?}: {error}")
                }
            }
        }
    }));
}

#[test]
fn deep_values_round_trip_or_fail_without_aborting() {
    let deep = |levels| {
        move || (0..levels).fold(Deep { below: None }, |below, _| Deep { below: Some(Box::new(below)) })
    };
    check_on_normal_stack(deep(560), true);
    check_on_normal_stack(deep(1000), true);
    check_on_normal_stack(deep(100_000), false);
    let groups = |levels| {
        move || {
            let none = DeepTagged::Group { items: Vec::new() };
            (0..levels).fold(none, |below, _| DeepTagged::Group { items: vec![below] })
        }
    };
    check_on_normal_stack(groups(300), true);
    check_on_normal_stack(groups(50_000), false);
    // Decode endlessly nested arrays, as a malicious peer could send them.
    for codec in [Codec::Exact, Codec::MessagePack] {
        assert!(codec.decode::<serde_json::Value>(&[0x91; 100_000]).is_err());
        assert!(codec.decode::<de::IgnoredAny>(&[0x91; 100_000]).is_err());
        assert!(codec.decode::<Peano>(&[5]).is_err(), "an endless chain of options must be rejected");
    }
}

#[derive(Debug, Deserialize)]
struct ExtraFields {
    #[serde(flatten)]
    extra: BTreeMap<String, serde_json::Value>,
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum UntaggedJson {
    Json(serde_json::Value),
}

/// The extension for 4096 nested `Some`s without a value.
const MANY_SOMES: [u8; 4] = [0xd5, 1, 0x10, 0];

#[test]
fn small_inputs_cannot_exhaust_memory_or_abort() {
    // Use a small stack, because a normal thread may have only this much stack left when it decodes a
    // message.
    let decoding_thread = thread::Builder::new().stack_size(512 << 10).spawn(|| {
        let with_extra_fields: ExtraFields =
            Codec::Exact.decode(&[&[0x81, 0xa1, b'x'][..], &MANY_SOMES].concat()).unwrap();
        assert!(with_extra_fields.extra["x"].is_null());
        let Some(UntaggedJson::Json(json)) = Codec::Exact.decode(&MANY_SOMES).unwrap() else {
            panic!("the value must decode as `Some`")
        };
        assert!(json.is_null());
    });
    decoding_thread.unwrap().join().unwrap();
    let many = [&[0xdc, 0, 200][..], &MANY_SOMES.repeat(200)].concat();
    assert!(Codec::Exact.decode::<serde_json::Value>(&many).is_err());
    assert!(Codec::Exact.decode::<de::IgnoredAny>(&many).is_err());
    assert!(Codec::MessagePack.decode::<serde_json::Value>(&MANY_SOMES).is_err());
    assert!(Codec::MessagePack.decode::<Option<Option<u8>>>(&[0xd5, 1, 0, 1]).is_err());
    assert_round_trip(vec![Some(Some(None::<u8>)); 10_000]);
}
