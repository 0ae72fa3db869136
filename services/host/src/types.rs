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
        let converter = self.single.converter(Codec::Json);
        let text = converter.from_handler(Part::Answer, self.format, value).map_err(|why| why.to_string())?;
        let json = serde_json::from_slice(&text).map_err(|why| why.to_string())?;
        if has_wide_integer(&text) {
            return Err(
                "it has an integer of more than 64 bits, which a run cannot store; use a string".to_owned()
            );
        }
        Ok(json)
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

/// Whether valid JSON has an integer that a [`Value`] would round to a float.
fn has_wide_integer(json: &[u8]) -> bool {
    let (mut is_in_string, mut is_escaped) = (false, false);
    let ends_number = |byte: &u8| {
        let was_in_string = is_in_string;
        is_in_string ^= *byte == b'"' && !is_escaped;
        is_escaped = is_in_string && *byte == b'\\' && !is_escaped;
        was_in_string || !b"0123456789+-.eE".contains(byte)
    };
    json.split(ends_number).filter_map(|number| str::from_utf8(number).ok()).any(|number| {
        let digits = number.strip_prefix('-').unwrap_or(number);
        let is_integer = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        is_integer && number.parse::<u64>().is_err() && number.parse::<i64>().is_err()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_integers_beyond_64_bits_are_wide() {
        let wide = "18446744073709551616";
        assert!(has_wide_integer(format!(r#"{{"a\"":[1,{wide}]}}"#).as_bytes()));
        assert!(has_wide_integer(b"-9223372036854775809"));
        assert!(!has_wide_integer(
            format!(r#"["\"{wide}",{wide}.0,18446744073709551615,-1,true]"#).as_bytes()
        ));
    }
}
