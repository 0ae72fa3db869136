//! Converts values between the formats of external clients and the mesh codec.
//!
//! One typed walk takes a value from a reader and passes it to a writer, so that all formats accept and
//! reject the same values.
//!
//! # Modules, in reading order
//! - `error`, `limits`, `integer`: the errors, limits and integers of all conversions
//! - `writer`, `walk`: the interfaces of writers and readers, and the walk between them
//! - `document`: readers and writers for JSON, CBOR and MessagePack
//! - `protobuf`: the reader and the writer for the messages of Rust contracts
//! - `proto_json`: Protobuf's JSON mapping, which follows descriptors instead of types
//! - `converter`: selects the reader and the writer for a part of a call

mod converter;
mod document;
mod error;
mod integer;
mod limits;
mod proto_json;
mod protobuf;
mod shallow;
mod walk;
pub mod writer;

use bytes::Bytes;

pub(crate) use self::document::FLOAT_LIMIT;
use self::document::{Document as _, cbor};
pub use self::{
    converter::{
        Converter,
        workers::{untyped_from_exact, untyped_to_exact},
    },
    document::json::JsonText,
    error::{ConvertError, ValueError},
    proto_json::{message_from_json, message_to_json},
    shallow::Shallow,
};
use crate::{Contract, Method};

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

/// The formats of a [`Converter`]: each [`Form`], and the formats of further protocols.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Format {
    /// [`Form::Protobuf`].
    Protobuf,
    /// [`Form::ProtoJson`].
    ProtoJson,
    /// [`Form::Json`].
    Json,
    /// Like `Json` in CBOR, with byte strings, and with big integers for wide types. Lengths are definite,
    /// and keys are strings.
    Cbor,
    /// Like `Json`, with Go's conventions: integers of up to 64 bits are written as numbers, and null is also
    /// read as an empty list, map or byte string.
    GoJson,
    /// Like `Cbor`, with Go's conventions. Integer keys are written as integers.
    GoCbor,
    /// The values of workers: the structure of `Json` in MessagePack without extension types. Bytes are `bin`,
    /// integer keys are integers, and only integers of more than 64 bits are strings. Floats have 64 bits, and
    /// may be infinite or NaN. Nil also stands for no arguments.
    MessagePack,
    /// Like `MessagePack`, for JavaScript. Exactly the integers of [wide](crate::types::Integer::is_wide) types
    /// are written with 64 bits, which JavaScript decodes as `bigint`. Other integers of more than 32 bits are
    /// floats, and keys are strings. An integer without a type is wide if it is beyond ±(2^53 - 1).
    JsMessagePack,
}

/// Converts a value in [`Format::Cbor`] to JSON without a type. Bytes become base64, and integers of more
/// than 64 bits become strings.
///
/// # Errors
/// The bytes are not one value in that format.
pub fn cbor_to_json(bytes: &[u8]) -> Result<String, ValueError> {
    Ok(cbor::parse(bytes)?.json(None)?.into_owned())
}

// === impl Format ===

impl Format {
    const fn is_worker(self) -> bool {
        matches!(self, Self::MessagePack | Self::JsMessagePack)
    }

    const fn is_go(self) -> bool {
        matches!(self, Self::GoJson | Self::GoCbor)
    }
}

impl From<Form> for Format {
    fn from(form: Form) -> Self {
        match form {
            Form::Protobuf => Self::Protobuf,
            Form::ProtoJson => Self::ProtoJson,
            Form::Json => Self::Json,
        }
    }
}

// === impl Contract ===

impl Contract {
    /// Returns a converter for the values of one of this contract's methods. It uses [the mesh
    /// codec](Self::codec), unless [`Converter::prefer_binary`] selects another.
    pub fn converter<'a>(&'a self, method: &'a Method) -> Converter<'a> {
        Converter::new(self, method)
    }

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
        Ok(self.converter(method).to_mesh(part, from.into(), bytes)?)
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
        Ok(self.converter(method).to_client(part, to.into(), bytes)?)
    }
}
