//! One `Deserializer` type in front of any format, so that a type's `Deserialize` is compiled once for all.
//!
//! `erased_serde` compiles a wrapper for each method of each visitor. Here a visitor receives one [`Token`],
//! which need not fit its [`Hint`], since a format may ignore hints. This file and [`token`] are instantiated
//! for each type, so they avoid `?`, closures and combinators. [`mod@format`] is instantiated for each format.

mod error;
mod format;
#[cfg(test)]
mod tests;
mod token;

use std::{fmt, marker::PhantomData};

use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor,
};

use self::{error::Error, token::Token};

/// The fields of a struct, or the variants of an enum.
type Names = &'static [&'static str];

/// A type-erased `Deserializer`.
pub(super) struct Erased<'a, 'de> {
    source: &'a mut dyn Source<'de>,
    is_human_readable: bool,
}

/// A type-erased `DeserializeSeed`, which keeps its value. `&mut dyn Seed` is a `DeserializeSeed` again.
pub(super) trait Seed<'de> {
    fn read(&mut self, deserializer: Erased<'_, 'de>) -> Result<(), Error>;
}

/// A type-erased `Visitor`, which keeps its value.
trait Sink<'de> {
    fn expected(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result;
    fn accept(&mut self, token: Token<'_, 'de>) -> Result<(), Error>;
}

/// Yields one value.
trait Source<'de> {
    fn read(&mut self, hint: Hint, sink: &mut dyn Sink<'de>) -> Result<(), Error>;
}

/// A type-erased `SeqAccess`. At its end, it does not run the seed.
trait Elements<'de> {
    fn element(&mut self, seed: &mut dyn Seed<'de>) -> Result<(), Error>;
    fn left(&self) -> Option<usize>;
}

/// A type-erased `MapAccess`, whose elements are its keys.
trait Entries<'de>: Elements<'de> {
    fn value(&mut self, seed: &mut dyn Seed<'de>) -> Result<(), Error>;
}

/// A type-erased `EnumAccess` and `VariantAccess`. It is the source of a tuple variant or a struct variant.
trait Variant<'de>: Source<'de> {
    fn name(&mut self, seed: &mut dyn Seed<'de>) -> Result<(), Error>;
    fn unit(&mut self) -> Result<(), Error>;
    fn newtype(&mut self, seed: &mut dyn Seed<'de>) -> Result<(), Error>;
}

struct SeedSlot<'de, S: DeserializeSeed<'de>> {
    seed: Option<S>,
    value: Option<S::Value>,
}

struct VisitorSlot<'de, V: Visitor<'de>> {
    visitor: Option<V>,
    visit: Visit<'de, V>,
    value: Option<V::Value>,
}

/// A function of [`token`].
type Visit<'de, V> = fn(Token<'_, 'de>, V) -> Result<<V as Visitor<'de>>::Value, Error>;

/// Decodes a `T` with a function that has no type parameters, and that succeeds only by running its seed.
pub(super) fn decode<'de, T: Deserialize<'de>, I, E>(
    input: I,
    read: fn(I, &mut dyn Seed<'de>) -> Result<(), E>,
) -> Result<T, E> {
    let mut slot = SeedSlot { seed: Some(PhantomData), value: None };
    finish(read(input, &mut slot), slot.value)
}

fn drive<'de, V: Visitor<'de>>(
    source: &mut dyn Source<'de>,
    hint: Hint,
    visitor: V,
    visit: Visit<'de, V>,
) -> Result<V::Value, Error> {
    let mut slot = VisitorSlot { visitor: Some(visitor), visit, value: None };
    finish(source.read(hint, &mut slot), slot.value)
}

fn finish<T, E>(result: Result<(), E>, value: Option<T>) -> Result<T, E> {
    match result {
        Ok(()) => match value {
            Some(value) => Ok(value),
            None => not_used_once(),
        },
        Err(error) => Err(error),
    }
}

#[expect(clippy::question_mark, reason = "`?` would instantiate two more functions for each type")]
fn store<T>(result: Result<T, Error>, slot: &mut Option<T>) -> Result<(), Error> {
    match result {
        Ok(value) => *slot = Some(value),
        Err(error) => return Err(error),
    }
    Ok(())
}

#[cold]
fn not_used_once() -> ! {
    unreachable!("serde passes seeds, visitors and deserializers by value, and only they produce a result")
}

// === impl SeedSlot, VisitorSlot ===

impl<'de, S: DeserializeSeed<'de>> Seed<'de> for SeedSlot<'de, S> {
    fn read(&mut self, deserializer: Erased<'_, 'de>) -> Result<(), Error> {
        let Some(seed) = self.seed.take() else { not_used_once() };
        store(seed.deserialize(deserializer), &mut self.value)
    }
}

impl<'de, V: Visitor<'de>> Sink<'de> for VisitorSlot<'de, V> {
    fn expected(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(visitor) = &self.visitor else { not_used_once() };
        visitor.expecting(f)
    }

    fn accept(&mut self, token: Token<'_, 'de>) -> Result<(), Error> {
        let Some(visitor) = self.visitor.take() else { not_used_once() };
        store((self.visit)(token, visitor), &mut self.value)
    }
}

// === impl Erased ===

/// Lists the methods of `Deserializer`, each with its hint, and the function that passes tokens to its
/// visitor.
macro_rules! hints {
    ($($method:ident $(($($argument:ident: $ty:ty),+))? => $hint:ident, $visit:ident;)+) => {
        /// A method of `Deserializer`, with its arguments.
        #[derive(Clone, Copy)]
        enum Hint {
            $($hint $(($($ty),+))?,)+
        }

        impl Hint {
            fn call<'de, D: Deserializer<'de>>(
                self,
                format: D,
                sink: &mut dyn Sink<'de>,
            ) -> Result<(), D::Error> {
                match self {
                    $(Self::$hint $(($($argument),+))? => format.$method($($($argument,)+)? sink),)+
                }
            }
        }

        impl<'de> Deserializer<'de> for Erased<'_, 'de> {
            type Error = Error;

            fn is_human_readable(&self) -> bool {
                self.is_human_readable
            }

            $(fn $method<V: Visitor<'de>>(
                self,
                $($($argument: $ty,)+)?
                visitor: V,
            ) -> Result<V::Value, Error> {
                drive(self.source, Hint::$hint $(($($argument),+))?, visitor, token::$visit)
            })+
        }
    };
}

hints! {
    deserialize_any => Any, any;
    deserialize_ignored_any => IgnoredAny, any;
    deserialize_bool => Bool, any;
    deserialize_i8 => I8, any;
    deserialize_i16 => I16, any;
    deserialize_i32 => I32, any;
    deserialize_i64 => I64, any;
    deserialize_i128 => I128, any;
    deserialize_u8 => U8, any;
    deserialize_u16 => U16, any;
    deserialize_u32 => U32, any;
    deserialize_u64 => U64, any;
    deserialize_u128 => U128, any;
    deserialize_f32 => F32, any;
    deserialize_f64 => F64, any;
    deserialize_char => Char, any;
    deserialize_str => Str, any;
    deserialize_string => String, any;
    deserialize_bytes => Bytes, any;
    deserialize_byte_buf => ByteBuf, any;
    deserialize_unit => Unit, any;
    deserialize_unit_struct(name: &'static str) => UnitStruct, any;
    deserialize_newtype_struct(name: &'static str) => NewtypeStruct, any;
    deserialize_identifier => Identifier, identifier;
    deserialize_option => Option, any;
    deserialize_seq => Seq, any;
    deserialize_tuple(length: usize) => Tuple, any;
    deserialize_tuple_struct(name: &'static str, length: usize) => TupleStruct, any;
    deserialize_map => Map, any;
    deserialize_struct(name: &'static str, fields: Names) => Struct, any;
    deserialize_enum(name: &'static str, variants: Names) => Enum, any;
}

// === impl Elements, Entries, Variant ===

impl<'de> SeqAccess<'de> for &mut (dyn Elements<'de> + '_) {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let mut slot = SeedSlot { seed: Some(seed), value: None };
        match self.element(&mut slot) {
            Ok(()) => Ok(slot.value),
            Err(error) => Err(error),
        }
    }

    fn size_hint(&self) -> Option<usize> {
        self.left()
    }
}

impl<'de> MapAccess<'de> for &mut (dyn Entries<'de> + '_) {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let mut slot = SeedSlot { seed: Some(seed), value: None };
        match self.element(&mut slot) {
            Ok(()) => Ok(slot.value),
            Err(error) => Err(error),
        }
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let mut slot = SeedSlot { seed: Some(seed), value: None };
        finish(self.value(&mut slot), slot.value)
    }

    fn size_hint(&self) -> Option<usize> {
        self.left()
    }
}

impl<'de> EnumAccess<'de> for &mut (dyn Variant<'de> + '_) {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let mut slot = SeedSlot { seed: Some(seed), value: None };
        match finish(self.name(&mut slot), slot.value) {
            Ok(name) => Ok((name, self)),
            Err(error) => Err(error),
        }
    }
}

impl<'de> VariantAccess<'de> for &mut (dyn Variant<'de> + '_) {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        self.unit()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        let mut slot = SeedSlot { seed: Some(seed), value: None };
        finish(self.newtype(&mut slot), slot.value)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        drive(self, Hint::Tuple(length), visitor, token::any)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value, Error> {
        drive(self, Hint::Struct("", fields), visitor, token::any)
    }
}
