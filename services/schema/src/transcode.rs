//! Maps between the parts of an HTTP exchange and a method's JSON, according to an [`HttpRule`].
//!
//! This module only arranges values. [`Contract::to_mesh`](crate::Contract::to_mesh) checks them, as for
//! every other protocol.

use std::{collections::BTreeMap, fmt};

use bytes::Bytes;
use percent_encoding::percent_decode_str;
use prost_reflect::{FieldDescriptor, Kind};
use serde::{
    Deserializer as _,
    de::{self, MapAccess, Visitor},
};
use serde_json::{Value, value::RawValue};

use crate::{
    HttpRule, Part, ValueError,
    http_rules::{FieldPath, find_field, fits_in_url},
    types::from_descriptors::well_known,
};

/// The fields that the path and query of one request set.
#[derive(Debug)]
pub struct UrlFields {
    fields: Fields,
    /// The field that the body holds, if the route takes a body.
    body: Option<FieldPath>,
    /// Whether the request is a well-known type, which [`Form::Json`](crate::Form::Json) passes as the
    /// parameter `value`.
    is_well_known: bool,
}

/// The fields that a URL sets in one message, by number.
#[derive(Debug, Default)]
struct Fields(BTreeMap<u32, Entry>);

#[derive(Debug)]
struct Entry {
    field: FieldDescriptor,
    /// The values of a scalar field. Empty for a message.
    values: Vec<Value>,
    /// The fields of a message.
    inner: Fields,
}

/// Passes each member of a JSON object to a function, without building a tree.
struct Members<F>(F);

// === impl HttpRule ===

impl HttpRule {
    /// Reads the fields in a percent-encoded path and query.
    ///
    /// # Errors
    /// The path does not match, a value is not UTF-8, or a parameter is not a field that a query can set.
    pub fn read_url(&self, path: &str, query: &str) -> Result<UrlFields, ValueError> {
        let values = self.template.capture(path);
        let values = values.ok_or_else(|| ValueError::new(format!("the path does not match {self}")))?;
        let mut fields = Fields::default();
        for ((field, variable), value) in self.variables.iter().zip(&self.template.variables).zip(values) {
            fields.insert(field, value).map_err(|error| error.within(&variable.field))?;
        }
        let decode = |text: &str| percent_decode_str(&text.replace('+', " ")).collect::<Vec<_>>();
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            let (name, value) = (String::from_utf8_lossy(&decode(name)).into_owned(), decode(value));
            // Google's client libraries add this parameter to ask for JSON.
            if name == "$alt" && value.starts_with(b"json") {
                continue;
            }
            let inserted = self.query_field(&name).and_then(|field| fields.insert(&field, value));
            inserted.map_err(|error| error.within(&name))?;
        }
        Ok(UrlFields { fields, body: self.body.clone(), is_well_known: well_known(&self.request).is_some() })
    }

    fn query_field(&self, name: &str) -> Result<FieldPath, ValueError> {
        let field = find_field(&self.request, name).map_err(ValueError::new)?;
        let problem = if self.variables.contains(&field) {
            "the path already sets this field"
        } else if self.binds(&field) {
            "this field belongs in the body, not in the URL"
        } else if !field.last().is_some_and(fits_in_url) {
            "a parameter cannot hold a message or a map; set the fields of a message as in `outer.inner=1`"
        } else {
            return Ok(field);
        };
        Err(ValueError::new(problem))
    }

    /// Selects the rule's `response_body` from a response in [`Form::Json`](crate::Form::Json). A field that
    /// is not set is `null`.
    ///
    /// # Errors
    /// The response is not a JSON object.
    pub fn response_body(&self, response: Bytes) -> Result<Bytes, ValueError> {
        self.response_body.iter().try_fold(response, |json, field| {
            let mut selected = Bytes::from_static(b"null");
            for_each_member(&json, |key, value| {
                if key == field.json_name() {
                    selected = json.slice_ref(value.get().as_bytes());
                }
                Ok(())
            })?;
            Ok(selected)
        })
    }
}

// === impl UrlFields ===

impl UrlFields {
    /// Combines the fields with a request body, or with one line of it. Returns the arguments or an upload
    /// item, as `part` selects, in [`Form::Json`](crate::Form::Json). The path overrides the body.
    ///
    /// # Errors
    /// The body is not JSON, or the route takes no body.
    pub fn with_body(&self, part: Part, body: &[u8]) -> Result<Bytes, ValueError> {
        let message = match (&self.body, body.trim_ascii()) {
            (_, b"") | (None, b"{}") => b"{}".to_vec(),
            (None, _) => return Err(ValueError::new("this route takes no body; set the fields in the URL")),
            (Some(path), body) => {
                let is_value = path.is_empty() && self.is_well_known && part == Part::Arguments;
                let keys = path.iter().map(FieldDescriptor::json_name).chain(is_value.then_some("value"));
                nest(keys, serde_json::from_slice(body).map_err(not_json)?)
            }
        };
        if self.fields.0.is_empty() {
            return Ok(message.into());
        }
        let mut merged = Vec::with_capacity(message.len());
        self.fields.write(&message, &mut merged)?;
        Ok(merged.into())
    }
}

// === impl Fields ===

impl Fields {
    fn insert(&mut self, path: &[FieldDescriptor], text: Vec<u8>) -> Result<(), ValueError> {
        let (field, rest) = path.split_first().expect("a path in a URL names a field");
        let new = || Entry { field: field.clone(), values: Vec::new(), inner: Self::default() };
        let entry = self.0.entry(field.number()).or_insert_with(new);
        if !rest.is_empty() {
            return entry.inner.insert(rest, text);
        }
        if !field.is_list() && !entry.values.is_empty() {
            return Err(ValueError::new("the field takes one value, but the URL has several"));
        }
        let text = String::from_utf8(text).map_err(|_invalid| ValueError::new("the value is not UTF-8"))?;
        entry.values.push(scalar(&field.kind(), text));
        Ok(())
    }

    /// Writes an object with these fields and the other members of `object`.
    fn write(&self, object: &[u8], out: &mut Vec<u8>) -> Result<(), ValueError> {
        out.push(b'{');
        let mut unwritten: BTreeMap<_, _> = self.0.iter().collect();
        for_each_member(object, |key, value| {
            let is_named = |entry: &&Entry| [entry.field.json_name(), entry.field.name()].contains(&key);
            write_key(key, out);
            let Some(entry) = self.0.values().find(is_named) else {
                out.extend_from_slice(value.get().as_bytes());
                return Ok(());
            };
            unwritten.remove(&entry.field.number());
            entry.write(value.get().as_bytes(), out)
        })?;
        for entry in unwritten.into_values() {
            write_key(entry.field.json_name(), out);
            entry.write(b"null", out)?;
        }
        out.push(b'}');
        Ok(())
    }
}

// === impl Entry ===

impl Entry {
    /// Writes the field's value. `in_body` is its JSON in the body, which only a message keeps.
    fn write(&self, in_body: &[u8], out: &mut Vec<u8>) -> Result<(), ValueError> {
        match &self.values[..] {
            [] => {
                return self.inner.write(in_body, out).map_err(|error| error.within(self.field.json_name()));
            }
            [value] if !self.field.is_list() => serde_json::to_writer(out, value),
            values => serde_json::to_writer(out, values),
        }
        .expect("JSON can be written to memory");
        Ok(())
    }
}

/// Converts a URL's text to Protobuf's JSON, which accepts every number as a string.
fn scalar(kind: &Kind, text: String) -> Value {
    let is = |name: &str| kind.as_message().is_some_and(|message| message.full_name() == name);
    match kind {
        Kind::Enum(_) => text.parse::<i32>().map_or_else(|_name| text.into(), Value::from),
        _ if *kind == Kind::Bool || is("google.protobuf.BoolValue") => {
            text.parse::<bool>().map_or_else(|_other| text.into(), Value::from)
        }
        // A mask in a URL often has the names from the `.proto` file, but its JSON needs camel case.
        // An underscore that camel case cannot express stays, so that the mask is rejected and not misread.
        _ if is("google.protobuf.FieldMask") => {
            let mut words = text.split('_');
            let first = words.next().unwrap_or_default().to_owned();
            let append = |mut mask: String, word: &str| {
                let mut letters = word.chars();
                let Some(first) = letters.next().filter(char::is_ascii_lowercase) else {
                    return mask + "_" + word;
                };
                mask.push(first.to_ascii_uppercase());
                mask + letters.as_str()
            };
            words.fold(first, append).into()
        }
        _ => text.into(),
    }
}

/// Wraps a value in one object for each key, outermost first.
fn nest<'a>(keys: impl Iterator<Item = &'a str>, value: &RawValue) -> Vec<u8> {
    let (mut out, mut ends) = (Vec::new(), Vec::new());
    for key in keys {
        out.push(b'{');
        write_key(key, &mut out);
        ends.push(b'}');
    }
    [&out, value.get().as_bytes(), &ends].concat()
}

fn write_key(key: &str, out: &mut Vec<u8>) {
    if out.last() != Some(&b'{') {
        out.push(b',');
    }
    serde_json::to_writer(&mut *out, key).expect("JSON can be written to memory");
    out.push(b':');
}

/// Calls `each` with the members of an object. `null` has no members.
fn for_each_member<'a>(
    json: &'a [u8],
    mut each: impl FnMut(&str, &'a RawValue) -> Result<(), ValueError>,
) -> Result<(), ValueError> {
    if json == b"null" {
        return Ok(());
    }
    if !json.starts_with(b"{") {
        return Err(ValueError::new("expected an object"));
    }
    let mut result = Ok(());
    let members = Members(|key: &str, value: &'a RawValue| {
        result = each(key, value);
        result.is_ok()
    });
    let read = serde_json::Deserializer::from_slice(json).deserialize_map(members);
    result?;
    read.map_err(not_json)
}

fn not_json(error: serde_json::Error) -> ValueError {
    ValueError::new(format!("the body is not JSON: {error}"))
}

// === impl Members ===

impl<'de, F: FnMut(&str, &'de RawValue) -> bool> Visitor<'de> for Members<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<(), A::Error> {
        while let Some((key, value)) = map.next_entry::<String, &RawValue>()? {
            if !(self.0)(&key, value) {
                return Err(de::Error::custom("a member is invalid"));
            }
        }
        Ok(())
    }
}
