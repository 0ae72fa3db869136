//! Merges a type's deserialization schema (`read`) with its serialization schema (`written`).
//!
//! The two differ for fields with defaults, fields skipped in one direction, and every `Option`. Each type
//! still gets one definition, which accepts both forms. A definition therefore does not change when a type
//! that was only returned becomes a parameter.

use serde_json::{Map, Value, json};

/// Keywords that do not affect validation.
const ANNOTATIONS: [&str; 7] =
    ["title", "description", "default", "examples", "deprecated", "readOnly", "writeOnly"];

/// Returns a schema that accepts the values of both schemas.
pub(super) fn schemas(read: Value, written: Value) -> Value {
    match (read, written) {
        (read, written) if read == written => read,
        (Value::Object(read), Value::Object(written)) => {
            keywords(&read, &written).map_or_else(|| json!({ "anyOf": [read, written] }), Value::Object)
        }
        (read, written) => json!({ "anyOf": [read, written] }),
    }
}

/// Merges definitions or properties. A name that only one side has keeps its schema.
pub(super) fn by_name(mut read: Map<String, Value>, written: Map<String, Value>) -> Map<String, Value> {
    for (name, written) in written {
        match read.get_mut(&name) {
            Some(read) => *read = schemas(read.take(), written),
            None => drop(read.insert(name, written)),
        }
    }
    read
}

/// Merges two schemas keyword by keyword. `None` if they have different shapes.
fn keywords(read: &Map<String, Value>, written: &Map<String, Value>) -> Option<Map<String, Value>> {
    let mut merged = Map::new();
    for name in read.keys().chain(written.keys().filter(|name| !read.contains_key(*name))) {
        let value = match (name.as_str(), read.get(name), written.get(name)) {
            (_, Some(read), Some(written)) if read == written => read.clone(),
            (name, read, written) if ANNOTATIONS.contains(&name) => read.or(written)?.clone(),
            ("required", Some(Value::Array(read)), Some(Value::Array(written))) => {
                read.iter().filter(|name| written.contains(name)).cloned().collect()
            }
            ("required", ..) => continue,
            ("properties", read, written) => {
                let object =
                    |side: Option<&Value>| side.and_then(Value::as_object).cloned().unwrap_or_default();
                by_name(object(read), object(written)).into()
            }
            ("items" | "additionalProperties", Some(read), Some(written)) => {
                schemas(read.clone(), written.clone())
            }
            ("patternProperties", Some(Value::Object(read)), Some(Value::Object(written))) => {
                by_name(read.clone(), written.clone()).into()
            }
            ("type", Some(Value::Array(read)), Some(written)) if read.contains(written) => {
                read.clone().into()
            }
            ("enum", Some(Value::Array(read)), Some(Value::Array(written))) => {
                let mut names = read.clone();
                for name in written {
                    if !names.contains(name) {
                        names.push(name.clone());
                    }
                }
                names.into()
            }
            ("oneOf", Some(Value::Array(read)), Some(Value::Array(written))) => {
                variants(read, written).into()
            }
            ("anyOf" | "allOf" | "prefixItems", Some(Value::Array(read)), Some(Value::Array(written)))
                if read.len() == written.len() =>
            {
                read.iter()
                    .zip(written)
                    .map(|(read, written)| schemas(read.clone(), written.clone()))
                    .collect()
            }
            _ => return None,
        };
        merged.insert(name.clone(), value);
    }
    Some(merged)
}

/// Merges the variants of an enum by their names.
fn variants(read: &[Value], written: &[Value]) -> Vec<Value> {
    let mut merged = read.to_vec();
    for written in written {
        match merged.iter_mut().find(|read| variant_name(read) == variant_name(written)) {
            Some(read) => *read = schemas(read.take(), written.clone()),
            None => merged.push(written.clone()),
        }
    }
    merged
}

/// Returns the name of a variant: its constant value, its tag, or its only key. Returns `None` for the branch
/// that lists all undocumented unit variants.
fn variant_name(variant: &Value) -> Option<&Value> {
    let tag = || variant.get("properties")?.as_object()?.values().find_map(|field| field.get("const"));
    variant.get("const").or_else(tag).or_else(|| variant.get("required")?.get(0))
}
