//! Deserializes a `oneof` in codecs with named fields. A *choice* is one field of the `oneof`. As in
//! Protobuf, an unknown choice from a newer peer is skipped, which leaves the `oneof` unset.

use std::{fmt, marker::PhantomData};

use serde::{
    Deserialize, Deserializer,
    de::{
        DeserializeSeed, EnumAccess, Error, IgnoredAny, IntoDeserializer, VariantAccess, Visitor,
        value::{self, EnumAccessDeserializer},
    },
    forward_to_deserialize_any,
};

/// A visitor for `Option<T>`, where `T` is the enum generated for a `oneof`.
struct OneofVisitor<T>(PhantomData<T>);

/// The identifier of a choice, as the codec encodes it.
enum ChoiceName {
    Text(String),
    Number(u64),
}

struct ChoiceNameVisitor;

/// A deserializer that only records the variant names of an enum.
struct VariantNames<'a>(&'a mut &'static [&'static str]);

/// A choice (a field of the `oneof`) whose name has been read. If the enum has no such variant, `value` is
/// left in place so that it can be skipped.
struct Choice<'a, V> {
    name: ChoiceName,
    value: &'a mut Option<V>,
}

/// Deserializes a `oneof` field.
///
/// # Errors
/// The input is not an enum, or the value of a known choice has the wrong type.
pub fn read_oneof<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    deserializer.deserialize_option(OneofVisitor(PhantomData))
}

// === impl OneofVisitor ===

impl<'de, T: Deserialize<'de>> Visitor<'de> for OneofVisitor<T> {
    type Value = Option<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("one field of a oneof")
    }

    fn visit_none<E: Error>(self) -> Result<Option<T>, E> {
        Ok(None)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Option<T>, D::Error> {
        let mut names: &[&str] = &[];
        // The JSON decoder needs the names to tell a misspelled choice from a newer one.
        if deserializer.is_human_readable() {
            let _never_a_value = T::deserialize(VariantNames(&mut names));
        }
        deserializer.deserialize_enum("oneof", names, self)
    }

    fn visit_enum<A: EnumAccess<'de>>(self, choice: A) -> Result<Option<T>, A::Error> {
        let (name, value) = choice.variant_seed(ChoiceNameVisitor)?;
        let mut value = Some(value);
        let read = T::deserialize(EnumAccessDeserializer::new(Choice { name, value: &mut value }));
        match value {
            Some(unknown) => unknown.newtype_variant().map(|IgnoredAny| None),
            None => read.map(Some),
        }
    }
}

// === impl Choice ===

impl<'de, V: VariantAccess<'de>> EnumAccess<'de> for Choice<'_, V> {
    type Error = V::Error;
    type Variant = V;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, V), V::Error> {
        let known: Result<_, V::Error> = match self.name {
            ChoiceName::Text(text) => seed.deserialize(text.into_deserializer()),
            ChoiceName::Number(number) => seed.deserialize(number.into_deserializer()),
        };
        Ok((known?, self.value.take().expect("a choice is read once")))
    }
}

// === impl VariantNames ===

impl<'de> Deserializer<'de> for VariantNames<'_> {
    type Error = value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, value::Error> {
        // An empty message needs no allocation.
        Err(Error::custom(""))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, value::Error> {
        *self.0 = variants;
        self.deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

// === impl ChoiceNameVisitor ===

impl<'de> DeserializeSeed<'de> for ChoiceNameVisitor {
    type Value = ChoiceName;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<ChoiceName, D::Error> {
        deserializer.deserialize_identifier(self)
    }
}

impl Visitor<'_> for ChoiceNameVisitor {
    type Value = ChoiceName;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a field of a oneof")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<ChoiceName, E> {
        Ok(ChoiceName::Text(text.to_owned()))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<ChoiceName, E> {
        Ok(ChoiceName::Number(number))
    }
}
