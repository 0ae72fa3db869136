//! The indexes of a worker's entities. Each is a path of fields, so that a backfill needs no worker. Pure.

use bytes::Bytes;
use qmesh_schema::{Format, untyped_from_exact};
use serde::Deserialize;
use serde_json::Value;

use crate::pack::{Elements, Fields, decode};

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Index {
    pub(crate) name: String,
    path: Vec<String>,
}

impl Index {
    /// Checks the path against the shape of the state, which has no references.
    pub(crate) fn check(&self, shape: &Value) -> Result<(), String> {
        let mut ends = Vec::new();
        follow_schema(shape, &self.path, &mut ends);
        let (name, path) = (&self.name, self.path.join("."));
        if ends.is_empty() {
            return Err(format!(
                "the index {name:?} needs the field `{path}`, which the state does not have"
            ));
        }
        let is_unfit = |end: &&Value| {
            end["type"] == "object" || end["type"] == "number" || end["contentEncoding"].is_string()
        };
        if ends.iter().any(is_unfit) {
            return Err(format!(
                "the index {name:?} needs strings, integers or booleans at `{path}`; keep such a value in a further field"
            ));
        }
        Ok(())
    }

    /// The values of a stored state.
    pub(crate) fn values(&self, state: &Bytes) -> Vec<String> {
        let state = untyped_from_exact(Format::MessagePack, state.clone());
        let mut values = Vec::new();
        // The runtime reports a panic as an index that fails.
        follow_value(state.expect("the host has converted the state"), &self.path, &mut values);
        values
    }
}

/// The text under which a value is indexed, as Rust displays it.
pub(crate) fn text_of(value: &[u8]) -> Option<String> {
    match decode(value).ok()? {
        Value::String(text) => Some(text),
        Value::Bool(flag) => Some(flag.to_string()),
        // JavaScript writes large integers as floats, which Rust displays without a fraction.
        Value::Number(number) if number.is_f64() => {
            number.as_f64().filter(|float| float.fract() == 0.0).map(|float| float.to_string())
        }
        Value::Number(integer) => Some(integer.to_string()),
        _ => None,
    }
}

fn follow_schema<'a>(schema: &'a Value, path: &[String], ends: &mut Vec<&'a Value>) {
    let lists = ["anyOf", "oneOf", "allOf", "prefixItems"].map(|keyword| schema[keyword].as_array());
    let items = schema.get("items").filter(|items| items.is_object());
    let inner = Vec::from_iter(lists.into_iter().flatten().flatten().chain(items));
    inner.iter().for_each(|inner| follow_schema(inner, path, ends));
    match path {
        [] => ends.extend(inner.is_empty().then_some(schema)),
        [field, rest @ ..] => {
            let of_map = schema.get("additionalProperties").filter(|values| values.is_object());
            if let Some(field) = schema["properties"].get(field).or(of_map) {
                follow_schema(field, rest, ends);
            }
        }
    }
}

fn follow_value(value: Bytes, path: &[String], values: &mut Vec<String>) {
    if let Ok(items) = Elements::of_array(value.clone()).and_then(Elements::rest) {
        return items.into_iter().for_each(|item| follow_value(item, path, values));
    }
    match path {
        [] => values.extend(text_of(&value)),
        // Another variant of a union need not be an object.
        [field, rest @ ..] => {
            Fields::of(value).iter().for_each(|it| follow_value(it.value(field), rest, values))
        }
    }
}

#[cfg(test)]
mod tests {
    use qmesh::Codec;
    use serde_json::json;

    use super::*;

    fn index(path: &str) -> Index {
        Index { name: "test".to_owned(), path: path.split('.').map(str::to_owned).collect() }
    }

    #[test]
    fn a_path_passes_through_lists_and_leaves_out_nulls() {
        let state = json!({"lines": [{"sku": "pear"}, {"sku": null}, 3, {"sku": [-7, true]}], "other": "x"});
        let state = Codec::Exact.encode(&state).unwrap().into();
        assert_eq!(index("lines.sku").values(&state), ["pear", "-7", "true"]);
        assert!(index("missing.sku").values(&state).is_empty());
    }

    #[test]
    fn a_path_must_end_at_scalars_that_have_one_text() {
        let line =
            json!({"type": "object", "properties": {"sku": {"type": "string"}, "kg": {"type": "number"}}});
        let shape = json!({"properties": {"lines": {"anyOf": [{"items": line}, {"type": "null"}]}}});
        assert_eq!(index("lines.sku").check(&shape), Ok(()));
        assert!(index("lines.typo").check(&shape).unwrap_err().contains("does not have"));
        for path in ["lines", "lines.kg"] {
            assert!(index(path).check(&shape).unwrap_err().contains("needs strings"));
        }
    }
}
