//! Converts values between the formats of external clients and the mesh codec.

mod dynamic;
mod json_reader;
mod json_to_json;
mod json_to_protobuf;
mod octets;
mod protobuf_to_json;
mod whole;

use std::fmt;

use bytes::Bytes;
use prost_reflect::MessageDescriptor;

pub use self::dynamic::Shallow;
use self::json_reader::Direction;
pub(crate) use self::json_reader::FLOAT_LIMIT;
use crate::{
    Contract, Method,
    protobuf::{ARGUMENTS, ITEM},
    types::{Record, Type, from_descriptors::well_known},
};

/// Maximum nesting of a value in an external call or its reply. Deeper values are rejected.
const VALUE_DEPTH_MAX: usize = 100;
/// Maximum size of the JSON converted from one Protobuf message, which can grow because omitted fields take
/// no space in Protobuf. Larger values are rejected.
const CONVERTED_BYTES_MAX: usize = 64 << 20;

/// Identifies one of the values in a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The arguments, as one object or message. Empty input means no arguments.
    Arguments,
    /// An item of the stream that the method takes.
    UploadItem,
    /// The reply (called the answer in this crate), or an item of the stream that the method returns.
    Answer,
    /// The service's own error.
    Error,
}

/// The format in which an external client encodes values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// A binary message of [`Contract::protobuf`].
    Protobuf,
    /// The same message in Protobuf's JSON mapping.
    ProtoJson,
    /// JSON as [`types`](crate::types) shows it, on one line. Wide integers are strings, and are
    /// also read as numbers. Bytes are base64.
    Json,
}

/// A value that does not fit its type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueError {
    /// The path to the value, such as `items[2].sku`. Empty for the top-level value.
    pub path: String,
    /// A description of the problem.
    pub problem: String,
}

/// The content of one part of a call.
#[derive(Clone, Copy)]
enum Content<'a> {
    Parameters(&'a Record),
    Value(&'a Type),
}

// === impl Contract ===

impl Contract {
    /// Validates a value from an external client and encodes it in [the mesh codec](Self::codec). A Protobuf
    /// message for a Protobuf service passes through unparsed.
    ///
    /// # Errors
    /// The value does not fit its type or exceeds a limit, or the method has no such part.
    pub fn to_mesh(
        &self,
        method: &Method,
        part: Part,
        from: Form,
        bytes: Bytes,
    ) -> Result<Bytes, ValueError> {
        let takes_protobuf = self.description().protobuf.is_some();
        if part == Part::Arguments && method.upload && !method.opens_with_arguments {
            // The request message is the item type, so there are no arguments.
            return Ok(if takes_protobuf { Bytes::new() } else { Bytes::from_static(b"{}") });
        }
        let is_empty = part == Part::Arguments && from != Form::Protobuf && bytes.trim_ascii().is_empty();
        let bytes = if is_empty { Bytes::from_static(b"{}") } else { bytes };
        let (content, types) = (content(method, part)?, self.types());
        let read =
            |message: &[u8]| protobuf_to_json::convert(types, content, envelope(method, part), message);
        let converted = match from {
            Form::Protobuf if takes_protobuf => return Ok(bytes),
            Form::Protobuf => read(&bytes)?,
            Form::Json if !takes_protobuf => {
                json_to_json::convert(types, content, Direction::ToMesh, &bytes)?
            }
            Form::Json if is_one_parameter(method, part)? => {
                dynamic::read_value(message(method, part)?, &bytes)?
            }
            Form::Json if part == Part::Arguments => {
                dynamic::read_parameters(message(method, part)?, &bytes)?
            }
            Form::Json | Form::ProtoJson if takes_protobuf => dynamic::read(message(method, part)?, &bytes)?,
            Form::Json | Form::ProtoJson => read(&dynamic::read(message(method, part)?, &bytes)?)?,
        };
        Ok(converted.into())
    }

    /// Converts a value from the mesh to a client's format. Fields that are not in the contract are dropped,
    /// unless a Protobuf message passes through unparsed.
    ///
    /// # Errors
    /// The value does not fit its type or exceeds a limit, or the method has no such part.
    pub fn from_mesh(
        &self,
        method: &Method,
        part: Part,
        to: Form,
        bytes: Bytes,
    ) -> Result<Bytes, ValueError> {
        let (content, types) = (content(method, part)?, self.types());
        let takes_protobuf = self.description().protobuf.is_some();
        let bytes = match part {
            Part::Answer if method.one_way && takes_protobuf => Bytes::new(),
            Part::Answer if method.one_way => Bytes::from_static(b"null"),
            _ => bytes,
        };
        let write = || json_to_protobuf::convert(types, content, envelope(method, part), &bytes);
        let converted = match to {
            Form::Protobuf if takes_protobuf => return Ok(bytes),
            Form::Protobuf => write()?,
            Form::ProtoJson if takes_protobuf => dynamic::write(message(method, part)?, &bytes, to)?,
            Form::ProtoJson => dynamic::write(message(method, part)?, &write()?, to)?,
            Form::Json if !takes_protobuf => {
                json_to_json::convert(types, content, Direction::FromMesh, &bytes)?
            }
            Form::Json if is_one_parameter(method, part)? => {
                [&b"{\"value\":"[..], &dynamic::write(message(method, part)?, &bytes, to)?, b"}"].concat()
            }
            Form::Json => dynamic::write(message(method, part)?, &bytes, to)?,
        };
        Ok(converted.into())
    }
}

fn content(method: &Method, part: Part) -> Result<Content<'_>, ValueError> {
    let ty = match part {
        Part::Arguments => return Ok(Content::Parameters(&method.parameters)),
        Part::UploadItem => method.upload_item.as_ref(),
        Part::Answer => Some(&method.answer),
        Part::Error => method.error.as_ref(),
    };
    ty.map(Content::Value).ok_or_else(|| no_such_part(method, part))
}

fn message(method: &Method, part: Part) -> Result<&MessageDescriptor, ValueError> {
    let message = method.messages.as_ref().and_then(|messages| match part {
        Part::Arguments | Part::UploadItem => Some(&messages.request),
        Part::Answer => Some(&messages.response),
        Part::Error => messages.error.as_ref(),
    });
    message.ok_or_else(|| no_such_part(method, part))
}

/// If the method takes both parameters and a stream, its request message wraps either the arguments or one
/// item. Returns the number of the field that holds `part` in that case.
fn envelope(method: &Method, part: Part) -> Option<u32> {
    match part {
        Part::Arguments if method.opens_with_arguments => Some(ARGUMENTS),
        Part::UploadItem if method.opens_with_arguments => Some(ITEM),
        _ => None,
    }
}

/// Whether the part is a request that [`Form::Json`] represents as the single parameter `value`.
fn is_one_parameter(method: &Method, part: Part) -> Result<bool, ValueError> {
    Ok(part == Part::Arguments && well_known(message(method, part)?).is_some())
}

fn no_such_part(method: &Method, part: Part) -> ValueError {
    let what = if part == Part::Error { "describes no error" } else { "takes no stream" };
    ValueError::new(format!("the method {} {what}", method.name))
}

fn too_deep() -> ValueError {
    ValueError::new(format!("values are nested more than {VALUE_DEPTH_MAX} levels deep"))
}

/// Truncates a caller's string for an error message.
fn excerpt(text: &str) -> String {
    let start = &text[..text.floor_char_boundary(60)];
    let dots = if start.len() < text.len() { "…" } else { "" };
    format!("{}{dots}", start.replace(char::is_control, " "))
}

// === impl ValueError ===

impl ValueError {
    /// Creates an error for the top-level value.
    pub fn new(problem: impl Into<String>) -> Self {
        Self { path: String::new(), problem: problem.into() }
    }

    /// Prepends an object field to the error's path.
    #[must_use]
    pub fn within(self, field: &str) -> Self {
        self.prepend(excerpt(field))
    }

    /// Prepends an array index to the error's path.
    #[must_use]
    pub fn at(self, index: usize) -> Self {
        self.prepend(format!("[{index}]"))
    }

    fn prepend(self, step: String) -> Self {
        let dot = if self.path.is_empty() || self.path.starts_with('[') { "" } else { "." };
        Self { path: step + dot + &self.path, problem: self.problem }
    }
}

impl fmt::Display for ValueError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.path.is_empty() {
            f.write_str(&self.problem)
        } else {
            write!(f, "{}: {}", self.path, self.problem)
        }
    }
}

impl std::error::Error for ValueError {}
