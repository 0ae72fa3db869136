//! Application-defined codecs: the trait to implement, and its type-erased form.

use std::{
    error::Error,
    fmt,
    hash::{Hash, Hasher},
    marker::PhantomData,
};

use serde::{
    Deserializer, Serialize,
    de::{self, DeserializeOwned, DeserializeSeed, Visitor},
    forward_to_deserialize_any, ser,
};

use crate::codec::{BadArguments, Codec, EncodeError, Role, erased};

/// Maximum length of a custom codec's name. A longer name does not compile.
const CODEC_NAME_BYTES_MAX: usize = 32;

/// The error that a [`CustomCodec`] returns when it cannot encode or decode a value.
pub type CodecError = Box<dyn Error + Send + Sync>;

/// An application-defined codec, for any format that serde supports.
///
/// [`Codec::custom`] turns it into a [`Codec`]. Enable it on a service with
/// [`Server::codec`](crate::Server::codec), and on a client with
/// [`with_codec`](crate::ServiceClient::with_codec).
///
/// ```
/// use qmesh::{Codec, codecs::{CodecError, CustomCodec}};
/// use serde::{Serialize, de::DeserializeSeed};
///
/// struct PrettyJson;
///
/// impl CustomCodec for PrettyJson {
///     const NAME: &'static str = "pretty-json";
///
///     fn encode<T: Serialize>(value: &T, bytes: &mut Vec<u8>) -> Result<(), CodecError> {
///         Ok(serde_json::to_writer_pretty(bytes, value)?)
///     }
///
///     fn decode<'de, S: DeserializeSeed<'de>>(bytes: &'de [u8], seed: S) -> Result<S::Value, CodecError> {
///         let mut json = serde_json::Deserializer::from_slice(bytes);
///         let value = seed.deserialize(&mut json)?;
///         json.end()?;
///         Ok(value)
///     }
/// }
///
/// const PRETTY: Codec = Codec::custom::<PrettyJson>();
/// assert_eq!(PRETTY.encode(&[7]).unwrap(), b"[\n  7\n]");
/// ```
pub trait CustomCodec {
    /// The name by which caller and service agree on the codec: 1 to 32 lower-case letters, digits and `-`.
    /// Codecs with the same name count as the same codec.
    const NAME: &'static str;

    /// Appends one value to `bytes`, leaving the existing contents unchanged.
    ///
    /// # Errors
    /// The format cannot represent the value.
    fn encode<T: Serialize>(value: &T, bytes: &mut Vec<u8>) -> Result<(), CodecError>;

    /// Decodes one value: passes a deserializer of `bytes` to `seed`. The bytes come from another node, so
    /// the deserializer should limit how deeply values are nested.
    ///
    /// # Errors
    /// The bytes are not valid in the format, or `seed` has failed.
    fn decode<'de, S: DeserializeSeed<'de>>(bytes: &'de [u8], seed: S) -> Result<S::Value, CodecError>;
}

/// A type-erased [`CustomCodec`]. Created by [`Codec::custom`].
#[derive(Clone, Copy)]
pub struct AddedCodec(&'static Functions);

struct Functions {
    name: &'static str,
    encode: fn(&dyn erased_serde::Serialize, &mut Vec<u8>) -> Result<(), CodecError>,
    decode: for<'de> fn(&'de [u8], Seed<'_, 'de>) -> Result<(), CodecError>,
}

/// The `DeserializeSeed` passed to a codec. It reads a value with the codec's deserializer.
struct Seed<'a, 'de> {
    value: &'a mut dyn erased::Seed<'de>,
    role: Role,
}

/// Holds the functions of a codec as a constant.
struct FunctionsOf<C>(PhantomData<C>);

/// Wraps the deserializer of a binary format so that a call's arguments are read by position. A binary format
/// stores the arguments without their names.
struct Positional<D>(D);

impl<C: CustomCodec> FunctionsOf<C> {
    const ALL: &'static Functions = &Functions {
        name: validate_name(C::NAME),
        encode: |value, bytes| C::encode(&value, bytes),
        decode: |bytes, seed| C::decode(bytes, seed),
    };
}

impl Codec {
    /// Creates an application-defined codec. Fails to compile if the codec's name is invalid or belongs to a
    /// built-in codec.
    #[must_use]
    pub const fn custom<C: CustomCodec>() -> Self {
        Self::Custom(AddedCodec(FunctionsOf::<C>::ALL))
    }
}

impl AddedCodec {
    pub(super) const fn name(self) -> &'static str {
        self.0.name
    }

    pub(super) fn encode<T: Serialize + ?Sized>(
        self,
        value: &T,
        bytes: &mut Vec<u8>,
    ) -> Result<(), EncodeError> {
        (self.0.encode)(&value, bytes).map_err(ser::Error::custom)
    }

    pub(super) fn decode<T: DeserializeOwned>(self, bytes: &[u8], role: Role) -> Result<T, BadArguments> {
        erased::decode((self, bytes, role), |(codec, bytes, role), value| {
            codec.read(bytes, Seed { value, role })
        })
    }

    fn read<'de>(self, bytes: &'de [u8], seed: Seed<'_, 'de>) -> Result<(), BadArguments> {
        (self.0.decode)(bytes, seed).map_err(de::Error::custom)
    }
}

/// Validates a codec's name at compile time, and returns it.
const fn validate_name(name: &'static str) -> &'static str {
    const GRAMMAR: &str = "the name of a codec has 1 to 32 lower-case letters, digits and `-`";
    assert!(!name.is_empty() && name.len() <= CODEC_NAME_BYTES_MAX, "{}", GRAMMAR);
    let mut rest = name.as_bytes();
    while let [first, later @ ..] = rest {
        assert!(matches!(first, b'a'..=b'z' | b'0'..=b'9' | b'-'), "{}", GRAMMAR);
        rest = later;
    }
    let mut rest = Codec::BUILT_IN.as_slice();
    while let [first, later @ ..] = rest {
        assert!(
            !name.eq_ignore_ascii_case(first.name()),
            "a built-in codec has this name: choose another one"
        );
        rest = later;
    }
    name
}

// === impl AddedCodec ===

impl PartialEq for AddedCodec {
    fn eq(&self, other: &Self) -> bool {
        self.name() == other.name()
    }
}

impl Eq for AddedCodec {}

impl Hash for AddedCodec {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name().hash(state);
    }
}

impl fmt::Debug for AddedCodec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name().fmt(f)
    }
}

// === impl Seed ===

impl<'de> DeserializeSeed<'de> for Seed<'_, 'de> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        let stack_growing = serde_stacker::Deserializer::new(deserializer);
        if self.role == Role::Arguments && !stack_growing.is_human_readable() {
            self.value.deserialize(Positional(stack_growing))
        } else {
            self.value.deserialize(stack_growing)
        }
    }
}

// === impl Positional ===

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Positional<D> {
    type Error = D::Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.0.deserialize_any(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        parameters: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.0.deserialize_tuple_struct(name, parameters.len(), visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}
