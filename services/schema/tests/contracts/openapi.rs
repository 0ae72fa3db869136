//! The OpenAPI document and the JSON Schema.

use proptest::prelude::*;
use qmesh_schema::{Contract, Form, Lock, Part, json_schema, openapi, openapi_of};
use qmesh_test_support::seeded;
use serde_json::{Value, json};

use crate::{descriptions::description_with_parameter, zoo};

fn assert_references_resolve(value: &Value, document: &Value) {
    if let Some(reference) = value["$ref"].as_str() {
        assert!(document.pointer(&reference[1..]).is_some(), "{reference}");
    }
    let inner = value
        .as_array()
        .into_iter()
        .flatten()
        .chain(value.as_object().into_iter().flat_map(|map| map.values()));
    inner.for_each(|inner| assert_references_resolve(inner, document));
}

#[test]
fn each_shape_of_method_has_its_operation() {
    let document = openapi(&[&zoo::contract()]);
    assert_references_resolve(&document, &document);
    let operation = |name: &str| &document["paths"][format!("/city.Zoo/{name}")]["post"];
    let media = |part: &Value| part["content"].as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    assert_eq!(operation("Admit")["description"], "Takes an animal in.");
    assert_eq!(
        operation("Weigh")["requestBody"]["content"]["application/json"]["schema"]["required"],
        json!(["id"])
    );
    assert_eq!(media(&operation("Admit")["responses"]["default"]), ["application/problem+json"]);
    assert_eq!(media(&operation("Watch")["responses"]["200"]), ["application/jsonl", "text/event-stream"]);
    assert_eq!(media(&operation("Feed")["requestBody"]), ["application/jsonl"]);
    assert!(operation("Ring")["responses"]["202"].is_object() && operation("Unlock").is_null());
    assert!(document["tags"][0]["description"].as_str().unwrap().contains("unlock works from Rust only"));
}

#[test]
fn a_caller_sees_nothing_of_the_methods_that_it_may_not_call() {
    let document = openapi_of(&[&zoo::contract()], |_, method| &*method.name == "watch");
    assert_references_resolve(&document, &document);
    let text = document.to_string();
    assert!(text.contains("grams") && !text.contains("Animal") && !text.contains("unlock"), "{text}");
}

#[test]
fn the_json_schema_has_the_parts_of_each_method() {
    let schema = json_schema(&zoo::contract());
    assert_references_resolve(&schema, &schema);
    assert_eq!(schema["$defs"]["Admit.error"], json!({ "$ref": "#/$defs/Diet" }));
    assert_eq!(schema["$defs"]["Feed.item"]["type"], "array");
}

#[test]
fn the_pattern_of_a_wide_integer_matches_exactly_what_is_accepted() {
    let bound = || (any::<i64>(), 0..64_u32).prop_map(|(bits, shift)| i128::from(bits >> shift));
    seeded::run(&(bound(), bound(), bound()), |(one, other, third)| {
        let (min, max) = (one.min(other.abs()), other.abs());
        let schema = json!({ "type": "integer", "format": "int64", "minimum": min, "maximum": max });
        let contract = Contract::new(description_with_parameter(schema, []), &Lock::default()).unwrap();
        let pattern =
            json_schema(&contract)["$defs"]["Get.arguments"]["properties"]["value"]["pattern"].take();
        let pattern = regex::Regex::new(pattern.as_str().unwrap()).unwrap();
        for number in [min - 1, min, min + 1, max - 1, max, max + 1, max / 10, min.midpoint(max), 0, third] {
            let arguments = json!({ "value": number.to_string() }).to_string();
            let is_accepted = zoo::to_mesh(&contract, "get", Part::Arguments, Form::Json, arguments).is_ok();
            let is_within = (min..=max).contains(&number);
            assert_eq!(
                (pattern.is_match(&number.to_string()), is_accepted),
                (is_within, is_within),
                "{number}: {pattern}"
            );
        }
    });
}
