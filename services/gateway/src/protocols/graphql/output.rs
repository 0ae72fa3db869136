//! Writes a GraphQL response by applying a plan's selections to the methods' JSON results.

mod members;

use std::sync::Arc;

use bytes::Bytes;
use qmesh::Code;
use qmesh_schema::{
    JsonText, ValueError,
    graphql::{Kind, Scalar, Schema, Source, Type},
};
use serde::Serialize;

use self::members::Members;
use super::{
    error::Error,
    plan::{PlannedField, Target},
};
use crate::dispatch::status::Status;

/// Maximum response size, because aliases can multiply a result. Beyond it, the root field becomes null, with
/// an error.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Maximum type mismatch errors per response. Further mismatched values become null without an error.
const MISMATCHES_MAX: usize = 16;
/// How many times, on average, each byte of a method's result may be read: once per nesting level and alias.
/// Beyond it, the root field becomes null, with an error.
const RESULT_READS_MAX: usize = 64;
/// The bytes that may be read for any result, regardless of its length.
const BASE_READ_BYTES: usize = 64 << 20;

/// The result of one top-level field: its JSON, or its call's error.
pub(super) type PartResult = Result<Bytes, Arc<Status>>;

struct Output<'a> {
    schema: &'a Schema,
    json: Vec<u8>,
    errors: Vec<Error>,
    /// The path of the value being written.
    path: Vec<PathSegment<'a>>,
    mismatches: usize,
    /// How many more bytes of the current result may be read.
    reads_left: usize,
}

enum PathSegment<'a> {
    Key(&'a PlannedField),
    Index(usize),
}

/// The reason a value was not written.
enum WriteError {
    /// The value does not match its type. The nearest enclosing nullable value becomes null.
    Mismatch,
    /// The response has reached its size limit. The top-level field becomes null.
    Full,
    /// Aliases select parts of the result too often. The top-level field becomes null.
    TooManyReads,
}

impl From<ValueError> for WriteError {
    fn from(_: ValueError) -> Self {
        Self::Mismatch
    }
}

/// Builds the response from the result of each part (top-level field). `live` is the field that encloses the
/// parts of a live query.
pub(super) fn response(
    schema: &Schema,
    live: Option<&PlannedField>,
    parts: &[PlannedField],
    results: &[PartResult],
) -> Vec<u8> {
    let json = Vec::with_capacity(256);
    let mut output =
        Output { schema, json, errors: Vec::new(), path: Vec::new(), mismatches: 0, reads_left: 0 };
    output.put(r#"{"data":{"#);
    if let Some(live) = live {
        output.key(0, live);
        output.put("{");
    }
    for (index, (part, result)) in parts.iter().zip(results).enumerate() {
        output.key(index, part);
        output.part(part, result);
        output.path.pop();
    }
    output.put(if live.is_some() { "}}" } else { "}" });
    if !output.errors.is_empty() {
        let errors = std::mem::take(&mut output.errors);
        output.put(r#","errors":"#);
        output.put_json(&errors);
    }
    output.put("}");
    output.json
}

impl<'a> Output<'a> {
    fn part(&mut self, part: &'a PlannedField, result: &PartResult) {
        let (length, depth) = (self.json.len(), self.path.len());
        let error = match (result, part.field(self.schema)) {
            (Err(status), _) => Error::from(&**status),
            (Ok(_), None) if part.target == Target::TypeName => return self.type_name(part),
            (Ok(json), None) if length + json.len() > RESPONSE_BYTES_MAX => Error::unsendable_result(
                Code::ResourceExhausted,
                format!("the response would exceed {RESPONSE_BYTES_MAX} bytes"),
            ),
            (Ok(json), None) => return self.json.extend_from_slice(json),
            (Ok(json), Some(field)) => match self.result(json, &field.ty, &part.children) {
                Ok(()) => return,
                Err(error) => error,
            },
        };
        self.json.truncate(length);
        self.path.truncate(depth);
        self.put("null");
        self.report(error);
    }

    /// Writes the result of a method.
    fn result(&mut self, json: &[u8], ty: &Type, children: &'a [PlannedField]) -> Result<(), Error> {
        let value = JsonText::parse(json).map_err(|error| {
            Error::unsendable_result(Code::Internal, format!("the answer cannot be read: {error}"))
        })?;
        self.reads_left = json.len().saturating_mul(RESULT_READS_MAX).saturating_add(BASE_READ_BYTES);
        self.value(Some(value), ty, children).map_err(|error| {
            let why = match error {
                WriteError::TooManyReads => "its result is selected too often; use fewer aliases".to_owned(),
                WriteError::Full | WriteError::Mismatch => {
                    format!("the response would exceed {RESPONSE_BYTES_MAX} bytes")
                }
            };
            Error::unsendable_result(Code::ResourceExhausted, format!("the method has run, but {why}"))
        })
    }

    /// Writes a value of type `ty`. `None` is a value that the JSON omits.
    fn value(
        &mut self,
        value: Option<JsonText<'_>>,
        ty: &Type,
        children: &'a [PlannedField],
    ) -> Result<(), WriteError> {
        if self.json.len() > RESPONSE_BYTES_MAX {
            return Err(WriteError::Full);
        }
        match (ty, value) {
            (Type::Optional(_) | Type::Omissible(_), None) => self.put("null"),
            (Type::Optional(_), Some(value)) if value.as_str() == "null" => self.put("null"),
            (Type::Optional(inner) | Type::Omissible(inner), _) => {
                let (length, depth) = (self.json.len(), self.path.len());
                match self.value(value, inner, children) {
                    Err(WriteError::Mismatch) => {
                        self.json.truncate(length);
                        self.path.truncate(depth);
                        self.put("null");
                    }
                    written => return written,
                }
            }
            (Type::Scalar(Scalar::Unit | Scalar::Empty), _) => self.put("true"),
            (Type::Scalar(scalar), Some(value)) if matches_scalar(*scalar, value) => self.put(value.as_str()),
            (Type::List(item), Some(items)) if items.as_str().starts_with('[') => {
                self.list(items, |output, _, value| output.value(Some(value), item, children))?;
            }
            (Type::Map(entry), Some(entries)) if entries.as_str().starts_with('{') => {
                self.list(entries, |output, key, value| output.entry(entry, key, value, children))?;
            }
            (Type::Named(definition_index), Some(value)) => {
                let definition = &self.schema.definitions[*definition_index];
                self.count_read(value)?;
                let members = Members::of(value, definition)?;
                if definition.kind == Kind::Object {
                    return self.object(children, |source| members.read(source));
                }
                let found = definition.fields.iter().find(|field| members.read(&field.source).is_some());
                let found = found.ok_or_else(|| self.mismatch(ty))?;
                self.put_json(&found.name);
            }
            _ => return Err(self.mismatch(ty)),
        }
        Ok(())
    }

    /// Writes the members of a JSON array or object as a list.
    fn list(
        &mut self,
        json: JsonText<'_>,
        mut write: impl FnMut(&mut Self, &str, JsonText<'_>) -> Result<(), WriteError>,
    ) -> Result<(), WriteError> {
        self.count_read(json)?;
        self.put("[");
        let mut index = 0;
        json.try_for_each(|key, value| {
            self.put(if index == 0 { "" } else { "," });
            self.path.push(PathSegment::Index(index));
            write(self, key, value)?;
            self.path.pop();
            index += 1;
            Ok::<_, WriteError>(())
        })?;
        self.put("]");
        Ok(())
    }

    fn count_read(&mut self, json: JsonText<'_>) -> Result<(), WriteError> {
        self.reads_left = self.reads_left.checked_sub(json.as_str().len()).ok_or(WriteError::TooManyReads)?;
        Ok(())
    }

    fn entry(
        &mut self,
        entry: &Type,
        key: &str,
        value: JsonText<'_>,
        children: &'a [PlannedField],
    ) -> Result<(), WriteError> {
        let key_type = entry.definition().map(|entry| &self.schema.definitions[entry].fields[0].ty);
        let key = match key_type {
            Some(Type::Scalar(Scalar::Int | Scalar::UInt32)) => key.to_owned(),
            _ => serde_json::to_string(key).expect("a string serializes"),
        };
        let key = JsonText::parse(key.as_bytes())?;
        self.object(children, |source| Some(if *source == Source::Position(0) { key } else { value }))
    }

    fn object<'j>(
        &mut self,
        children: &'a [PlannedField],
        read: impl Fn(&Source) -> Option<JsonText<'j>>,
    ) -> Result<(), WriteError> {
        self.put("{");
        for (index, selected) in children.iter().enumerate() {
            self.key(index, selected);
            match selected.field(self.schema) {
                Some(field) => self.value(read(&field.source), &field.ty, &selected.children)?,
                None => self.type_name(selected),
            }
            self.path.pop();
        }
        self.put("}");
        if self.json.len() > RESPONSE_BYTES_MAX { Err(WriteError::Full) } else { Ok(()) }
    }

    /// Starts a field. GraphQL names need no escaping.
    fn key(&mut self, index: usize, selected: &'a PlannedField) {
        self.put(if index == 0 { "\"" } else { ",\"" });
        self.put(&selected.key);
        self.put("\":");
        self.path.push(PathSegment::Key(selected));
    }

    fn type_name(&mut self, selected: &PlannedField) {
        self.put_json(&self.schema.definitions[selected.parent].name);
    }

    fn mismatch(&mut self, ty: &Type) -> WriteError {
        self.mismatches += 1;
        if self.mismatches <= MISMATCHES_MAX {
            let text =
                // `written` formats the type in GraphQL syntax.
                format!("the method returned a value that is not a valid `{}`", self.schema.written(ty));
            self.report(Error::unsendable_result(Code::Internal, text));
        }
        WriteError::Mismatch
    }

    fn report(&mut self, error: Error) {
        let (mut path, mut at) = (Vec::new(), None);
        for step in &self.path {
            path.push(match step {
                PathSegment::Key(selected) => {
                    at = Some(selected.at);
                    selected.key.as_str().into()
                }
                PathSegment::Index(index) => (*index).into(),
            });
        }
        self.errors.push(at.into_iter().fold(error.with_path(path), Error::at));
    }

    fn put(&mut self, text: &str) {
        self.json.extend_from_slice(text.as_bytes());
    }

    fn put_json(&mut self, value: &impl Serialize) {
        serde_json::to_writer(&mut self.json, value).expect("JSON can be written to memory");
    }
}

/// Whether a value has the JSON type of a scalar. The contract has already checked the ranges. A non-finite
/// float fails, because it does not arrive as a number.
fn matches_scalar(scalar: Scalar, value: JsonText<'_>) -> bool {
    let first = value.as_str().as_bytes()[0];
    match scalar {
        Scalar::Json | Scalar::Unit | Scalar::Empty => true,
        Scalar::Boolean => matches!(first, b't' | b'f'),
        Scalar::Int | Scalar::UInt32 | Scalar::Float => matches!(first, b'-' | b'0'..=b'9'),
        Scalar::Int64
        | Scalar::UInt64
        | Scalar::Int128
        | Scalar::UInt128
        | Scalar::String
        | Scalar::Bytes => first == b'"',
    }
}
