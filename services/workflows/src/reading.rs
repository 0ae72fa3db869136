//! Observes how a type reads a JSON value: which parts it ignores, and which spellings it cannot tell apart. Pure.
//!
//! Inputs, signals and the outputs of children need not implement `Serialize`, so they cannot be encoded again.

use serde::{
    Serialize,
    de::{
        DeserializeOwned, DeserializeSeed, Deserializer, Error as _, IgnoredAny, MapAccess, SeqAccess,
        Visitor, value::MapAccessDeserializer,
    },
};
use serde_json::{Error, Value};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    fingerprint::{Hash, field, is_named, mix},
    loss::Loss,
    typed_hash, value,
};

#[derive(Debug, Default)]
pub(crate) struct Reading {
    /// Ignores the order of maps and sets, fields that are null or unknown, and the notation of numbers.
    pub(crate) hash: u64,
    pub(crate) loss: Loss,
}

/// Deserializes `json`, and leaves the hash of that value in the reading.
struct Reader<'de, 'r> {
    json: &'de Value,
    /// The nearest field around the value.
    field: &'de str,
    reading: &'r mut Reading,
}

/// The items of a list.
struct Items<'de, 'r> {
    items: std::slice::Iter<'de, Value>,
    field: &'de str,
    is_set: bool,
    hash: u64,
    reading: &'r mut Reading,
}

/// Passes the [`Fields`] of an object to a visitor.
struct Object<'de, 'r, V> {
    entries: serde_json::map::Iter<'de>,
    visitor: V,
    is_enum: bool,
    reading: &'r mut Reading,
}

/// The fields of an object. `keys` is `serde_json`'s own access, which also parses keys that are numbers.
struct Fields<'de, 'r, A> {
    keys: A,
    entries: serde_json::map::Iter<'de>,
    /// In a map, unlike in a struct, an entry that is null differs from none.
    counts_nulls: bool,
    hash: u64,
    reading: &'r mut Reading,
}

pub(crate) fn read<T: DeserializeOwned>(json: &Value) -> Result<(T, Reading), String> {
    let mut reading = Reading::default();
    match T::deserialize(Reader { json, field: "", reading: &mut reading }) {
        Ok(value) => Ok((value, reading)),
        // `serde_json` has the last word on what fits a type.
        Err(_unfit) => {
            Ok((value::from_json(json)?, Reading { hash: untyped_hash(json), loss: Loss::default() }))
        }
    }
}

/// Reads the stored form of a signal, or of the output of a child.
pub(crate) fn decode<T: DeserializeOwned>(encoded: &[u8]) -> Result<(T, Reading), String> {
    read(&value::decode(encoded)?)
}

/// Reads the result of a step, which can be encoded again.
pub(crate) fn decode_result<T: Serialize + DeserializeOwned>(stored: &[u8]) -> Result<(T, Reading), String> {
    let value = value::decode(stored)?;
    let (hash, loss) = (typed_hash::of_value(&value)?, Loss::between(stored, &value::encode(&value)?));
    Ok((value, Reading { hash, loss }))
}

/// The hash of a value whose type is unknown.
fn untyped_hash(json: &Value) -> u64 {
    match json {
        Value::Array(items) => items.iter().map(untyped_hash).fold(1, mix),
        Value::Object(fields) => {
            let hashes = fields.iter().map(|(name, it)| field(xxh3_64(name.as_bytes()), untyped_hash(it)));
            hashes.fold(2, u64::wrapping_add)
        }
        scalar => Hash::of_json(scalar).0,
    }
}

fn count_scalars(json: &Value) -> usize {
    match json {
        Value::Null => 0,
        Value::Array(items) => items.iter().map(count_scalars).sum(),
        Value::Object(fields) => fields.values().map(count_scalars).sum(),
        _ => 1,
    }
}

// === impl Reader ===

impl<'de> Reader<'de, '_> {
    /// Leaves the value to `serde_json`.
    fn whole(self) -> &'de Value {
        self.reading.hash = untyped_hash(self.json);
        self.json
    }

    fn object<V: Visitor<'de>>(self, visitor: V, is_enum: bool) -> Result<V::Value, Error> {
        let Value::Object(fields) = self.json else { return self.whole().deserialize_map(visitor) };
        self.json.deserialize_map(Object { entries: fields.iter(), visitor, is_enum, reading: self.reading })
    }
}

macro_rules! as_a_whole {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.whole().$method(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for Reader<'de, '_> {
    type Error = Error;

    as_a_whole! {
        deserialize_any deserialize_bool deserialize_char deserialize_str deserialize_string deserialize_identifier
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128 deserialize_f32 deserialize_f64
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_bytes deserialize_byte_buf deserialize_unit
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.reading.loss.add(count_scalars(self.json), self.field);
        self.reading.hash = Hash::NULL.0;
        visitor.visit_unit()
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.json.is_null() { self.whole().deserialize_option(visitor) } else { visitor.visit_some(self) }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        // Such a name stands for a type of `serde_json` itself, such as `RawValue`.
        if name.starts_with('$') {
            self.whole().deserialize_newtype_struct(name, visitor)
        } else {
            visitor.visit_newtype_struct(self)
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let Value::Array(all) = self.json else { return self.whole().deserialize_seq(visitor) };
        let (field, is_set) = (self.field, is_named::<V::Value>("Set"));
        let mut items = Items { items: all.iter(), field, is_set, hash: 1, reading: self.reading };
        let value = visitor.visit_seq(&mut items)?;
        items.reading.hash = items.hash;
        match items.items.next() {
            None => Ok(value),
            Some(_) => Err(Error::invalid_length(all.len(), &"fewer elements in array")),
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.object(visitor, false)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, Error> {
        if self.json.is_array() { self.whole().deserialize_seq(visitor) } else { self.object(visitor, false) }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.json {
            Value::Object(fields) if fields.len() == 1 => self.object(visitor, true),
            _ => self.whole().deserialize_enum(name, variants, visitor),
        }
    }
}

// === impl Items, Object, Fields ===

impl<'de> SeqAccess<'de> for Items<'de, '_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        let Some(json) = self.items.next() else { return Ok(None) };
        let item = seed.deserialize(Reader { json, field: self.field, reading: self.reading })?;
        let hash = self.reading.hash;
        self.hash = if self.is_set { self.hash.wrapping_add(mix(0, hash)) } else { mix(self.hash, hash) };
        Ok(Some(item))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.items.len())
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Object<'de, '_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.visitor.expecting(f)
    }

    fn visit_map<A: MapAccess<'de>>(self, keys: A) -> Result<V::Value, A::Error> {
        let Self { entries, visitor, is_enum, reading } = self;
        let counts_nulls = is_enum || is_named::<V::Value>("Map");
        let mut fields = Fields { keys, entries, counts_nulls, hash: 2, reading };
        let value = if is_enum {
            visitor.visit_enum(MapAccessDeserializer::new(&mut fields))
        } else {
            visitor.visit_map(&mut fields)
        };
        fields.reading.hash = fields.hash;
        value
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Fields<'de, '_, A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, A::Error> {
        self.keys.next_key_seed(seed)
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, A::Error> {
        self.keys.next_value::<IgnoredAny>()?;
        let (name, json) = self.entries.next().ok_or_else(|| A::Error::custom("a value is missing"))?;
        let value = seed.deserialize(Reader { json, field: name, reading: self.reading });
        let (name, hash) = (xxh3_64(name.as_bytes()), self.reading.hash);
        self.hash =
            self.hash.wrapping_add(if self.counts_nulls { mix(name, hash) } else { field(name, hash) });
        value.map_err(A::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashSet};

    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    enum Payment {
        Cash,
        Card { cents: f64, note: Option<String> },
        Split(u8, u8),
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Order {
        tags: HashSet<String>,
        route: Vec<u8>,
        payments: BTreeMap<u8, Option<Payment>>,
        coupon: Option<u8>,
    }

    fn hash(json: &Value) -> u64 {
        let (order, reading) = read::<Order>(json).unwrap();
        assert_eq!(order, Order::deserialize(json).unwrap());
        reading.hash
    }

    #[test]
    fn inputs_are_equal_whatever_their_spelling() {
        let payments = json!({"1": "Cash", "2": {"Card": {"cents": 5}}, "3": {"Split": [1, 2]}});
        let first = json!({"tags": ["a", "b"], "route": [1, 2], "payments": payments});
        let with = |pointer: &str, name: &str, value: Value| {
            let mut changed = first.clone();
            changed.pointer_mut(pointer).unwrap()[name] = value;
            hash(&changed) == hash(&first)
        };
        assert!(with("", "tags", json!(["b", "a"])));
        assert!(with("", "coupon", Value::Null));
        assert!(with("", "unknown", json!(1)));
        assert!(with("/payments/2", "Card", json!({"cents": 5.0, "note": null})));
        assert!(!with("", "route", json!([2, 1])));
        assert!(!with("", "coupon", json!(0)));
        assert!(!with("/payments", "4", Value::Null));
        assert!(!with("/payments/3", "Split", json!([2, 1])));
    }

    #[test]
    fn ignored_values_are_counted_and_named() {
        let payments = json!({"1": {"Card": {"cents": 5, "tip": [1, 2]}}});
        let json = json!({"tags": [], "route": [], "payments": payments, "absent": null});
        assert_eq!(read::<Order>(&json).unwrap().1.loss, Loss { count: 2, example: "tip".to_owned() });
        assert!(read::<(u8,)>(&json!([1, 2])).is_err());
    }
}
