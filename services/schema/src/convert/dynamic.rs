//! Protobuf's JSON, which prost-reflect reads and writes.

use std::{collections::BTreeMap, io};

use prost::Message;
use prost_reflect::{DeserializeOptions, DynamicMessage, MessageDescriptor, SerializeOptions};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{ser::Formatter, value::RawValue};

use super::{
    Form, VALUE_DEPTH_MAX, ValueError, excerpt,
    json_reader::{not_json, unknown_field},
    too_deep,
};

/// Maximum nesting of `google.protobuf.Any`, since prost-reflect decodes a copy at each level. Deeper values
/// are rejected.
const ANY_DEPTH_MAX: usize = 16;

/// A JSON formatter that writes compact JSON, and fails if objects are nested too deeply. prost limits the
/// depth of one message, but restarts its count inside each `Any`.
#[derive(Debug, Default)]
pub struct Shallow {
    /// For each open object, whether it is an `Any`.
    objects: Vec<bool>,
}

/// Converts a JSON message to its binary form. Unknown fields are ignored, as in the binary form.
pub(super) fn read(descriptor: &MessageDescriptor, json: &[u8]) -> Result<Vec<u8>, ValueError> {
    let (mut reader, mut track) =
        (serde_json::Deserializer::from_slice(json), serde_path_to_error::Track::new());
    let tracked = serde_path_to_error::Deserializer::new(&mut reader, &mut track);
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    match DynamicMessage::deserialize_with_options(descriptor.clone(), tracked, &options) {
        Ok(message) => reader.end().map(|()| message.encode_to_vec()).map_err(not_json),
        Err(error) if error.is_data() => {
            let (path, problem) = (track.path().to_string(), error.to_string());
            // Truncate the problem, because it quotes the value, which can be long.
            let problem = problem[..problem.floor_char_boundary(300)].to_owned();
            Err(ValueError { path: if path == "." { String::new() } else { excerpt(&path) }, problem })
        }
        Err(error) => Err(not_json(error)),
    }
}

/// Like [`read`], treating the request's fields as parameters. An unknown parameter is rejected, since the
/// call would otherwise run with a default in place of a misspelled value.
pub(super) fn read_parameters(descriptor: &MessageDescriptor, json: &[u8]) -> Result<Vec<u8>, ValueError> {
    let message = read(descriptor, json)?;
    // Skip the check for well-known types, which have their own JSON forms.
    if descriptor.package_name() == "google.protobuf" {
        return Ok(message);
    }
    let parameters: BTreeMap<String, IgnoredAny> = serde_json::from_slice(json).map_err(not_json)?;
    let is_known = |name: &str| {
        descriptor.get_field_by_json_name(name).is_some()
            || descriptor.get_field_by_name(name).is_some()
            || descriptor.get_extension_by_json_name(name).is_some()
    };
    let Some(unknown) = parameters.keys().find(|name| !is_known(name)) else { return Ok(message) };
    let fields: Vec<_> = descriptor.fields().map(|field| field.json_name().to_owned()).collect();
    Err(unknown_field(unknown, fields.iter()))
}

/// Like [`read`], for the message under the key `value`.
pub(super) fn read_value(descriptor: &MessageDescriptor, json: &[u8]) -> Result<Vec<u8>, ValueError> {
    #[derive(Deserialize)]
    #[serde(expecting = "an object with the field `value`")]
    struct Arguments<'a> {
        #[serde(borrow)]
        value: &'a RawValue,
    }
    let Arguments { value } =
        serde_json::from_slice(json).map_err(|error| ValueError::new(excerpt(&error.to_string())))?;
    read(descriptor, value.get().as_bytes()).map_err(|error| error.within("value"))
}

/// Converts a binary message to JSON. [`Form::Json`] also includes fields that have their default value.
pub(super) fn write(descriptor: &MessageDescriptor, bytes: &[u8], form: Form) -> Result<Vec<u8>, ValueError> {
    let message = DynamicMessage::decode(descriptor.clone(), bytes)
        .map_err(|error| ValueError::new(error.to_string()))?;
    let options = SerializeOptions::new().skip_default_fields(form == Form::ProtoJson);
    let mut writer = serde_json::Serializer::with_formatter(Vec::new(), Shallow::default());
    message
        .serialize_with_options(&mut writer, &options)
        .map_err(|error| ValueError::new(error.to_string()))?;
    Ok(writer.into_inner())
}

// === impl Shallow ===

impl Formatter for Shallow {
    fn begin_object<W: io::Write + ?Sized>(&mut self, writer: &mut W) -> io::Result<()> {
        if self.objects.len() == VALUE_DEPTH_MAX {
            return Err(io::Error::other(too_deep()));
        }
        self.objects.push(false);
        writer.write_all(b"{")
    }

    fn end_object<W: io::Write + ?Sized>(&mut self, writer: &mut W) -> io::Result<()> {
        self.objects.pop();
        writer.write_all(b"}")
    }

    fn write_string_fragment<W: io::Write + ?Sized>(&mut self, writer: &mut W, text: &str) -> io::Result<()> {
        if text == "@type"
            && let Some(is_any) = self.objects.last_mut()
        {
            *is_any = true;
            if self.objects.iter().filter(|is_any| **is_any).count() > ANY_DEPTH_MAX {
                return Err(io::Error::other(format!(
                    "`Any` is nested more than {ANY_DEPTH_MAX} levels deep"
                )));
            }
        }
        writer.write_all(text.as_bytes())
    }
}
