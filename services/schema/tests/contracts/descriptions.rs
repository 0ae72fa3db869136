//! The types that are resolved from descriptions, including descriptions that no derive generates.

use proptest::{collection::vec, prelude::*, sample::select};
use qmesh::description::{Description, MethodDescription, ParameterDescription, TypeDescription};
use qmesh_schema::{Contract, ContractError, Lock, types::Type};
use qmesh_test_support::seeded;
use serde_json::{Value, json};

use crate::{protobuf::assert_proto_matches_descriptors, zoo};

/// A description with one method `get`, which takes a value of the schema.
pub(crate) fn description_with_parameter(
    schema: Value,
    definitions: impl IntoIterator<Item = (String, Value)>,
) -> Description {
    let ty = |schema| TypeDescription { rust: "T".to_owned(), schema: Some(schema) };
    let method = MethodDescription {
        name: "get".to_owned(),
        parameters: vec![ParameterDescription { name: "value".to_owned(), ty: ty(schema) }],
        answer: ty(json!({ "type": "null" })),
        ..MethodDescription::default()
    };
    let definitions = definitions.into_iter().collect();
    Description { service: "a.B".to_owned(), methods: vec![method], definitions, ..Description::default() }
}

fn reference(index: usize) -> Value {
    json!({ "$ref": format!("#/$defs/T{index}") })
}

fn fields(name: &str) -> Vec<String> {
    let contract = zoo::contract();
    let record = contract.types().record(&Type::Named(name.to_owned())).unwrap();
    let mut fields: Vec<_> =
        record.fields.iter().map(|field| format!("{}: {}", field.name, field.ty)).collect();
    fields.sort();
    fields
}

#[test]
fn each_kind_of_type_is_recognized() {
    assert_eq!(
        fields("Animal").join(", "),
        "cage: Cage, diet: Diet, id: u64, initial: String, label: Label, last: Option<Event>, legs: u8, notes: Json, \
         nothing: (), pet-name: String, sound: Sound, x: i64"
    );
    assert_eq!(
        fields("Lists").join(", "),
        "by_name: Map<String, Vec<Diet>>, by_number: Map<i64, Option<u64>>, corner: [i16; 3], grid: Vec<Vec<i32>>, \
         holes: Vec<Option<String>>, maybe: Option<Vec<f32>>, raw: Bytes, set: Vec<u8>"
    );
    assert_eq!(fields("LoggedFed"), ["at: u64", "grams: u64", "note: Option<String>"]);
}

#[test]
fn unsupported_schemas_become_any_json() {
    let odd = fields("Odd");
    for field in
        ["open: Json", "either: Json", "forest: Vec<Json>", "twice: Option<u8>", "größe: ResultOfGrEOrString"]
    {
        assert!(odd.iter().any(|found| found == field), "{field}: {odd:?}");
    }
    for schema in [
        json!(true),
        json!(7),
        json!({ "$ref": "#/$defs/Gone" }),
        json!({ "type": ["string", "boolean"] }),
        json!({ "oneOf": [] }),
        reference(0),
    ] {
        let contract = Contract::new(
            description_with_parameter(schema.clone(), [("T0".to_owned(), reference(0))]),
            &Lock::default(),
        );
        assert_eq!(contract.unwrap().methods()[0].parameters.fields[0].ty, Type::Any, "{schema}");
    }
}

#[test]
fn doc_comments_reach_the_model() {
    let contract = zoo::contract();
    let animal = contract.types().record(&Type::Named("Animal".to_owned())).unwrap();
    let docs = |name: &str| animal.fields.iter().find(|field| field.name == name).unwrap().docs.clone();
    assert_eq!([docs("pet-name"), docs("id")], ["What the keepers call it.", "The number on the ear."]);
    assert_eq!(contract.types().get("Diet").unwrap().docs, "What an animal eats.");
    assert_eq!(contract.method("Admit").unwrap().docs, "Takes an animal in.");
}

#[test]
fn a_method_with_an_undescribed_type_is_rust_only() {
    let contract = zoo::contract();
    assert!(contract.method("unlock").is_none());
    let marked: Vec<_> = contract.rust_only().iter().map(ToString::to_string).collect();
    assert_eq!(marked, ["unlock works from Rust only: derive `Describe` for Secret."]);
}

#[test]
fn a_long_chain_of_types_does_not_overflow_the_stack() {
    let link = |index: usize| {
        (format!("T{index}"), json!({ "type": "object", "properties": { "next": reference(index + 1) } }))
    };
    let contract =
        Contract::new(description_with_parameter(reference(0), (0..5_000).map(link)), &Lock::default())
            .unwrap();
    assert_eq!(contract.types().iter().count(), 5_000);
}

#[test]
fn an_oversized_or_inconsistent_description_is_rejected() {
    let refusal = |description| Contract::new(description, &Lock::default()).unwrap_err();
    let doubling = |index: usize| {
        let items = vec![reference(index + 1); 16];
        (
            format!("T{index}"),
            json!({ "type": "array", "prefixItems": items, "minItems": 16, "maxItems": 16 }),
        )
    };
    assert_eq!(
        refusal(description_with_parameter(reference(0), (0..15).map(doubling))),
        ContractError::TooLarge
    );
    let deep = (0..110).fold(json!(true), |items, _| json!({ "type": "array", "items": items }));
    assert_eq!(refusal(description_with_parameter(deep, [])), ContractError::TooLarge);
    let mut twice = description_with_parameter(json!(true), []);
    twice.methods.push(twice.methods[0].clone());
    assert_eq!(refusal(twice), ContractError::Duplicate("get".to_owned()));
}

#[test]
fn any_schema_with_any_names_gives_valid_protobuf() {
    seeded::run(&(schemas(), schemas()), |(schema, definition)| {
        let contract = Contract::new(
            description_with_parameter(schema, [("T0".to_owned(), definition)]),
            &Lock::default(),
        )
        .unwrap();
        if contract.types().iter().count() > 1 {
            assert_proto_matches_descriptors(&contract);
        }
    });
}

/// Names that are similar, are not identifiers, or are reserved by Protobuf.
fn names() -> impl Strategy<Value = &'static str> + Clone {
    select(vec!["a", "A", "a2", "a_2", "a_b", "aB", "", "1", "ö", "kind", "value", "a_entry", "reserved"])
}

fn variant((name, payload): (&str, Value)) -> Value {
    json!({ "type": "object", "properties": { name: payload }, "required": [name] })
}

fn schemas() -> impl Strategy<Value = Value> {
    let leaves = prop_oneof![
        select(vec![
            json!(true),
            reference(0),
            json!({ "type": "null" }),
            json!({ "type": ["integer", "null"] })
        ]),
        vec(names(), 0..3).prop_map(|names| json!({ "type": "string", "enum": names })),
    ];
    leaves.prop_recursive(3, 12, 3, |inner| {
        let members = || vec((names(), inner.clone()), 0..4);
        prop_oneof![
            inner.clone().prop_map(|items| json!({ "type": "array", "items": items })),
            inner.clone().prop_map(|values| json!({ "type": "object", "additionalProperties": values })),
            vec(inner.clone(), 0..3).prop_map(|options| json!({ "anyOf": options })),
            members().prop_map(|fields| json!({ "type": "object", "properties": Value::from_iter(fields) })),
            members().prop_map(|all| json!({ "oneOf": all.into_iter().map(variant).collect::<Value>() })),
        ]
    })
}
