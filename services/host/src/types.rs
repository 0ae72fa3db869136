//! The types of single values that a worker describes: the state of an entity, and the values of workflows. Pure.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use qmesh::{
    Codec,
    description::{Description, MethodDescription, TypeDescription},
};
use qmesh_schema::{Contract, Converter, Format, Lock, Part};
use qmesh_workflows::remote::JsonType;
use serde::Deserialize;
use serde_json::{Map, Value};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::pack::{Elements, decode};

/// Marks a description whose schemas come from a library of another language.
pub(crate) const PACKAGE_MARK: &str = "package";
/// Maximum cached types. Beyond it, all are dropped, and parsed again on demand.
const CACHED_MAX: usize = 1024;

/// A schema, as the answer of a contract's only method.
#[derive(Debug)]
pub(crate) struct SingleType(Contract);

/// The type of a value that a workflow stores as JSON, for the workers of one language.
#[derive(Debug)]
pub(crate) struct WorkflowType {
    single: SingleType,
    format: Format,
    id: u64,
}

/// The types that workers have sent as text.
#[derive(Default)]
pub(crate) struct Types(Mutex<BTreeMap<u64, Arc<WorkflowType>>>);

#[derive(Deserialize)]
struct TypeText {
    schema: Value,
    #[serde(default)]
    definitions: Map<String, Value>,
}

pub(crate) fn resolve(description: Description) -> Result<Contract, String> {
    Contract::new(description.with_marks(&[(PACKAGE_MARK, "")]), &Lock::default())
        .map_err(|why| why.to_string())
}

/// A type as Rust callers see it: any of theirs matches `_`.
pub(crate) fn untyped(schema: Value) -> TypeDescription {
    TypeDescription { rust: "_".to_owned(), schema: Some(schema) }
}

impl SingleType {
    pub(crate) fn new(schema: Value, definitions: Map<String, Value>) -> Result<Self, String> {
        let get = MethodDescription {
            name: "get".to_owned(),
            signature: "get() -> _".to_owned(),
            docs: String::new(),
            parameters: Vec::new(),
            upload: None,
            answer: untyped(schema),
            error: None,
            download: false,
            one_way: false,
            idempotent: false,
            exclusive: true,
        };
        let (service, methods) = ("qmesh.State".to_owned(), vec![get]);
        resolve(Description { service, methods, definitions, ..Description::default() }).map(Self)
    }

    /// Converts the value as [`Part::Answer`].
    pub(crate) fn converter(&self, codec: Codec) -> Converter<'_> {
        self.0.converter(&self.0.methods()[0]).with_codec(codec)
    }
}

impl WorkflowType {
    pub(crate) fn new(
        schema: Value,
        definitions: Map<String, Value>,
        format: Format,
    ) -> Result<Self, String> {
        let id = hash(&serde_json::json!([schema, definitions]).to_string(), format);
        Ok(Self { single: SingleType::new(schema, definitions)?, format, id })
    }

    /// # Errors
    /// The worker's value does not fit this type, or would not be read back as it is.
    pub(crate) fn to_json(&self, value: Bytes) -> Result<Value, String> {
        let encode = |codec, value| {
            self.single
                .converter(codec)
                .from_handler(Part::Answer, self.format, value)
                .map_err(|why| why.to_string())
        };
        let json =
            serde_json::from_slice(&encode(Codec::Json, value.clone())?).map_err(|why| why.to_string())?;
        // Only this codec distinguishes bytes from an array of numbers.
        let (before, after) = (encode(Codec::Exact, value)?, encode(Codec::Exact, self.read(&json)?)?);
        first_difference(before, after).map_or(Ok(json), |path| {
            Err(format!(
                "JSON would change `value{path}`; give bytes and integer keys a type, and pass integers of more than \
                 64 bits as strings"
            ))
        })
    }
}

impl JsonType for WorkflowType {
    fn id(&self) -> u64 {
        self.id
    }

    fn read(&self, json: &Value) -> Result<Bytes, String> {
        let converter = self.single.converter(Codec::Json);
        converter
            .to_handler(Part::Answer, self.format, json.to_string().into())
            .map_err(|why| why.to_string())
    }
}

impl Types {
    pub(crate) fn get(&self, text: &str, format: Format) -> Result<Arc<WorkflowType>, String> {
        let key = hash(text, format);
        if let Some(known) = self.0.lock().get(&key) {
            return Ok(Arc::clone(known));
        }
        let TypeText { schema, definitions } =
            serde_json::from_str(text).map_err(|why| format!("the type is malformed: {why}"))?;
        let parsed = Arc::new(WorkflowType::new(schema, definitions, format)?);
        let mut cached = self.0.lock();
        if cached.len() >= CACHED_MAX {
            cached.clear();
        }
        cached.insert(key, Arc::clone(&parsed));
        Ok(parsed)
    }
}

fn hash(text: &str, format: Format) -> u64 {
    xxh3_64_with_seed(text.as_bytes(), (format == Format::JsMessagePack).into())
}

/// The path at which two encoded values differ. The order of a map's entries does not count.
fn first_difference(one: Bytes, other: Bytes) -> Option<String> {
    if one == other {
        return None;
    }
    let (one, other) = (members(one), members(other));
    if one.is_empty() || one.keys().ne(other.keys()) {
        return Some(String::new());
    }
    let mut pairs = one.into_iter().zip(other.into_values());
    pairs.find_map(|((step, one), other)| Some(step + &first_difference(one, other)?))
}

/// The items of an array or the values of a map, by their step in a path.
fn members(value: Bytes) -> BTreeMap<String, Bytes> {
    if let Ok(items) = Elements::of_array(value.clone()).and_then(Elements::rest) {
        return items.into_iter().enumerate().map(|(index, item)| (format!("[{index}]"), item)).collect();
    }
    let entries = Elements::of_map(value).and_then(Elements::rest).unwrap_or_default();
    let step = |key| decode::<Value>(key).map_or_else(|_| format!("[{key:?}]"), |key| format!("[{key}]"));
    entries.as_chunks().0.iter().map(|[key, value]| (step(key), value.clone())).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pack::encode;

    fn stored(schema: &Value, value: &impl serde::Serialize) -> Result<Value, String> {
        WorkflowType::new(schema.clone(), Map::new(), Format::MessagePack).unwrap().to_json(encode(value))
    }

    #[test]
    fn a_value_that_json_would_change_is_refused_with_its_path() {
        let (any, bytes) = (json!({}), Bytes::from_static(b"x"));
        let value = json!({"z": [1, 2.5, null], "a": u64::MAX});
        assert_eq!(stored(&any, &value), Ok(value));
        assert!(stored(&json!({"type": "string", "contentEncoding": "base64"}), &bytes).is_ok());
        let error = stored(&any, &BTreeMap::from([("files", [bytes])])).unwrap_err();
        assert!(error.contains(r#"`value["files"][0]`"#), "{error}");
        assert!(stored(&any, &BTreeMap::from([(1, 2)])).is_err());
        assert!(stored(&any, &f64::NAN).is_err());
    }
}
