//! Hashes of arguments, by which a replay notices that they have changed. They are stored. Pure.
//!
//! They ignore the order within lists and maps, which differs between two equal `HashSet`s, and fields and
//! parameters that are null, so that optional ones can be added.

use std::{any::type_name, fmt};

use prost::encoding::{DecodeContext, decode_key, skip_field};
use qmesh::{Codec, durable::StoredCall};
use serde::de::{
    Deserialize, DeserializeOwned, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor,
};
use serde_json::Value;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The hash of an encoded value of any type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Hash(pub(crate) u64);

struct OrderedHash(u64);

#[derive(Clone, Copy)]
struct Hasher {
    /// Whether the order within lists counts.
    is_ordered: bool,
}

pub(crate) fn of_call(call: &StoredCall) -> u64 {
    field(xxh3_64(call.to_string().as_bytes()), of_arguments(call.codec(), call.arguments()) | 1)
}

/// Whether the JSON arrays of a type are tuples. Unlike a list or a set, a tuple cannot be empty.
pub(crate) fn is_tuple<T: DeserializeOwned>(value: &Value) -> bool {
    value.is_array() && T::deserialize(&Value::Array(Vec::new())).is_err()
}

/// The members of a tuple count as parameters.
pub(crate) fn of_child(workflow: &str, id: Option<&str>, input: &Value, is_tuple: bool) -> u64 {
    let parameters =
        input.as_array().filter(|_| is_tuple).map_or_else(|| std::slice::from_ref(input), Vec::as_slice);
    let hashes = parameters.iter().map(Hash::of_json);
    field(xxh3_64(format!("{workflow}/{}", id.unwrap_or_default()).as_bytes()), in_order(hashes) | 1)
}

/// The hash of an input's text. Here the order of a list counts, because a false difference blocks nothing.
pub(crate) fn of_input(input: &Value) -> u64 {
    let mut sorted = input.clone();
    sorted.sort_all_objects();
    xxh3_64(sorted.to_string().as_bytes())
}

/// The hash of a remote function's value, which is never 0. The order of a list counts, because sets are sent sorted.
pub(crate) fn of_remote(message_pack: &[u8]) -> u64 {
    let hash = Codec::MessagePack.decode(message_pack);
    hash.map_or_else(|_| xxh3_64(message_pack), |OrderedHash(hash)| hash).max(1)
}

/// Whether the name of a type, without its parameters, has this ending. Serde itself does not tell a set from a list.
pub(crate) fn is_named<T>(ending: &str) -> bool {
    type_name::<T>().split('<').next().is_some_and(|name| name.ends_with(ending))
}

pub(crate) fn of_arguments(codec: Codec, arguments: &[u8]) -> u64 {
    let hash = match codec {
        Codec::Protobuf => of_protobuf(arguments),
        _ => codec.decode::<Vec<Hash>>(arguments).ok().map(in_order),
    };
    hash.unwrap_or_else(|| xxh3_64(arguments))
}

/// Without the schema, any field may contain a map, so the order of its bytes cannot count.
fn of_protobuf(mut rest: &[u8]) -> Option<u64> {
    let mut sum = 0_u64;
    while !rest.is_empty() {
        let ((tag, wire_type), start) = (decode_key(&mut rest).ok()?, rest);
        skip_field(wire_type, tag, &mut rest, DecodeContext::default()).ok()?;
        let mut content = start[..start.len() - rest.len()].to_vec();
        content.sort_unstable();
        sum = sum.wrapping_add(xxh3_64_with_seed(&content, tag.into()));
    }
    Some(sum)
}

fn in_order(parameters: impl IntoIterator<Item = Hash>) -> u64 {
    (0..).zip(parameters).map(|(at, it)| field(at, it.0)).fold(0, u64::wrapping_add)
}

/// Appends a value to a hash in which the order counts.
pub(crate) fn mix(seed: u64, value: u64) -> u64 {
    xxh3_64_with_seed(&value.to_le_bytes(), seed)
}

/// The summand of a field in the hash of its struct.
pub(crate) fn field(name: u64, value: u64) -> u64 {
    if value == Hash::NULL.0 { 0 } else { mix(name, value) }
}

impl Hash {
    pub(crate) const NULL: Self = Self(0);

    pub(crate) fn of_json(json: &Value) -> Self {
        Self::deserialize(json).expect("the visitor accepts all JSON")
    }
}

impl<'de> Deserialize<'de> for Hash {
    fn deserialize<D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        value.deserialize_any(Hasher { is_ordered: false }).map(Self)
    }
}

impl<'de> Deserialize<'de> for OrderedHash {
    fn deserialize<D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        value.deserialize_any(Hasher { is_ordered: true }).map(Self)
    }
}

impl<'de> DeserializeSeed<'de> for Hasher {
    type Value = u64;

    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<u64, D::Error> {
        value.deserialize_any(self)
    }
}

macro_rules! by_text {
    ($($method:ident: $type:ty),*) => {$(
        fn $method<E>(self, value: $type) -> Result<u64, E> {
            Ok(xxh3_64_with_seed(value.to_string().as_bytes(), 1))
        }
    )*};
}

impl<'de> Visitor<'de> for Hasher {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    by_text!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_i128: i128, visit_u128: u128, visit_f64: f64);

    fn visit_str<E>(self, text: &str) -> Result<u64, E> {
        Ok(xxh3_64(text.as_bytes()))
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<u64, E> {
        Ok(xxh3_64(bytes))
    }

    fn visit_unit<E>(self) -> Result<u64, E> {
        Ok(Hash::NULL.0)
    }

    fn visit_none<E>(self) -> Result<u64, E> {
        Ok(Hash::NULL.0)
    }

    fn visit_some<D: Deserializer<'de>>(self, value: D) -> Result<u64, D::Error> {
        value.deserialize_any(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<u64, A::Error> {
        let mut sum = 1_u64;
        while let Some(item) = items.next_element_seed(self)? {
            sum =
                if self.is_ordered { mix(sum, item) } else { sum.wrapping_add(xxh3_64(&item.to_le_bytes())) };
        }
        Ok(sum)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<u64, A::Error> {
        let mut sum = 2_u64;
        while let Some((name, value)) = entries.next_entry_seed(self, self)? {
            sum = sum.wrapping_add(field(name, value));
        }
        Ok(sum)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn swapped_fields_of_protobuf_count() {
        assert_ne!(of_protobuf(b"\x0a\x01a\x12\x01b").unwrap(), of_protobuf(b"\x0a\x01b\x12\x01a").unwrap());
        assert_eq!(of_protobuf(b"\x0a\x01a\x0a\x01b"), of_protobuf(b"\x0a\x01b\x0a\x01a"));
    }

    #[test]
    fn values_and_their_parameters_count_but_not_nulls_or_the_order_of_items() {
        let of = |arguments: Value| of_arguments(Codec::Exact, &Codec::Exact.encode(&arguments).unwrap());
        let first = of(json!(["ada", "bob", {"cents": 5, "tags": ["a", "b"]}]));
        assert_eq!(first, of(json!(["ada", "bob", {"tags": ["b", "a"], "cents": 5, "note": null}, null])));
        assert_ne!(first, of(json!(["bob", "ada", {"cents": 5, "tags": ["a", "b"]}])));
        assert_ne!(first, of(json!(["ada", "bob", {"cents": 6, "tags": ["a", "b"]}])));
        assert_ne!(first, of(json!(["ada", "bob", {"cents": 5, "tags": ["a", "b", "b"]}])));
    }
}
