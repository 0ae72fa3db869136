//! The schemas of msgspec, pydantic and zod. `packages.json` has the output of msgspec 0.23, pydantic 2.14 and
//! zod 4.6 for the types that its keys name.

use qmesh::{
    Codec,
    description::{Description, MethodDescription, ParameterDescription, TypeDescription},
};
use qmesh_schema::{
    Contract, Format, Lock, Part, graphql, openapi, proto,
    types::{Shape, Tagging, Type},
    typescript,
};
use serde_json::{Value, json};

use crate::workers::{hex, packed};

fn ty(schema: Value) -> TypeDescription {
    TypeDescription { rust: String::new(), schema: Some(schema) }
}

pub(crate) fn method(name: &str, parameters: &[(&str, Value)], answer: Value) -> MethodDescription {
    let parameter = |(name, schema): &(&str, Value)| ParameterDescription {
        name: (*name).to_owned(),
        ty: ty(schema.clone()),
    };
    let parameters = parameters.iter().map(parameter).collect();
    MethodDescription {
        name: name.to_owned(),
        parameters,
        answer: ty(answer),
        ..MethodDescription::default()
    }
}

pub(crate) fn contract(methods: Vec<MethodDescription>, definitions: &Value) -> Contract {
    let definitions = definitions.as_object().cloned().unwrap_or_default();
    let description =
        Description { service: "a.B".to_owned(), methods, definitions, ..Description::default() };
    Contract::new(description.with_marks(&[("package", "python")]), &Lock::default()).unwrap()
}

pub(crate) fn answering(schema: Value) -> Contract {
    contract(vec![method("get", &[], schema)], &Value::Null)
}

pub(crate) fn taking(parameters: &[(&str, Value)]) -> Contract {
    contract(vec![method("put", parameters, json!({ "type": "null" }))], &Value::Null)
}

/// A contract with a method for each of a library's schemas, which takes and returns it.
pub(crate) fn library(name: &str) -> Contract {
    let all: Value = include_str!("../packages.json").parse().unwrap();
    let schemas = all[name]["schemas"].as_object().unwrap().iter();
    let methods = schemas.map(|(name, schema)| method(name, &[("value", schema.clone())], schema.clone()));
    contract(methods.collect(), &all[name]["definitions"])
}

/// A method's answer, with the variants of an enum.
fn outline(contract: &Contract, method: &str) -> String {
    let (ty, mark) = match &contract.method(method).unwrap().answer {
        Type::Optional(inner) => (&**inner, "?"),
        ty => (ty, ""),
    };
    let (prefix, variants) = match contract.types().get(&ty.to_string()).map(|it| &it.shape) {
        Some(Shape::Union(Tagging::Internal { tag }, variants)) => (format!("{tag}: "), variants),
        Some(Shape::Enum(variants) | Shape::Union(_, variants)) => (String::new(), variants),
        _ => return format!("{ty}{mark}"),
    };
    format!("{prefix}{}{mark}", variants.iter().map(|it| &*it.name).collect::<Vec<_>>().join("|"))
}

#[test]
fn the_schemas_of_each_library_become_types() {
    let python = "bytes=Bytes; anydict=Map<String, Json>; tup=(i64, String); lit=a|b; litn=a?; liti=i32; \
                  litb=bool; litm=Json; int_str=Json; int_float=Int64|Double; level=i32; gt=i32; optd=D?; none=()";
    let zod = "int=i54; pos=i54; int32=i32; uint32=u32; gt=i32; b64=String; pet=kind: cat|dog; lits=a|b; \
               plainpet=kind: cat|dog; optpet=kind: cat|dog?; tup=(i54, String); opttup=Json; open=Json; \
               liti=i32; rec=Map<String, Json>; intkeys=Map<i64, String>; int_str=Int54|String; nulint=i54?";
    for (name, expected) in [
        ("msgspec", python),
        ("msgspec", "pet=type: M.Cat|M.Dog; optpet=type: M.Cat|M.Dog?; cat=Cat; byte=Vec<i32>; row=Json"),
        ("pydantic", python),
        (
            "pydantic",
            "pet=kind: cat|dog; plainpet=kind: cat|dog; optpet=kind: cat|dog?; str_bytes=Json; open=Json",
        ),
        ("zod", zod),
    ] {
        let contract = library(name);
        for (method, expected) in expected.split("; ").map(|it| it.split_once('=').unwrap()) {
            assert_eq!(outline(&contract, method), expected, "{name}: {method}");
        }
        let Type::Integer(range) = contract.method("gt").unwrap().answer else { panic!("{name}") };
        assert_eq!((range.min, range.max), (1, 9));
        drop((proto(&contract), openapi(&[&contract]), graphql(&[&contract])));
    }
}

#[test]
fn a_title_that_repeats_a_name_is_no_comment() {
    let text = typescript(&[&library("pydantic")]);
    assert!(
        text.contains("/** A cat. */") && !text.contains("First Name") && !text.contains("* Dog"),
        "{text}"
    );
    let titled = taking(&[("sku", json!({ "type": "string", "title": "Article" }))]);
    assert_eq!(titled.methods()[0].parameters.fields[0].docs, "Article");
}

#[test]
fn untagged_unions_carry_their_values_unchanged() {
    let record = |fields: Value| json!({ "type": "object", "properties": fields });
    let [integer, number, text] = ["integer", "number", "string"].map(|name| json!({ "type": name }));
    let bytes = json!({ "type": "string", "contentEncoding": "base64" });
    for (options, values) in [
        (json!([integer, text]), vec![hex("05"), hex("a135")]),
        (json!([text, bytes]), vec![hex("a0"), hex("c400"), hex("a4 41413d3d"), hex("c401ff")]),
        (json!([integer, number]), vec![hex("05"), hex("cb 4014000000000000")]),
        (json!([number, integer]), vec![hex("05"), hex("cb 4014000000000000")]),
        (
            json!([record(json!({ "x": number })), record(json!({ "y": text }))]),
            vec![packed(&json!({ "y": "" }))],
        ),
    ] {
        let contract = answering(json!({ "anyOf": options }));
        let converter = contract.converter(&contract.methods()[0]).prefer_binary();
        for value in values {
            let mesh = converter.to_mesh(Part::Answer, Format::MessagePack, value.clone()).unwrap();
            assert_eq!(converter.to_client(Part::Answer, Format::MessagePack, mesh.clone()).unwrap(), value);
            assert_eq!(converter.to_handler(Part::Answer, Format::MessagePack, mesh).unwrap(), value);
        }
    }
}

#[test]
fn a_safe_integer_is_a_number_for_every_client() {
    let contract = library("zod");
    assert!(typescript(&[&contract]).contains("int(args: { value: number }"));
    let converter = contract.converter(contract.method("int").unwrap());
    for format in [Format::Json, Format::Protobuf, Format::ProtoJson, Format::Cbor, Format::JsMessagePack] {
        let value = converter.to_client(Part::Answer, format, "-9007199254740991".into()).unwrap();
        assert!(format != Format::Json || value == "-9007199254740991");
        assert_eq!(converter.to_mesh(Part::Answer, format, value).unwrap(), "-9007199254740991");
    }
}

#[test]
fn the_rules_for_packages_do_not_apply_to_other_descriptions() {
    let package = taking(&[
        ("photo", json!({ "type": "string", "contentEncoding": "base64", "title": "Photo" })),
        ("count", json!({ "type": "integer", "minimum": 0, "maximum": 1_u64 << 40, "default": 1 })),
        ("note", json!({ "type": ["string", "null"] })),
    ]);
    let other = Contract::new(package.description().clone().with_marks(&[]), &Lock::default()).unwrap();
    let parameters = |contract: &Contract| {
        let fields = contract.methods()[0].parameters.fields.iter();
        fields.map(|it| format!("{} {} {}", it.ty, it.required, it.docs)).collect::<Vec<_>>()
    };
    assert_eq!(parameters(&package), ["Bytes true ", "i54 false ", "Option<String> true "]);
    assert_eq!(parameters(&other), ["String true Photo", "u64 true ", "Option<String> false "]);
    assert_eq!(package.converter(&package.methods()[0]).prefer_binary().codec(), Codec::Exact);
}
