//! Finds the types of `Any` payloads that a message's descriptors lack. Sans-I/O.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{Kind, MessageDescriptor};

const ANY_MESSAGE: &str = "google.protobuf.Any";
/// Maximum depth to which an imported server's message is searched for `Any` payloads.
const SEARCH_DEPTH_MAX: usize = 32;

/// Reports the full name of each unknown type. Malformed parts are left to the message's reader.
pub(super) fn find_unknown(descriptor: &MessageDescriptor, message: &[u8], found: &mut dyn FnMut(&str)) {
    if descriptor.parent_pool().get_message_by_name(ANY_MESSAGE).is_some() {
        search(descriptor, message, SEARCH_DEPTH_MAX, found);
    }
}

fn search(descriptor: &MessageDescriptor, message: &[u8], depth: usize, found: &mut dyn FnMut(&str)) {
    let Some(depth) = depth.checked_sub(1) else { return };
    if descriptor.full_name() != ANY_MESSAGE {
        for (number, content) in delimited_fields(message) {
            if let Some(Kind::Message(inner)) = descriptor.get_field(number).map(|field| field.kind()) {
                search(&inner, content, depth, found);
            }
        }
        return;
    }
    let field = |number| delimited_fields(message).filter(|it| it.0 == number).last().unwrap_or_default().1;
    if let Some((_, name)) = str::from_utf8(field(1)).ok().and_then(|url| url.rsplit_once('/')) {
        match descriptor.parent_pool().get_message_by_name(name) {
            Some(payload) => search(&payload, field(2), depth, found),
            None => found(name),
        }
    }
}

/// The number and content of each length-delimited field.
fn delimited_fields(mut rest: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        while !rest.is_empty() {
            let (number, wire_type) = decode_key(&mut rest).ok()?;
            if wire_type == WireType::LengthDelimited {
                let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
                return Some((number, rest.split_off(..length)?));
            }
            skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?;
        }
        None
    })
}
