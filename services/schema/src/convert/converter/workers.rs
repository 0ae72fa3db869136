//! Converts the values of workers, which `docs/protocol/workers.md` describes.

use bytes::Bytes;
use qmesh::Codec;

use super::{Converted, Converter, SPARE_BYTES, to_document};
use crate::convert::{
    Format, Part,
    document::{
        Target,
        json::JsonText,
        messagepack::{self, EMPTY_MAP, MessagePackSyntax, NIL},
    },
    error::ValueError,
    limits::trimmed,
    proto_json::Style,
    walk::{Content, Context, Dialect, Fit},
};

/// Converts a worker's value whose type is unknown to [`Codec::Exact`]. Bytes and integer keys are preserved.
/// In [`Format::JsMessagePack`], a float without a fraction becomes an integer if it is within ±(2^53 - 1).
///
/// # Errors
/// The bytes are not one value in `format`, the value is nested more than 128 levels deep, or `format` is not
/// a format of workers.
pub fn untyped_to_exact(format: Format, bytes: Bytes) -> Result<Bytes, ValueError> {
    untyped(syntax_of(format)?, MessagePackSyntax::Exact, &bytes)
}

/// The reverse of [`untyped_to_exact`]. `Some` around an empty value becomes nil, and an integer of more than
/// 64 bits becomes a string. In [`Format::JsMessagePack`], integer keys become strings.
///
/// # Errors
/// The bytes are not one value in [`Codec::Exact`], the value is nested more than 128 levels deep, or `format`
/// is not a format of workers.
pub fn untyped_from_exact(format: Format, bytes: Bytes) -> Result<Bytes, ValueError> {
    untyped(MessagePackSyntax::Exact, syntax_of(format)?, &bytes)
}

// === impl Converter ===

impl Converter<'_> {
    /// Validates a caller's arguments or item in [the codec](Self::codec), and converts it for the worker that
    /// serves the call. Declared ranges and lengths are left to the handler.
    ///
    /// The arguments are a map by name, or an array in the order of the parameters. The array may omit
    /// optional parameters at its end, and have nil for others. The result is always a map.
    ///
    /// # Errors
    /// The value does not fit its type or exceeds a limit, the method has no such part, the contract is from a
    /// `.proto` file, or `format` is not a format of workers.
    pub fn to_handler(self, part: Part, format: Format, bytes: Bytes) -> Converted {
        let (content, syntax) = (self.content(part)?, syntax_of(format)?);
        let bytes: &[u8] = match (self.target()?, part, &*bytes) {
            (Target::Json, Part::Arguments, json) if matches!(json.trim_ascii(), b"" | b"null") => b"{}",
            (Target::MessagePack(_), _, bytes) => or_no_arguments(part, bytes),
            (.., bytes) => bytes,
        };
        self.to_worker(
            content,
            (Dialect::Caller { is_typed: self.codec != Codec::Json }, Fit::Loose),
            syntax,
            bytes,
        )
    }

    /// Validates the answer or error of the worker that serves a call, and encodes it in [the
    /// codec](Self::codec).
    ///
    /// # Errors
    /// As for [`to_handler`](Self::to_handler). JSON also has no floats that are not finite.
    pub fn from_handler(self, part: Part, format: Format, bytes: Bytes) -> Converted {
        self.read_worker(self.content(part)?, syntax_of(format)?, &bytes)
    }

    /// Like [`to_client`](Self::to_client), for a value that the worker writes back. No field may therefore be dropped.
    ///
    /// # Errors
    /// As for [`to_handler`](Self::to_handler), or the value has a field that its type lacks.
    pub fn stored_to_worker(self, part: Part, format: Format, bytes: Bytes) -> Converted {
        self.to_worker(self.content(part)?, (Dialect::Serde, Fit::AllFields), syntax_of(format)?, &bytes)
    }

    /// [`to_mesh`](Self::to_mesh) for a worker that makes a call.
    pub(super) fn worker_to_mesh(self, part: Part, from: Format, bytes: &[u8]) -> Converted {
        let (content, bytes) = (self.content(part)?, or_no_arguments(part, bytes));
        match self.codec {
            // The request message is the item type, so there are no arguments.
            Codec::Protobuf if part == Part::Arguments && self.method.upload => Ok(Bytes::new()),
            Codec::Protobuf => self.to_message(part, from, bytes),
            _ => self.read_worker(content, syntax_of(from)?, bytes),
        }
    }

    /// [`to_client`](Self::to_client) for a worker that has made a call.
    pub(super) fn mesh_to_worker(self, part: Part, to: Format, bytes: &[u8]) -> Converted {
        let (content, syntax) = (self.content(part)?, syntax_of(to)?);
        if self.codec != Codec::Protobuf {
            return self.to_worker(content, (Dialect::Serde, Fit::Loose), syntax, bytes);
        }
        self.to_worker(
            content,
            (Dialect::Mapped, Fit::Loose),
            syntax,
            &self.message_json(part, Style::Complete, bytes)?,
        )
    }

    fn read_worker(self, content: Content<'_>, from: MessagePackSyntax, bytes: &[u8]) -> Converted {
        let target = self.target()?;
        self.walk(Dialect::Worker, bytes, |cx| {
            let cx = Context { target: Some(target), ..cx };
            to_document(&cx, content, messagepack::parse(from, bytes)?, target, bytes.len())
        })
    }

    fn to_worker(
        self,
        content: Content<'_>,
        (dialect, fit): (Dialect, Fit),
        to: MessagePackSyntax,
        bytes: &[u8],
    ) -> Converted {
        let (source, target) =
            (if dialect == Dialect::Mapped { Target::Json } else { self.target()? }, Target::MessagePack(to));
        let positional = match (content, dialect) {
            (Content::Parameters(parameters), Dialect::Caller { .. }) => Some(parameters),
            _ => None,
        };
        self.walk(dialect, bytes, |cx| {
            let cx = Context { target: Some(target), positional, fit: fit.into(), ..cx };
            match source {
                Target::Json => to_document(&cx, content, JsonText::parse(bytes)?, target, bytes.len()),
                Target::MessagePack(from) => {
                    to_document(&cx, content, messagepack::parse(from, bytes)?, target, bytes.len())
                }
            }
        })
    }
}

/// Returns the syntax of a format of workers.
pub(super) fn syntax_of(format: Format) -> Result<MessagePackSyntax, ValueError> {
    match format {
        Format::MessagePack => Ok(MessagePackSyntax::Worker),
        Format::JsMessagePack => Ok(MessagePackSyntax::JavaScript),
        _ => Err(ValueError::new(format!("{format:?} is not a format of workers"))),
    }
}

fn or_no_arguments(part: Part, bytes: &[u8]) -> &[u8] {
    if part == Part::Arguments && matches!(bytes, [] | [NIL]) { &[EMPTY_MAP] } else { bytes }
}

fn untyped(from: MessagePackSyntax, to: MessagePackSyntax, bytes: &[u8]) -> Result<Bytes, ValueError> {
    let mut out = Vec::with_capacity(bytes.len() + SPARE_BYTES);
    messagepack::parse(from, bytes)?.copy_to_messagepack(to, &mut out)?;
    Ok(trimmed(out).into())
}
