//! Unit tests of gob, with bytes written by Go and with malicious streams.

use data_encoding::HEXLOWER;
use proptest::prelude::*;
use qmesh_test_support::seeded;

use super::{reader::Reader, *};

const TEST_TYPE: TypeId = TypeId::FIRST_FREE;

fn skip(bytes: &[u8]) -> Result<(), GobError> {
    let stream = Stream::open(bytes)?;
    let mut decoder = stream.decoder();
    decoder.skip(stream.ty)?;
    decoder.finish()
}

fn stream_of(ty: GoType, value: &[u8]) -> Vec<u8> {
    let mut types = GoTypes::default();
    types.define(TEST_TYPE, ty);
    types.define(TypeId(99), GoType::Struct { name: String::new(), fields: Vec::new() });
    encode(&types, TEST_TYPE, value)
}

#[test]
fn numbers_encode_as_in_the_go_documentation() {
    let mut writer = Writer::default();
    [0, 7, 127, 128, 256].into_iter().for_each(|number| writer.uint(number));
    writer.int(-129);
    writer.float(17.0);
    assert_eq!(HEXLOWER.encode(&writer.0), "00077fff80fe0100fe0101fe3140");
}

#[test]
fn numbers_and_strings_round_trip() {
    seeded::run(&any::<(u64, i64, u64, String, u8)>(), |(unsigned, signed, bits, text, shift)| {
        let (unsigned, signed) = (unsigned >> (shift % 64), signed >> (shift % 64));
        let mut writer = Writer::default();
        writer.uint(unsigned);
        writer.int(signed);
        writer.float(f64::from_bits(bits));
        writer.bytes(text.as_bytes());
        let mut reader = Reader(&writer.0);
        assert_eq!((reader.uint(), reader.int()), (Ok(unsigned), Ok(signed)));
        assert_eq!((reader.float().map(f64::to_bits), reader.text()), (Ok(bits), Ok(text.as_str())));
        assert!(reader.0.is_empty());
    });
}

#[test]
fn streams_written_by_go_round_trip_byte_for_byte() {
    let message = "2eff83030101074d65737361676501ff8400010301024944010400010446726f6d010c000104426f6479010c000000\
                   12ff840154010474657374010568656c6c6f00";
    let slice = "0cff81020102ff820001040000\
                 06ff8200020203";
    let map = "0eff83040102ff8400010c01040000\
               07ff840001016102";
    for vector in ["080c0005616c696365", "03020001", message, slice, map] {
        let bytes = HEXLOWER.decode(vector.as_bytes()).unwrap();
        let stream = Stream::open(&bytes).unwrap();
        assert_eq!(skip(&bytes), Ok(()), "{vector}");
        assert_eq!(HEXLOWER.encode(&encode(&stream.types, stream.ty, stream.value.0)), vector);
        assert!(
            (0..bytes.len()).all(|length| skip(&bytes[..length]) == Err(GobError::Truncated)),
            "{vector}"
        );
    }
}

#[test]
fn a_count_cannot_exceed_the_bytes_that_follow() {
    let huge = [0xf8, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0, 0];
    let empty = TypeId(99);
    for ty in [
        GoType::Slice { item: empty },
        GoType::Array { item: empty, length: i64::MAX },
        GoType::Map { key: empty, value: empty },
    ] {
        assert_eq!(skip(&stream_of(ty, &huge)), Err(GobError::Truncated));
    }
    assert_eq!(skip(&huge), Err(GobError::Truncated));
}

#[test]
fn nesting_is_bounded() {
    let nested =
        |levels| stream_of(GoType::Slice { item: TEST_TYPE }, &[vec![1; levels - 1], vec![0]].concat());
    assert_eq!(skip(&nested(GOB_DEPTH_MAX)), Ok(()));
    assert_eq!(skip(&nested(GOB_DEPTH_MAX + 1)), Err(GobError::TooDeep));
    let list = GoType::Struct { name: String::new(), fields: vec![GoField::new("Next", TEST_TYPE)] };
    assert_eq!(skip(&stream_of(list, &vec![1; 1 << 20])), Err(GobError::TooDeep));
}

#[test]
fn the_definitions_are_bounded() {
    let mut types = GoTypes::default();
    (100..10_000).for_each(|id| types.define(TypeId(id), GoType::Slice { item: TypeId::INT }));
    assert_eq!(skip(&encode(&types, TypeId(100), &[0])), Err(GobError::TooManyTypes));
}

#[test]
fn a_malformed_stream_gets_a_specific_error() {
    let one_field =
        || GoType::Struct { name: String::new(), fields: vec![GoField::new("A", TypeId::INTERFACE)] };
    let mut redefined = GoTypes::default();
    redefined.define(TypeId::INT, GoType::Slice { item: TypeId::INT });
    for (bytes, expected) in [
        (b"abc".to_vec(), "ends too early"),
        (vec![0x80], "more than 8 bytes"),
        (vec![3, 0xff, 0x82, 0], "uses the type 65"),
        (vec![3, 2, 1, 1], "lacks its leading zero"),
        (vec![4, 2, 0, 1, 1], "trailing bytes after its value"),
        (vec![3, 2, 0, 1, 3, 2, 0, 1], "trailing bytes after its value"),
        (vec![3, 0xff, 0x81, 0], "exactly one type"),
        (encode(&redefined, TypeId::INT, &[0]), "defined twice"),
        (stream_of(one_field(), &[2, 0, 0]), "a field that its type does not have"),
        (stream_of(one_field(), &[1, 0, 0]), "an interface value"),
        (stream_of(GoType::Array { item: TypeId::INT, length: 2 }, &[1, 0]), "the length of its type"),
    ] {
        let found = skip(&bytes).unwrap_err().to_string();
        assert!(found.contains(expected), "{bytes:x?}: {found}");
    }
}
