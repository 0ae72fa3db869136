//! The encoding of values and errors. Both are CBOR with byte strings and big integers, so that a client
//! decodes them as `Uint8Array` and `bigint` without generated code.

use bytes::Bytes;
use qmesh::Outcome;
use qmesh_schema::Format;

use crate::{
    dispatch::{call::Encoding, status::Status},
    protocols::cbor::Writer,
};

/// The formats of a session's calls.
pub(super) fn encoding() -> Encoding {
    Encoding { error: Format::Cbor, ..Format::Cbor.into() }
}

/// Encodes a frame's error.
pub(super) fn error(status: &Status) -> Bytes {
    let outcome = match status.outcome {
        Some(Outcome::NotSent) => "notSent",
        Some(Outcome::NotExecuted) => "notExecuted",
        Some(Outcome::Unknown) => "unknown",
        None => "answered",
    };
    let mut out = Writer::default();
    out.map(3 + usize::from(status.error.is_some()));
    out.text("code")
        .text(status.code.name())
        .text("outcome")
        .text(outcome)
        .text("message")
        .text(&status.text);
    if let Some(value) = &status.error {
        out.text("error").encoded(value);
    }
    out.finish()
}

#[cfg(test)]
mod tests;
