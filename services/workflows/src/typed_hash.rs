//! Hashes a value by its `Serialize`, which tells a set from a list, so that the order of a list can count. Pure.

use serde::{
    Serialize, Serializer,
    de::value::Error,
    ser::{
        SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
        SerializeTupleStruct, SerializeTupleVariant,
    },
};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::fingerprint::{Hash, field, is_named, mix};

struct Hasher;

/// The hash of a list, a map or a struct so far.
struct Parts {
    hash: u64,
    key: u64,
}

/// Ignores the order of maps and sets, and fields that are null. Never 0.
pub(crate) fn of_value(value: &(impl Serialize + ?Sized)) -> Result<u64, String> {
    value.serialize(Hasher).map(|hash| hash.max(1)).map_err(|why| why.to_string())
}

fn of_name(name: &str) -> u64 {
    xxh3_64(name.as_bytes())
}

const fn parts(hash: u64) -> Result<Parts, Error> {
    Ok(Parts { hash, key: 0 })
}

macro_rules! by_text {
    ($($method:ident: $type:ty),*) => {$(
        fn $method(self, value: $type) -> Result<u64, Error> {
            Ok(xxh3_64_with_seed(value.to_string().as_bytes(), 1))
        }
    )*};
}

impl Serializer for Hasher {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Parts;
    type SerializeTuple = Parts;
    type SerializeTupleStruct = Parts;
    type SerializeTupleVariant = Parts;
    type SerializeMap = Parts;
    type SerializeStruct = Parts;
    type SerializeStructVariant = Parts;

    by_text!(serialize_bool: bool, serialize_char: char, serialize_f32: f32, serialize_f64: f64);
    by_text!(serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64, serialize_i128: i128);
    by_text!(serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64, serialize_u128: u128);

    fn serialize_str(self, text: &str) -> Result<u64, Error> {
        Ok(of_name(text))
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Result<u64, Error> {
        Ok(xxh3_64(bytes))
    }

    fn serialize_unit(self) -> Result<u64, Error> {
        Ok(Hash::NULL.0)
    }

    fn serialize_none(self) -> Result<u64, Error> {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        value.serialize(self)
    }

    fn serialize_unit_struct(self, _: &str) -> Result<u64, Error> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Result<u64, Error> {
        Ok(of_name(variant))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result<u64, Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        variant: &str,
        value: &T,
    ) -> Result<u64, Error> {
        Ok(mix(of_name(variant), value.serialize(self)?))
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<u64, Error> {
        let is_set = is_named::<I>("Set");
        items.into_iter().try_fold(1, |hash: u64, item| {
            let item = item.serialize(Self)?;
            Ok(if is_set { hash.wrapping_add(mix(0, item)) } else { mix(hash, item) })
        })
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Parts, Error> {
        parts(1)
    }

    fn serialize_tuple(self, _: usize) -> Result<Parts, Error> {
        parts(1)
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Parts, Error> {
        parts(1)
    }

    fn serialize_tuple_variant(self, _: &str, _: u32, variant: &str, _: usize) -> Result<Parts, Error> {
        parts(of_name(variant))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Parts, Error> {
        parts(2)
    }

    fn serialize_struct(self, _: &str, _: usize) -> Result<Parts, Error> {
        parts(2)
    }

    fn serialize_struct_variant(self, _: &str, _: u32, variant: &str, _: usize) -> Result<Parts, Error> {
        parts(of_name(variant))
    }
}

macro_rules! in_order {
    ($($trait:ident::$method:ident),*) => {$(
        impl $trait for Parts {
            type Ok = u64;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
                self.hash = mix(self.hash, value.serialize(Hasher)?);
                Ok(())
            }

            fn end(self) -> Result<u64, Error> {
                Ok(self.hash)
            }
        }
    )*};
}

macro_rules! by_name {
    ($($trait:ident),*) => {$(
        impl $trait for Parts {
            type Ok = u64;
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<(), Error> {
                self.hash = self.hash.wrapping_add(field(of_name(name), value.serialize(Hasher)?));
                Ok(())
            }

            fn end(self) -> Result<u64, Error> {
                Ok(self.hash)
            }
        }
    )*};
}

in_order!(SerializeSeq::serialize_element, SerializeTuple::serialize_element);
in_order!(SerializeTupleStruct::serialize_field, SerializeTupleVariant::serialize_field);
by_name!(SerializeStruct, SerializeStructVariant);

impl SerializeMap for Parts {
    type Ok = u64;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = key.serialize(Hasher)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.hash = self.hash.wrapping_add(mix(self.key, value.serialize(Hasher)?));
        Ok(())
    }

    fn end(self) -> Result<u64, Error> {
        Ok(self.hash)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{HashMap, HashSet};

    use super::*;

    #[test]
    fn the_order_of_lists_and_tuples_counts_but_not_that_of_sets_and_maps() {
        let unordered =
            || vec![(HashSet::<u8>::from_iter(0..50), HashMap::<u8, u8>::from_iter((0..50).zip(1..)))];
        assert_eq!(of_value(&unordered()), of_value(&unordered()));
        assert_ne!(of_value(&vec![1, 2]), of_value(&vec![2, 1]));
        assert_ne!(of_value(&(1, 2)), of_value(&(2, 1)));
        assert_ne!(of_value(&[HashSet::from([1]), HashSet::from([2])][..]), of_value(&[[2], [1]][..]));
    }
}
