//! Tests of the encodings that the codecs write and accept.

use std::collections::BTreeMap;

use proptest::prelude::*;
use qmesh_test_support::{
    golden::{bytes_of, hex},
    seeded,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::*;

const BOTH: [Codec; 2] = [Codec::Json, Codec::Cbor];

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Event {
    Start,
    Move(i8, i8),
    Say(String),
    Stop { after: Option<u32> },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Record {
    events: Vec<Event>,
    by_number: BTreeMap<i32, char>,
    data: Bytes,
    #[serde(flatten)]
    rest: BTreeMap<String, u64>,
}

fn cbor<T: DeserializeOwned>(digits: &str) -> Result<T, CodecError> {
    Codec::Cbor.decode(&bytes_of(digits))
}

fn json<T: DeserializeOwned>(text: &str) -> Result<T, CodecError> {
    Codec::Json.decode(text.as_bytes())
}

fn values() -> impl Strategy<Value = Value> {
    let simple = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<u64>().prop_map(Value::from),
        any::<i32>().prop_map(|whole| Value::from(f64::from(whole) + 0.25)),
        ".{0,30}".prop_map(Value::from),
    ];
    simple.prop_recursive(3, 16, 4, |part| {
        let map = prop::collection::btree_map("[a-z]{0,3}", part.clone(), 0..4).prop_map(Value::from_iter);
        prop_oneof![prop::collection::vec(part, 0..4).prop_map(Value::from), map]
    })
}

#[test]
fn any_value_round_trips_and_cbor4ii_agrees() {
    seeded::run(&values(), |value| {
        for codec in BOTH {
            assert_eq!(codec.decode::<Value>(&codec.encode(&value).unwrap()).unwrap(), value);
        }
        let written = Codec::Cbor.encode(&value).unwrap();
        assert_eq!(cbor4ii::serde::from_slice::<Value>(&written).unwrap(), value);
        assert_eq!(cbor4ii::serde::from_slice::<Value>(&plain_cbor(&written).unwrap()).unwrap(), value);
    });
}

#[test]
fn the_serde_data_model_round_trips_in_both_codecs() {
    let record = Record {
        events: vec![Event::Start, Event::Move(-1, 1), Event::Say("hi".into()), Event::Stop { after: None }],
        by_number: [(-7, 'ä'), (7, 'b')].into(),
        data: Bytes::from_static(&[0, 255]),
        rest: [("wide".to_owned(), u64::MAX)].into(),
    };
    for codec in BOTH {
        assert_eq!(codec.decode::<Record>(&codec.encode(&record).unwrap()).unwrap(), record);
    }
    let wide = (u128::MAX, i128::MIN);
    assert_eq!(Codec::Cbor.decode(&Codec::Cbor.encode(&wide).unwrap()), Ok(wide));
}

#[test]
fn unit_is_written_as_null_and_bytes_as_in_go() {
    let value = ((), None::<u8>, Value::Null, Bytes::from_static(&[1, 2]));
    assert_eq!(Codec::Json.encode(&value).unwrap(), r#"[null,null,null,"AQI="]"#);
    assert_eq!(hex(&Codec::Cbor.encode(&value).unwrap()), "84f6f6f6420102");
}

#[test]
fn every_cbor_encoding_is_accepted() {
    for (digits, expected_value) in [
        ("f7", json!(null)),
        ("1b0000000000000001", json!(1)),
        ("7900026869", json!("hi")),
        ("7f 6168 6169 ff", json!("hi")),
        ("b90001 6161 9a00000001 f5", json!({"a": [true]})),
        ("bf 6161 9f 01 02 ff ff", json!({"a": [1, 2]})),
        ("fb4270000000000000", json!(1_u64 << 40)),
        ("fbc270000000000000", json!(-(1_i64 << 40))),
        ("fa3fc00000", json!(1.5)),
        ("f93e00", json!(1.5)),
        ("f9c400", json!(-4)),
        ("f90001", json!(5.960_464_477_539_063e-8)),
        ("c2 42 0100", json!(256)),
        ("c3 41 01", json!(-2)),
        ("d9d9f7 c1 1a514b67b0", json!(1_363_896_240)),
    ] {
        assert_eq!(cbor(digits), Ok(expected_value), "{digits}");
    }
    assert_eq!(cbor("d840 42 0102"), Ok(Bytes::from_static(&[1, 2])));
    assert_eq!(cbor("d840 42 0102"), Ok(vec![1_u8, 2]));
    assert_eq!(cbor("f7"), Ok(None::<u8>));
    assert_eq!(cbor("f97c00"), Ok(f64::INFINITY));
    assert_eq!(cbor("a1 6137 f5"), Ok(BTreeMap::from([(7_u8, true)])));
}

#[test]
fn whole_floats_decode_as_integers_and_integers_as_floats() {
    assert_eq!(json("[3.0, -1e3, 2]\n"), Ok((3_u8, -1000_i32, 2.0_f32)));
    assert_eq!(cbor("82 fb4270000000000000 02"), Ok((1_u64 << 40, 2.0_f64)));
    assert!(json::<f64>("-0.0").unwrap().is_sign_negative());
    // Rounding would change each of these numbers.
    assert!(json::<u8>("3.5").is_err());
    assert!(json::<u8>("256.0").is_err());
    assert!(json::<u64>("18446744073709551616").is_err());
    assert!(json::<i64>("-9223372036854775809").is_err());
}

#[test]
fn null_decodes_as_an_empty_list_map_or_byte_string() {
    let empty = (Vec::<u8>::new(), BTreeMap::<String, u8>::new(), Bytes::new());
    assert_eq!(json("[null, null, null]"), Ok(empty));
    assert_eq!((json("null"), json("[]")), (Ok(()), Ok(())));
    assert_eq!(json::<(u8,)>("null"), Err(CodecError::Length { expected: 1, found: 0 }));
}

#[test]
fn anything_but_exactly_one_value_is_malformed() {
    let invalid_cbor = [
        "", "18", "6268", "61ff", "8201", "9f01", "0102", "ff", "1c", "1f", "f0", "c2", "5f6161ff", "bf01ff",
    ];
    let huge_lengths = ["5bffffffffffffffff", "9bffffffffffffffff", "bbffffffffffffffff"];
    for digits in invalid_cbor.into_iter().chain(huge_lengths) {
        let error = Codec::Cbor.check(&bytes_of(digits));
        assert!(matches!(error, Err(CodecError::Malformed { .. })), "{digits}: {error:?}");
    }
    for text in ["", "[1", "1 2", "{1:2}", "nul"] {
        assert!(matches!(json::<Value>(text), Err(CodecError::Malformed { .. })), "{text}");
        assert!(Codec::Json.check(text.as_bytes()).is_err(), "{text}");
    }
}

#[test]
fn the_depth_is_bounded_in_both_codecs() {
    let in_json = |depth| json::<Value>(&("[".repeat(depth) + &"]".repeat(depth))).map(drop);
    let in_cbor = |depth| cbor::<Value>(&("81".repeat(depth) + "00")).map(drop);
    assert_eq!((in_json(DEPTH_MAX), in_cbor(DEPTH_MAX)), (Ok(()), Ok(())));
    for depth in [DEPTH_MAX + 1, 100_000] {
        assert_eq!((in_json(depth), in_cbor(depth)), (Err(CodecError::TooDeep), Err(CodecError::TooDeep)));
    }
    assert_eq!(cbor(&("c1".repeat(100_000) + "00")), Ok(0));
}

#[test]
fn a_number_of_any_size_passes_the_check() {
    let huge = format!("c251{}", "ff".repeat(17));
    assert_eq!(Codec::Cbor.check(&bytes_of(&huge)), Ok(()));
    assert_eq!(cbor::<u128>(&huge).unwrap_err().to_string(), "an integer has more than 128 bits");
    assert_eq!(Codec::Json.check("9".repeat(400).as_bytes()), Ok(()));
}

#[test]
fn an_error_truncates_a_long_value() {
    let error = json::<u8>(&format!("\"{}\"", "ä".repeat(10_000))).unwrap_err().to_string();
    assert!(error.len() < 300 && error.ends_with("expected u8"), "{error}");
}

#[test]
fn plain_cbor_normalizes_values() {
    let plain = plain_cbor(&bytes_of("bf 01 f7 6161 9f d84041ff f93e00 fa40400000 ff ff")).unwrap();
    assert_eq!(plain, bytes_of("ba00000002 6131 f6 6161 9a00000003 41ff fb3ff8000000000000 03"));
    let error = plain_cbor(&bytes_of("a1 80 00")).unwrap_err().to_string();
    assert!(error.ends_with("as the key of a map"), "{error}");
}
