//! Fuzz targets: one function for each decoder of this crate. The module exists only in tests and
//! with the feature `__fuzzing`, which is for `fuzz/` alone.

use std::sync::LazyLock;

use bytes::Bytes;
use prost::{Message as _, encoding};
use prost_reflect::DescriptorPool;
use prost_types::{
    DescriptorProto, FieldDescriptorProto,
    field_descriptor_proto::{Label, Type as FieldType},
};
use qmesh::{
    Codec,
    description::{Description, MethodDescription, ProtobufOrigin},
};
use serde::de::IgnoredAny;

use crate::{
    Contract, ContractError, ConvertError, Converter, Form, Format, Lock, Method, Part, check,
    http_rules::template::Template, json_schema, message_from_json, message_to_json, openapi, proto, python,
    untyped_from_exact, untyped_to_exact,
};

/// The least format byte of [`schema_values`] that selects a format of workers.
const WORKER_FORMATS: u8 = 128;

/// A Rust contract with every kind of type, and a contract from `.proto` files.
static CONTRACTS: LazyLock<Vec<Contract>> = LazyLock::new(|| {
    let lock = Lock::parse(include_str!("../tests/version-1.lock")).expect("the file is valid");
    lock.descriptions().map(|it| Contract::new(it.clone(), &lock).expect("the contract is valid")).collect()
});

/// Converts a value in both directions, in both mesh codecs. The first three bytes select the method, the
/// part and the format. A third byte of 128 or more selects a format of workers.
///
/// # Panics
/// A conversion produces malformed output, or output that the reverse conversion rejects. Also if the codec
/// affects which values are accepted.
pub fn schema_values(bytes: &[u8]) {
    const FORMATS: [Format; 6] =
        [Format::Json, Format::Protobuf, Format::ProtoJson, Format::Cbor, Format::GoJson, Format::GoCbor];
    let [method, part, format, value @ ..] = bytes else { return };
    let (contract, method, part) = select(*method, *part);
    if let Some(selector) = format.checked_sub(WORKER_FORMATS) {
        return worker_values(contract.converter(method), part, selector, value);
    }
    let (format, value) = (FORMATS[usize::from(*format) % FORMATS.len()], Bytes::copy_from_slice(value));
    let convert = |converter: Converter<'_>| {
        if let Ok(client_value) = converter.to_client(part, format, value.clone())
            && matches!(format, Format::Json | Format::ProtoJson | Format::GoJson)
        {
            assert_json(&client_value);
        }
        let mesh_value = converter.to_mesh(part, format, value.clone())?;
        if converter.codec() == Codec::Json {
            assert_json(&mesh_value);
        }
        // Converting back may fail only on the nesting limit, because Protobuf and JSON count levels
        // differently.
        if converter.codec() != Codec::Protobuf
            && let Err(error) = converter.to_client(part, Format::Json, mesh_value)
        {
            assert!(error.to_string().contains("nest"), "{error}");
        }
        Ok::<_, ConvertError>(())
    };
    assert_eq!(convert(contract.converter(method)), convert(contract.converter(method).prefer_binary()));
}

/// Converts a value from and to a worker. `selector` selects the format and the codec.
fn worker_values(converter: Converter<'_>, part: Part, selector: u8, value: &[u8]) {
    let format = [Format::MessagePack, Format::JsMessagePack][usize::from(selector % 2)];
    let codec = [Codec::Exact, Codec::MessagePack, Codec::Json][usize::from(selector / 2 % 3)];
    let (converter, value) = (converter.with_codec(codec), Bytes::copy_from_slice(value));
    let for_worker = [
        converter.to_client(part, format, value.clone()).ok(),
        converter.to_handler(part, format, value.clone()).ok(),
        untyped_from_exact(format, value.clone()).ok(),
    ];
    // Types and untyped values each have their own nesting limit.
    let assert_too_deep =
        |error: &dyn std::error::Error| assert!(error.to_string().contains("nest"), "{error}");
    for error in for_worker.into_iter().flatten().filter_map(|it| untyped_to_exact(format, it).err()) {
        assert_too_deep(&error);
    }
    if let Ok(exact) = untyped_to_exact(format, value.clone()) {
        untyped_from_exact(format, exact).expect("an untyped value converts back");
    }
    let for_mesh =
        [converter.to_mesh(part, format, value.clone()), converter.from_handler(part, format, value)];
    for mesh_value in for_mesh.into_iter().flatten().filter(|_| converter.codec() != Codec::Protobuf) {
        if let Err(error) = converter.to_handler(part, format, mesh_value) {
            assert_too_deep(&error);
        }
    }
}

fn select(method: u8, part: u8) -> (&'static Contract, &'static Method, Part) {
    let methods =
        CONTRACTS.iter().flat_map(|contract| contract.methods().iter().map(move |it| (contract, it)));
    let (contract, method) = methods.cycle().nth(usize::from(method)).expect("there are methods");
    (contract, method, [Part::Arguments, Part::UploadItem, Part::Answer, Part::Error][usize::from(part % 4)])
}

/// Converts between Protobuf and its JSON mapping. The first byte selects one of the well-known messages.
///
/// # Panics
/// A conversion produces invalid JSON, or JSON is converted to a malformed message.
pub fn schema_proto_json(bytes: &[u8]) {
    let [name, value @ ..] = bytes else { return };
    let name = ["Any", "Value", "Type", "FileDescriptorProto"][usize::from(name % 4)];
    let descriptor = DescriptorPool::global().get_message_by_name(&format!("google.protobuf.{name}"));
    let descriptor = descriptor.expect("the message is built in");
    if let Ok(json) = message_to_json(&descriptor, value, usize::MAX) {
        assert_json(&json);
    }
    if let Ok(message) = message_from_json(&descriptor, value, usize::MAX) {
        <()>::decode(&message[..]).expect("the message is well-formed");
    }
}

fn assert_json(bytes: &[u8]) {
    assert!(serde_json::from_slice::<IgnoredAny>(bytes).is_ok(), "{bytes:?}");
}

/// Reads a lock file.
///
/// # Panics
/// The file does not round-trip, or comparing it with itself reports changes.
pub fn schema_lock(bytes: &[u8]) {
    let Ok(lock) = Lock::parse(&String::from_utf8_lossy(bytes)) else { return };
    assert_eq!(Lock::parse(&lock.to_string()).expect("a written file can be read"), lock);
    if let Ok(breaks) = check(&lock, &lock) {
        assert_eq!(breaks, []);
    }
}

/// Resolves a description in JSON, as another node sends it, and as if it came from a package.
///
/// # Panics
/// The descriptors generated for a Rust contract are not valid Protobuf.
pub fn schema_description(bytes: &[u8]) {
    let Ok(description) = serde_json::from_slice::<Description>(bytes) else { return };
    // Exempt names that start with `google`, which Protobuf reserves.
    let has_to_be_valid = description.protobuf.is_none() && !description.service.starts_with("google");
    for description in [description.clone().with_marks(&[("package", "")]), description] {
        match Contract::new(description, &Lock::default()) {
            Ok(contract) => exercise(&contract),
            Err(error) => {
                assert!(!(has_to_be_valid && matches!(error, ContractError::Protobuf(_))), "{error}")
            }
        }
    }
}

/// Resolves the `FileDescriptorSet` of a service `a.B` with a method `Get`.
pub fn schema_descriptors(bytes: &[u8]) {
    let description = Description {
        methods: vec![MethodDescription { name: "get".to_owned(), ..MethodDescription::default() }],
        protobuf: Some(ProtobufOrigin { service: "a.B".to_owned(), files: bytes.to_vec() }),
        ..Description::default()
    };
    if let Ok(contract) = Contract::new(description, &Lock::default()) {
        exercise(&contract);
    }
}

/// The input has four lines: a path template, a path, a query and a body. The template belongs to a method
/// whose request has scalar, repeated and nested fields.
///
/// # Panics
/// A template does not match its own pattern, or the request that a rule builds is not JSON.
pub fn schema_http_rule(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let mut lines = text.splitn(4, '\n');
    let [template, path, query, body] = std::array::from_fn(|_| lines.next().unwrap_or_default());
    let Ok(parsed) = Template::parse(template) else { return };
    assert!(parsed.matches(&parsed.write(|_| "x".to_owned())));
    assert_eq!(parsed.capture(path).is_some(), parsed.matches(path));
    for body_field in ["", "*", "inner"] {
        let contract = contract_with_rule(template, body_field);
        drop(openapi(&[&contract]));
        let method = &contract.methods()[0];
        let url = method.http.rules().first().and_then(|rule| rule.read_url(path, query).ok());
        if let Some(json) = url.and_then(|url| url.with_body(Part::Arguments, body.as_bytes()).ok()) {
            assert!(serde_json::from_slice::<IgnoredAny>(&json).is_ok(), "{json:?}");
            drop(contract.to_mesh(method, Part::Arguments, Form::Json, json));
        }
    }
}

/// Builds a service whose only method has a `post` rule, and takes and returns a recursive message.
fn contract_with_rule(template: &str, body: &str) -> Contract {
    let field = |number, name: &str, ty: FieldType, label: Label| FieldDescriptorProto {
        name: Some(name.to_owned()),
        number: Some(number),
        r#type: Some(ty.into()),
        type_name: (ty == FieldType::Message).then(|| ".M".to_owned()),
        label: Some(label.into()),
        ..FieldDescriptorProto::default()
    };
    let fields = vec![
        field(1, "name", FieldType::String, Label::Optional),
        field(2, "page_size", FieldType::Int32, Label::Optional),
        field(3, "flags", FieldType::Bool, Label::Repeated),
        field(4, "inner", FieldType::Message, Label::Optional),
    ];
    let message = DescriptorProto { name: Some("M".to_owned()), field: fields, ..DescriptorProto::default() };
    // prost-types drops extensions, so the messages that enclose the option are encoded by hand.
    let encode = |fields: &[(u32, &[u8])]| {
        let mut out = Vec::new();
        fields.iter().for_each(|(number, value)| encoding::bytes::encode(*number, &value.to_vec(), &mut out));
        out
    };
    let options = encode(&[(72_295_728, &encode(&[(4, template.as_bytes()), (7, body.as_bytes())]))]);
    let service = encode(&[(1, b"S"), (2, &encode(&[(1, b"Get"), (2, b".M"), (3, b".M"), (4, &options)]))]);
    let file = encode(&[(1, b"s.proto"), (4, &message.encode_to_vec()), (6, &service)]);
    let description = Description {
        methods: vec![MethodDescription { name: "get".to_owned(), ..MethodDescription::default() }],
        protobuf: Some(ProtobufOrigin { service: "S".to_owned(), files: encode(&[(1, &file)]) }),
        ..Description::default()
    };
    Contract::new(description, &Lock::default()).expect("a rule never invalidates its contract")
}

/// Generates each output, and converts empty values.
fn exercise(contract: &Contract) {
    drop((proto(contract), openapi(&[contract]), json_schema(contract), python(&[contract])));
    for method in contract.methods() {
        for (form, value) in [(Form::Protobuf, ""), (Form::Json, "{}"), (Form::Json, "")] {
            drop(contract.to_mesh(method, Part::Arguments, form, Bytes::from(value)));
            drop(contract.from_mesh(method, Part::Answer, form, Bytes::from(value)));
        }
    }
}

#[cfg(test)]
qmesh_test_support::fuzz_test! {
    "schema_", setup = (LazyLock::force(&CONTRACTS), DescriptorPool::global());
    schema_description: 512 << 10,
    schema_descriptors: 512 << 10,
    schema_http_rule: 2 << 20,
    schema_lock: 512 << 10,
    schema_proto_json: 64 << 10,
    schema_values: 64 << 10,
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::any, sample::Index};
    use serde_json::json;

    use super::*;

    #[test]
    fn damaged_values_of_workers_break_no_conversion() {
        let animal = json!({
            "id": 7, "pet-name": "Ada", "initial": "a", "diet": "Grass", "cage": { "Round": 0.5 }, "label": 7,
            "last": { "type": "moved", "x": -3 }, "sound": { "t": "Silence" }, "x": 1, "nothing": null,
            "notes": { "tame": [true, 1e10] },
        });
        let values =
            [json!({ "animal": animal }), json!([animal]), animal, json!({ "id": 1 }), json!([1, 2])];
        let values = values.map(|value| Codec::Exact.encode(&value).expect("JSON has a form in MessagePack"));
        let methods = CONTRACTS.iter().map(|contract| contract.methods().len()).sum::<usize>();
        qmesh_test_support::seeded::run(&any::<(Index, Index, u8, u8)>(), |(value, at, byte, format)| {
            let mut value = value.get(&values).clone();
            *at.get_mut(&mut value) = byte;
            for (method, part) in (0..).take(methods).flat_map(|method| (0..4).map(move |it| (method, it))) {
                schema_values(&[&[method, part, format | WORKER_FORMATS], &value[..]].concat());
            }
        });
    }
}
