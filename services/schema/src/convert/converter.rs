//! Selects the reader and the writer for each part of a call.

pub(super) mod workers;

use bumpalo::Bump;
use bytes::Bytes;
use prost_reflect::MessageDescriptor;
use qmesh::Codec;

use super::{
    Format, Part,
    document::{
        Document, DocumentWriter, Syntax, Target,
        cbor::{self, CborSyntax},
        json::{JsonSyntax, JsonText},
        messagepack::{self, MessagePackSyntax},
    },
    error::{ConvertError, Done, ValueError},
    limits::{CONVERTED_BYTES_MAX, Limits, trimmed},
    proto_json::{JsonWriter, MessageReader, Style, UnknownFields},
    protobuf::{
        reader::Input,
        writer::{MessageWriter, Place},
    },
    walk::{Content, Context, Dialect, Reader},
    writer::Writer,
};
use crate::{
    Contract, Method,
    protobuf::{ARGUMENTS, ITEM},
    types::from_descriptors::well_known,
};

/// Spare capacity for a converted value, so that a value of similar size needs no reallocation.
const SPARE_BYTES: usize = 64;

type Converted = Result<Bytes, ConvertError>;

/// Converts the values of one method between the formats of external clients and a mesh codec. Created by
/// [`Contract::converter`].
///
/// No conversion builds a tree of the value, and each has limits on its depth, its work and its output.
#[derive(Clone, Copy, Debug)]
pub struct Converter<'a> {
    contract: &'a Contract,
    method: &'a Method,
    codec: Codec,
    bytes_max: usize,
}

impl<'a> Converter<'a> {
    pub(super) fn new(contract: &'a Contract, method: &'a Method) -> Self {
        Self { contract, method, codec: contract.codec(), bytes_max: CONVERTED_BYTES_MAX }
    }

    /// Selects [`Codec::Exact`] instead of JSON, in which bytes need no conversion. The arguments are then a
    /// map by parameter name, so that they do not depend on the order of an endpoint's parameters.
    ///
    /// Has no effect on a Protobuf contract, or on a Rust method with types whose serde form depends on the
    /// codec, such as untyped JSON.
    #[must_use]
    pub fn prefer_binary(self) -> Self {
        if self.method.allows_binary { Self { codec: Codec::Exact, ..self } } else { self }
    }

    /// Selects the codec, such as the one that a caller has chosen. Conversions support [`Codec::Exact`],
    /// [`Codec::MessagePack`] and [`Codec::Json`], and fail with any other. Has no effect on a Protobuf
    /// contract.
    #[must_use]
    pub fn with_codec(self, codec: Codec) -> Self {
        if self.contract.codec() == Codec::Protobuf { self } else { Self { codec, ..self } }
    }

    /// Lowers the size limit of a converted value. The default is 64 MiB.
    #[must_use]
    pub fn with_bytes_max(self, bytes_max: usize) -> Self {
        Self { bytes_max: bytes_max.min(self.bytes_max), ..self }
    }

    /// The codec of the values in the mesh.
    pub const fn codec(self) -> Codec {
        self.codec
    }

    /// Validates a value from an external client, and encodes it in [the codec](Self::codec). A Protobuf
    /// message for a Protobuf service passes through unparsed.
    ///
    /// # Errors
    /// The value does not fit its type or exceeds a limit, or the method has no such part.
    pub fn to_mesh(self, part: Part, from: Format, bytes: Bytes) -> Converted {
        if from.is_worker() {
            return self.worker_to_mesh(part, from, &bytes);
        }
        let (content, takes_protobuf) = (self.content(part)?, self.codec == Codec::Protobuf);
        if part == Part::Arguments && self.method.upload && !self.method.opens_with_arguments {
            // The request message is the item type, so there are no arguments.
            return if takes_protobuf { Ok(Bytes::new()) } else { self.read(content, Format::Json, b"{}") };
        }
        let is_json = matches!(from, Format::Json | Format::ProtoJson | Format::GoJson);
        let is_empty = part == Part::Arguments && is_json && bytes.trim_ascii().is_empty();
        let bytes = if is_empty { Bytes::from_static(b"{}") } else { bytes };
        match (from, takes_protobuf) {
            (Format::Protobuf, true) => Ok(bytes),
            (Format::Protobuf, false) => self.read_message(part, &bytes),
            (_, true) => self.to_message(part, from, &bytes),
            (Format::ProtoJson, false) => self.read_message(part, &self.to_message(part, from, &bytes)?),
            (_, false) => self.read(content, from, &bytes),
        }
    }

    /// Converts a value from the mesh to a client's format. Fields that are not in the contract are dropped,
    /// unless a Protobuf message passes through unparsed.
    ///
    /// # Errors
    /// The value does not fit its type or exceeds a limit, or the method has no such part.
    pub fn to_client(self, part: Part, to: Format, bytes: Bytes) -> Converted {
        let (content, takes_protobuf) = (self.content(part)?, self.codec == Codec::Protobuf);
        let bytes = self.or_one_way_reply(part, bytes);
        match (to, takes_protobuf) {
            (Format::Protobuf, true) => Ok(bytes),
            (Format::Protobuf, false) => {
                let types = self.contract.types();
                let mut out = MessageWriter { types, bytes: Vec::with_capacity(bytes.len() + SPARE_BYTES) };
                self.write(part, bytes, &mut out, Place::of(types, content, self.envelope(part)))?;
                Ok(trimmed(out.bytes).into())
            }
            (Format::ProtoJson, _) => {
                self.message_json(part, Style::Canonical, &self.to_client(part, Format::Protobuf, bytes)?)
            }
            (Format::Json, true) => self.message_json(part, Style::Complete, &bytes),
            (Format::Json, false) => self.write_document(part, JsonSyntax::Client, bytes),
            (Format::GoJson, _) => self.write_document(part, JsonSyntax::Go, bytes),
            (Format::Cbor, _) => self.write_document(part, CborSyntax::Browser, bytes),
            (Format::GoCbor, _) => self.write_document(part, CborSyntax::Go, bytes),
            (Format::MessagePack | Format::JsMessagePack, _) => self.mesh_to_worker(part, to, &bytes),
        }
    }

    /// Like [`to_client`](Self::to_client), for any format. Writes the value at `place`.
    ///
    /// # Errors
    /// As for [`to_client`](Self::to_client), or the writer has failed.
    pub fn write<W: Writer>(
        self,
        part: Part,
        bytes: Bytes,
        out: &mut W,
        place: W::Place,
    ) -> Result<(), ConvertError> {
        let (content, bytes) = (self.content(part)?, self.or_one_way_reply(part, bytes));
        let (dialect, source, bytes) = match self.codec {
            Codec::Protobuf => {
                (Dialect::Mapped, Target::Json, self.message_json(part, Style::Complete, &bytes)?)
            }
            _ => (Dialect::Serde, self.target()?, bytes),
        };
        self.walk(dialect, &bytes, |cx| match source {
            Target::MessagePack(from) => cx.walk(content, messagepack::parse(from, &bytes)?, out, place),
            Target::Json => cx.walk(content, JsonText::parse(&bytes)?, out, place),
        })
    }

    /// Converts arguments from [the codec](Self::codec) of a Rust contract to serde's JSON.
    ///
    /// # Errors
    /// The arguments do not fit the parameters, or exceed a limit.
    pub fn arguments_as_json(self, arguments: Bytes) -> Converted {
        self.write_document(Part::Arguments, JsonSyntax::Serde, arguments)
    }

    /// Replaces each `{"$fnptr": id}` that a qtalk peer passes for a [`Remote`](qmesh::Remote) with the
    /// string that `reference` returns for the contract's name and the id. The arguments stay in `format`,
    /// which is [`Format::GoJson`] or [`Format::GoCbor`], but all keys become strings.
    ///
    /// # Errors
    /// The arguments do not fit the parameters, or exceed a limit.
    pub fn replace_functions(
        self,
        format: Format,
        arguments: &[u8],
        reference: &dyn Fn(&str, &str) -> String,
    ) -> Converted {
        let content = Content::Parameters(&self.method.parameters);
        self.walk(Dialect::Go, arguments, |cx| {
            let cx = &Context { functions: Some(reference), ..cx };
            match format {
                Format::GoCbor => {
                    to_document(cx, content, cbor::parse(arguments)?, CborSyntax::Browser, arguments.len())
                }
                _ => to_document(cx, content, JsonText::parse(arguments)?, JsonSyntax::Go, arguments.len()),
            }
        })
    }

    /// Reads a client's JSON or CBOR for a Rust contract.
    fn read(self, content: Content<'a>, from: Format, bytes: &[u8]) -> Converted {
        let dialect = if from.is_go() { Dialect::Go } else { Dialect::Client };
        self.walk(dialect, bytes, |cx| match from {
            Format::Cbor | Format::GoCbor => self.encode(&cx, content, cbor::parse(bytes)?, bytes.len()),
            _ => self.encode(&cx, content, JsonText::parse(bytes)?, bytes.len()),
        })
    }

    /// Reads a client's binary message for a Rust contract.
    fn read_message(self, part: Part, message: &[u8]) -> Converted {
        let content = self.content(part)?;
        self.walk(Dialect::Client, message, |cx| {
            self.encode(&cx, content, Input::of(&cx, content, self.envelope(part), message)?, message.len())
        })
    }

    /// Writes a client's value in the codec of a Rust contract.
    fn encode<'d>(
        self,
        cx: &'d Context<'d>,
        content: Content<'d>,
        input: impl Reader<'d>,
        size: usize,
    ) -> Result<Bytes, ValueError> {
        to_document(cx, content, input, self.target()?, size)
    }

    /// The syntax of the codec of a Rust contract.
    fn target(self) -> Result<Target, ValueError> {
        match self.codec {
            Codec::Json | Codec::TypedJson => Ok(Target::Json),
            Codec::Exact => Ok(Target::MessagePack(MessagePackSyntax::Exact)),
            Codec::MessagePack => Ok(Target::MessagePack(MessagePackSyntax::Plain)),
            _ => Err(self.unsupported_codec()),
        }
    }

    fn unsupported_codec(self) -> ValueError {
        ValueError::new(format!("this conversion does not support the codec {}", self.codec.name()))
    }

    fn write_document(self, part: Part, syntax: impl Syntax, bytes: Bytes) -> Converted {
        let mut out = DocumentWriter { syntax, bytes: Vec::with_capacity(bytes.len() + SPARE_BYTES) };
        self.write(part, bytes, &mut out, ())?;
        Ok(trimmed(out.bytes).into())
    }

    /// Converts a client's JSON, CBOR or MessagePack to the binary message of `part`.
    fn to_message(self, part: Part, from: Format, bytes: &[u8]) -> Converted {
        let descriptor = self.message(part)?;
        let are_parameters = part == Part::Arguments && from != Format::ProtoJson;
        let unknown_fields =
            if are_parameters { UnknownFields::RejectedInParameters } else { UnknownFields::Ignored };
        let is_wrapped = are_parameters && well_known(descriptor).is_some();
        Limits::apply(bytes, self.bytes_max, |limits| {
            let reader = MessageReader { limits, unknown_fields, nil_is_empty: from.is_go() };
            let mut out = Vec::with_capacity(bytes.len());
            match from {
                Format::Cbor | Format::GoCbor => {
                    to_message(reader, descriptor, is_wrapped, cbor::parse(bytes)?, &mut out)
                }
                Format::MessagePack | Format::JsMessagePack => {
                    let input = messagepack::parse(workers::syntax_of(from)?, bytes)?;
                    to_message(reader, descriptor, is_wrapped, input, &mut out)
                }
                _ => to_message(reader, descriptor, is_wrapped, JsonText::parse(bytes)?, &mut out),
            }?;
            Ok(trimmed(out).into())
        })
    }

    /// Converts the binary message of `part` to JSON.
    fn message_json(self, part: Part, style: Style, message: &[u8]) -> Converted {
        let descriptor = self.message(part)?;
        // A request that is not an object in JSON is the single parameter `value`.
        let is_wrapped =
            part == Part::Arguments && style == Style::Complete && well_known(descriptor).is_some();
        Limits::apply(message, self.bytes_max, |limits| {
            let mut out = Vec::with_capacity(message.len() * 2 + SPARE_BYTES);
            out.extend_from_slice(if is_wrapped { br#"{"value":"# } else { b"" });
            JsonWriter::new(limits, style).write(descriptor, message, &mut out)?;
            out.extend(is_wrapped.then_some(b'}'));
            Ok(trimmed(out).into())
        })
    }

    /// Runs a typed walk over `input` within the limits.
    fn walk<T>(
        self,
        dialect: Dialect,
        input: &[u8],
        run: impl FnOnce(Context<'_>) -> Result<T, ValueError>,
    ) -> Result<T, ConvertError> {
        let (types, arena) = (self.contract.types(), Bump::new());
        Limits::apply(input, self.bytes_max, |limits| run(Context::new(types, limits, &arena, dialect)))
    }

    /// Replaces the reply of a one-way method, which has none, with an empty value.
    fn or_one_way_reply(self, part: Part, bytes: Bytes) -> Bytes {
        match self.codec {
            _ if part != Part::Answer || !self.method.one_way => bytes,
            Codec::Json | Codec::TypedJson => Bytes::from_static(b"null"),
            Codec::Exact | Codec::MessagePack => Bytes::from_static(&[messagepack::NIL]),
            _ => Bytes::new(),
        }
    }

    fn content(self, part: Part) -> Result<Content<'a>, ValueError> {
        if self.codec == Codec::Protobuf && self.contract.codec() != Codec::Protobuf {
            return Err(self.unsupported_codec());
        }
        let ty = match part {
            Part::Arguments => return Ok(Content::Parameters(&self.method.parameters)),
            Part::UploadItem => self.method.upload_item.as_ref(),
            Part::Answer => Some(&self.method.answer),
            Part::Error => self.method.error.as_ref(),
        };
        ty.map(Content::Value).ok_or_else(|| self.no_such_part(part))
    }

    fn message(self, part: Part) -> Result<&'a MessageDescriptor, ValueError> {
        let message = self.method.messages.as_ref().and_then(|messages| match part {
            Part::Arguments | Part::UploadItem => Some(&messages.request),
            Part::Answer => Some(&messages.response),
            Part::Error => messages.error.as_ref(),
        });
        message.ok_or_else(|| self.no_such_part(part))
    }

    /// If the method takes both parameters and a stream, its request message wraps either the arguments or
    /// one item. Returns the number of the field that holds `part` in that case.
    const fn envelope(self, part: Part) -> Option<u32> {
        match part {
            Part::Arguments if self.method.opens_with_arguments => Some(ARGUMENTS),
            Part::UploadItem if self.method.opens_with_arguments => Some(ITEM),
            _ => None,
        }
    }

    fn no_such_part(self, part: Part) -> ValueError {
        let what = if part == Part::Error { "describes no error" } else { "takes no stream" };
        ValueError::new(format!("the method {} {what}", self.method.name))
    }
}

/// Writes `content` in a self-describing format. `size` is the size of the input.
fn to_document<'d>(
    cx: &'d Context<'d>,
    content: Content<'d>,
    input: impl Reader<'d>,
    syntax: impl Syntax,
    size: usize,
) -> Result<Bytes, ValueError> {
    let mut out = DocumentWriter { syntax, bytes: Vec::with_capacity(size + SPARE_BYTES) };
    cx.walk(content, input, &mut out, ())?;
    Ok(trimmed(out.bytes).into())
}

fn to_message<'d>(
    reader: MessageReader<'_>,
    descriptor: &MessageDescriptor,
    is_wrapped: bool,
    input: impl Document<'d>,
    out: &mut Vec<u8>,
) -> Done {
    if is_wrapped {
        reader.wrapped_message(descriptor, input, out)
    } else {
        reader.message(descriptor, input, out)
    }
}
