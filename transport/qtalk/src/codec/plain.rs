//! Transcodes a value from any serde deserializer to CBOR with string keys.

use std::fmt;

use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::cbor::{Collection, Writer};

/// Transcodes one value. The deserializer limits the depth.
pub(super) struct Transcoder<'a>(pub(super) &'a mut Writer);

/// Transcodes a map key to a string.
struct KeyTranscoder<'a>(&'a mut Writer);

/// Generates visitor methods that each pass their value to one method of the writer.
macro_rules! visit {
    ($($method:ident($value:ident: $ty:ty) => $write:ident($written:expr);)*) => {$(
        fn $method<E>(self, $value: $ty) -> Result<(), E> {
            self.0.$write($written);
            Ok(())
        }
    )*};
}

// === impl Transcoder ===

impl<'de> DeserializeSeed<'de> for Transcoder<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Transcoder<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a value")
    }

    visit! {
        visit_bool(value: bool) => boolean(value);
        visit_u64(value: u64) => unsigned(value.into());
        visit_u128(value: u128) => unsigned(value);
        visit_i64(value: i64) => integer(value.into());
        visit_i128(value: i128) => integer(value);
        visit_f64(value: f64) => float(value);
        visit_str(value: &str) => text(value);
        visit_bytes(value: &[u8]) => bytes(value);
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.0.null();
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let (list, mut length) = (self.0.open_collection(Collection::List), 0);
        while items.next_element_seed(Transcoder(self.0))?.is_some() {
            length += 1;
        }
        self.0.close_collection(list, length).map_err(de::Error::custom)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        let (map, mut length) = (self.0.open_collection(Collection::Map), 0);
        while entries.next_key_seed(KeyTranscoder(self.0))?.is_some() {
            entries.next_value_seed(Transcoder(self.0))?;
            length += 1;
        }
        self.0.close_collection(map, length).map_err(de::Error::custom)
    }
}

// === impl KeyTranscoder ===

impl<'de> DeserializeSeed<'de> for KeyTranscoder<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl Visitor<'_> for KeyTranscoder<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a string, an integer or a boolean as the key of a map")
    }

    visit! {
        visit_str(key: &str) => text(key);
        visit_bool(key: bool) => text(&key.to_string());
        visit_u64(key: u64) => text(&key.to_string());
        visit_u128(key: u128) => text(&key.to_string());
        visit_i64(key: i64) => text(&key.to_string());
        visit_i128(key: i128) => text(&key.to_string());
    }
}
