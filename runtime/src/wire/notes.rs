//! Encodes response metadata (called *notes* on the wire) as a length (varint) and a Protobuf message. The
//! metadata precedes the body of a reply whose status has the `NOTED` flag.

use bytes::Bytes;
use prost::Message;

use crate::{
    call::{
        Failure, Reason,
        notes::{ResponseMetadata, Section},
    },
    contract::{Cause, Code},
    wire::{
        frame::{self, kind},
        messages::{WireEntry, WireNotes},
    },
};

/// Maximum encoded size of response metadata. It fits the longest error message and the largest headers and
/// trailers. A larger reply is *unknown: bad reply*.
const NOTES_BYTES_MAX: usize = 16 * 1024;

/// Prepends the response metadata to the body.
pub(crate) fn put(notes: ResponseMetadata, body: &[u8]) -> Vec<u8> {
    let mut bytes = to_wire(notes).encode_length_delimited_to_vec();
    bytes.extend_from_slice(body);
    bytes
}

/// Returns the length and the fields of the metadata, between which the caller puts `extra` bytes of its own fields.
pub(crate) fn encode_after(extra: usize, notes: ResponseMetadata) -> (Vec<u8>, Vec<u8>) {
    let (mut length, fields) = (Vec::new(), to_wire(notes).encode_to_vec());
    prost::encode_length_delimiter(extra + fields.len(), &mut length).expect("a vector grows");
    (length, fields)
}

fn to_wire(notes: ResponseMetadata) -> WireNotes {
    let entries =
        |list: Vec<(String, String)>| list.into_iter().map(|(key, value)| WireEntry { key, value }).collect();
    WireNotes {
        text: notes.text,
        cause: notes.cause.map_or(0, Cause::number),
        code: notes.code.map_or(0, Code::number),
        headers: entries(notes.metadata.headers),
        trailers: entries(notes.metadata.trailers),
    }
}

/// Takes the response metadata off the front of `body`.
///
/// # Errors
/// Fails if the metadata is malformed or exceeds its limits. The outcome is *unknown*, because the service
/// ran.
pub(crate) fn take(body: &mut Bytes) -> Result<ResponseMetadata, Failure> {
    let unreadable = |why: &dyn std::fmt::Display| {
        let detail = format!("the service ran, but its response metadata cannot be read: {why}");
        Failure::unknown(Reason::BadReply, detail)
    };
    let mut rest = &body[..];
    let length = frame::take_varint(&mut rest, kind::REPLY).map_err(|error| unreadable(&error))?;
    let length = usize::try_from(length).ok().filter(|length| *length <= NOTES_BYTES_MAX);
    let Some((encoded, rest)) = length.and_then(|length| rest.split_at_checked(length)) else {
        return Err(unreadable(&"the length is wrong"));
    };
    let wire = WireNotes::decode(encoded).map_err(|error| unreadable(&error))?;
    let mut notes = ResponseMetadata::default();
    notes.explain(wire.text, Code::from_number(wire.code));
    notes.cause = Cause::from_number(wire.cause);
    for (section, entries) in [(Section::Headers, wire.headers), (Section::Trailers, wire.trailers)] {
        for WireEntry { key, value } in entries {
            notes.metadata.add(section, key, value).map_err(|error| unreadable(&error))?;
        }
    }
    *body = body.slice_ref(rest);
    Ok(notes)
}
