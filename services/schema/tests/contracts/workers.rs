//! The values of workers: their exact bytes, what is rejected, and values without a type.

use bytes::Bytes;
use proptest::{collection::vec, prelude::*};
use qmesh::Codec;
use qmesh_schema::{
    Contract, ConvertError,
    Format::{self, JsMessagePack, MessagePack},
    Lock, Part, untyped_from_exact, untyped_to_exact,
};
use qmesh_test_support::seeded;
use serde_json::{Value, json};

use crate::{
    packages::{answering, taking},
    typescript, zoo,
};

pub(crate) fn hex(text: &str) -> Bytes {
    data_encoding::HEXLOWER.decode(text.replace(' ', "").as_bytes()).unwrap().into()
}

pub(crate) fn packed(value: &Value) -> Bytes {
    Codec::MessagePack.encode(value).unwrap().into()
}

fn shown(converted: Result<Bytes, ConvertError>) -> String {
    converted
        .map_or_else(|it| it.to_string(), |it| Codec::MessagePack.decode::<Value>(&it).unwrap().to_string())
}

/// Converts a Python handler's answer for a caller in `format`.
fn answer(schema: Value, codec: Codec, value: Bytes, format: Format) -> Result<Bytes, ConvertError> {
    let contract = answering(schema);
    let converter = contract.converter(&contract.methods()[0]).with_codec(codec);
    converter.to_client(Part::Answer, format, converter.from_handler(Part::Answer, MessagePack, value)?)
}

#[test]
fn javascript_gets_64_bits_exactly_for_wide_types() {
    let safe = json!({ "type": "integer", "minimum": 0, "maximum": 1_u64 << 52 });
    let keys = json!({ "type": "object", "propertyNames": { "type": "integer" } });
    for (schema, python, javascript) in [
        (json!({ "type": "integer" }), "07", "cf 0000000000000007"),
        (json!({ "type": "integer", "format": "int64", "maximum": 9 }), "ff", "d3 ffffffffffffffff"),
        (safe.clone(), "ce ffffffff", "ce ffffffff"),
        (safe, "cf 0000000100000000", "cb 41f0000000000000"),
        (json!({}), "cf 0000000100000000", "cb 41f0000000000000"),
        (json!({}), "cf 0020000000000000", "cf 0020000000000000"),
        (keys, "81 07 c0", "81 a137 c0"),
    ] {
        for codec in [Codec::Exact, Codec::MessagePack, Codec::Json] {
            assert_eq!(answer(schema.clone(), codec, hex(python), MessagePack).unwrap(), hex(python));
            assert_eq!(answer(schema.clone(), codec, hex(python), JsMessagePack).unwrap(), hex(javascript));
        }
    }
}

#[test]
fn floats_that_are_not_finite_pass_or_fail_but_never_become_null() {
    for schema in [json!({ "type": "number" }), json!({ "type": "number", "format": "float" }), json!({})] {
        for value in ["cb 7ff8000000000000", "cb 7ff0000000000000", "cb fff0000000000000"].map(hex) {
            assert_eq!(answer(schema.clone(), Codec::Exact, value.clone(), JsMessagePack).unwrap(), value);
            let error = answer(schema.clone(), Codec::Json, value, MessagePack).unwrap_err();
            assert!(error.to_string().starts_with("expected a finite number"), "{error}");
        }
    }
    let zoo = zoo::contract();
    let weigh = zoo.converter(zoo.method("weigh").unwrap());
    assert!(shown(weigh.to_client(Part::Answer, MessagePack, "[null]".into())).starts_with("[0]: expected"));
}

#[test]
fn a_handler_gets_checked_arguments_by_name() {
    let contract = taking(&[
        ("unit_price", json!({ "type": "number" })),
        ("count", json!({ "type": "integer", "minimum": 1, "maximum": 9, "default": 1 })),
        ("note", json!({ "type": ["string", "null"], "default": null })),
    ]);
    for (arguments, expected) in [
        (json!([2]), r#"{"unit_price":2.0}"#),
        (json!([2, null, null]), r#"{"note":null,"unit_price":2.0}"#),
        (json!({ "count": 10, "unit_price": 0.5 }), r#"{"count":10,"unit_price":0.5}"#),
        (json!([]), "unit_price: the field is missing"),
        (Value::Null, "unit_price: the field is missing"),
        (json!([null]), "unit_price: expected a number, found null"),
        (json!([2, "1"]), "count: expected an integer"),
        (json!([2, 1, "", 4]), "expected at most 3 arguments"),
        (json!({ "unitPrice": 2 }), "unitPrice: unknown field"),
        (json!({ "unit_price": 2, "tax": 1 }), "tax: unknown field"),
    ] {
        for codec in [Codec::Exact, Codec::MessagePack, Codec::Json] {
            let converter = contract.converter(&contract.methods()[0]).with_codec(codec);
            let found = shown(converter.to_handler(
                Part::Arguments,
                MessagePack,
                codec.encode(&arguments).unwrap().into(),
            ));
            let is_same = expected.parse::<Value>().is_ok_and(|it| found.parse().ok() == Some(it));
            assert!(is_same || found.starts_with(expected), "{codec:?}, {arguments}: {found}");
        }
    }
}

#[test]
fn only_json_is_checked_for_misspelled_fields_of_a_handler() {
    let contract = taking(&[("order", json!({ "type": "object", "properties": { "owner_id": {} } }))]);
    let arguments = json!({ "order": { "ownerID": 1 } });
    let [exact, json] = [Codec::Exact, Codec::Json].map(|codec| {
        let converter = contract.converter(&contract.methods()[0]).with_codec(codec);
        shown(converter.to_handler(Part::Arguments, MessagePack, codec.encode(&arguments).unwrap().into()))
    });
    assert_eq!(exact, r#"{"order":{}}"#);
    assert!(json.starts_with("order.ownerID: unknown field"), "{json}");
}

#[test]
fn a_calling_worker_is_checked_like_a_client() {
    let zoo = zoo::contract();
    let call = |method, value| {
        let converter = zoo.converter(zoo.method(method).unwrap()).prefer_binary();
        shown(converter.to_mesh(Part::Arguments, MessagePack, value))
    };
    assert_eq!([call("watch", Bytes::new()), call("watch", hex("c0"))], ["{}", "{}"]);
    assert_eq!(call("weigh", packed(&json!({ "id": 2.0 }))), r#"{"id":2}"#);
    for (method, value, error) in [
        ("weigh", packed(&json!({ "id": "2" })), "id: expected an integer"),
        ("weigh", packed(&json!({ "id": 2.5 })), "id: expected an integer"),
        ("weigh", packed(&json!([2])), "expected an object"),
        ("weigh", hex("81 a2 6964 d6ff 00000000"), "expected plain MessagePack"),
        (
            "measure",
            packed(&json!({ "size": { "centimetres": 1 } })),
            "size.centimetres: expected an integer",
        ),
        ("measure", packed(&json!({ "photo": "AA==" })), "photo: expected bytes"),
        ("chat", packed(&json!({ "loud": true })), "loud: unknown field"),
    ] {
        let found = call(method, value);
        assert!(found.starts_with(error), "{found}");
    }
}

#[test]
fn a_worker_calls_a_protobuf_service() {
    let contract = Contract::new(typescript::from_proto(), &Lock::default()).unwrap();
    let converter = contract.converter(&contract.methods()[0]).prefer_binary();
    // {"weight": 7, "stamps": [{"picture": b"\xff"}]}
    let letter =
        |weight| hex(&format!("82 a6776569676874 {weight} a67374616d7073 91 81 a770696374757265 c401ff"));
    for (format, letter) in [(MessagePack, letter("07")), (JsMessagePack, letter("cf0000000000000007"))] {
        let message = converter.to_mesh(Part::Arguments, format, letter.clone()).unwrap();
        assert_eq!(message, hex("0807 1203 0a01ff"));
        assert_eq!(converter.to_client(Part::Answer, format, message).unwrap(), letter);
        assert_eq!(converter.to_mesh(Part::Arguments, format, hex("c0")).unwrap(), "");
        converter.to_handler(Part::Arguments, format, Bytes::new()).unwrap_err();
    }
}

#[test]
fn untyped_values_lose_only_the_extension_types() {
    for (format, worker, exact) in [
        (MessagePack, "c4 01 ff", "d4 02 ff"),
        (MessagePack, "cb 41f0000000000000", "cb 41f0000000000000"),
        (JsMessagePack, "cb 41f0000000000000", "cf 0000000100000000"),
        (JsMessagePack, "cb 8000000000000000", "cb 8000000000000000"),
    ] {
        assert_eq!(untyped_to_exact(format, hex(worker)).unwrap(), hex(exact));
        assert_eq!(untyped_from_exact(format, hex(exact)).unwrap(), hex(worker));
    }
    let exact = Codec::Exact.encode(&(Some(()), i128::MIN)).unwrap().into();
    let plain = untyped_from_exact(MessagePack, exact).unwrap();
    assert_eq!(plain, packed(&json!([null, i128::MIN.to_string()])));
    let deep = hex(&("91".repeat(100_000) + "c0"));
    assert!(untyped_to_exact(MessagePack, deep).unwrap_err().problem.contains("nested"));
}

#[test]
fn untyped_values_round_trip() {
    let scalars = prop_oneof![
        any::<i64>().prop_map(|it| Codec::MessagePack.encode(&it).unwrap()),
        any::<u64>().prop_map(|it| Codec::MessagePack.encode(&f64::from_bits(it)).unwrap()),
        any::<Option<String>>().prop_map(|it| Codec::MessagePack.encode(&it).unwrap()),
        vec(any::<u8>(), 0..20).prop_map(|it| Codec::MessagePack.encode(&Bytes::from(it)).unwrap()),
    ];
    let values = scalars.prop_recursive(4, 20, 2, |inner| {
        (any::<bool>(), inner.clone(), inner).prop_map(|(is_map, one, other)| {
            if is_map { [vec![0x82, 7], one, vec![0xa0], other] } else { [vec![0x92], one, vec![], other] }
                .concat()
        })
    });
    seeded::run(&values, |value| {
        let value = Bytes::from(value);
        let exact = untyped_to_exact(MessagePack, value.clone()).unwrap();
        assert_eq!(untyped_from_exact(MessagePack, exact).unwrap(), value);
        assert_eq!(answer(json!({}), Codec::Exact, value.clone(), MessagePack).unwrap(), value);
    });
}

#[test]
fn a_conversion_allocates_only_its_output() {
    let zoo = zoo::contract();
    let allocations = |run: &dyn Fn()| allocation_counter::measure(run).count_total;
    let weigh = zoo.converter(zoo.method("weigh").unwrap()).with_codec(Codec::Exact);
    let [arguments, answer] = [b"\x92\x01\xa2kg", b"\x94\x01\x02\x03\x04"].map(|it| Bytes::from_static(it));
    // `Bytes` allocates a header beside the buffer.
    assert_eq!(
        allocations(&|| drop(weigh.to_handler(Part::Arguments, MessagePack, arguments.clone()).unwrap())),
        2
    );
    assert_eq!(
        allocations(&|| drop(weigh.from_handler(Part::Answer, JsMessagePack, answer.clone()).unwrap())),
        2
    );
    assert_eq!(allocations(&|| drop(untyped_to_exact(JsMessagePack, answer.clone()).unwrap())), 2);
}
