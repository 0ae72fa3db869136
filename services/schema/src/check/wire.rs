//! Compares the details of `.proto` contracts that the type model omits: how integers are encoded, which
//! well-known message a field holds, and which fields share a `oneof`.

use std::collections::BTreeSet;

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use super::{Findings, clients::Clients};
use crate::{Method, types::from_descriptors::well_known};

pub(super) fn compare(methods: &[(&Method, &Method)], findings: &mut Findings) {
    let messages = methods.iter().filter_map(|(old, new)| old.messages.as_ref().zip(new.messages.as_ref()));
    let mut queue: Vec<(MessageDescriptor, MessageDescriptor)> = messages
        .flat_map(|(old, new)| {
            [(old.request.clone(), new.request.clone()), (old.response.clone(), new.response.clone())]
        })
        .collect();
    let mut visited = BTreeSet::new();
    while let Some((old, new)) = queue.pop() {
        if !visited.insert((old.full_name().to_owned(), new.full_name().to_owned())) {
            continue;
        }
        for (before, after) in
            old.fields().filter_map(|before| Some((before.clone(), new.get_field(before.number())?)))
        {
            let place = format!("{}.{}", new.name(), after.json_name());
            let binary_clients = Clients::RUST | Clients::GRPC;
            if encoding(&before.kind()) != encoding(&after.kind()) {
                findings.record_if_differs(
                    &place,
                    &spelling(&before.kind()),
                    &spelling(&after.kind()),
                    binary_clients,
                );
            } else if let (Kind::Message(before), Kind::Message(after)) = (before.kind(), after.kind()) {
                queue.push((before, after));
            }
            findings.record_if_differs(
                &place,
                &oneof_siblings(&before, &new),
                &oneof_siblings(&after, &old),
                binary_clients,
            );
        }
    }
}

/// Names the wire encoding of a kind. Kinds with the same encoding are wire-compatible.
fn encoding(kind: &Kind) -> String {
    match kind {
        Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 | Kind::Enum(_) => "varint".to_owned(),
        Kind::Sint32 | Kind::Sint64 => "zigzag".to_owned(),
        Kind::Message(message) if well_known(message).is_none() => "message".to_owned(),
        other => spelling(other),
    }
}

fn spelling(kind: &Kind) -> String {
    match kind {
        Kind::Message(message) => message.full_name().to_owned(),
        Kind::Enum(enumeration) => enumeration.full_name().to_owned(),
        scalar => format!("{scalar:?}"),
    }
}

/// The other fields of this field's `oneof` that also exist in the other version.
fn oneof_siblings(field: &FieldDescriptor, other: &MessageDescriptor) -> String {
    let members =
        field.containing_oneof().map(|oneof| oneof.fields().map(|sibling| sibling.number()).collect());
    let mut numbers: BTreeSet<u32> = members.unwrap_or_default();
    numbers.retain(|number| *number != field.number() && other.get_field(*number).is_some());
    if numbers.is_empty() {
        return "a field that stands alone".to_owned();
    }
    format!("a oneof with the fields {}", numbers.iter().map(u32::to_string).collect::<Vec<_>>().join(", "))
}
