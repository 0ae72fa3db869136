//! Reads nested `Some`s without a value, such as `Some(None)`.

use serde::{Deserializer, de::Visitor, forward_to_deserialize_any};

use crate::codec::{
    depth::{self, STACK_CHECK_EVERY},
    unreadable::DecodeFailed,
};

/// `None` or `()` within this number of `Some`s.
#[derive(Clone, Copy, Debug)]
pub(super) struct Nothing {
    pub(super) somes: u16,
}

impl Nothing {
    /// Reads the content of the outermost `Some`. Returns the visitor if there is no `Some`.
    fn open<'de, V: Visitor<'de>>(self, visitor: V) -> Result<Result<V::Value, DecodeFailed>, V> {
        let Some(somes) = self.somes.checked_sub(1) else { return Err(visitor) };
        let read = || visitor.visit_some(Self { somes });
        Ok(if somes % STACK_CHECK_EVERY == STACK_CHECK_EVERY - 1 {
            depth::with_enough_stack(read)
        } else {
            read()
        })
    }
}

// === impl Deserializer ===

impl<'de> Deserializer<'de> for Nothing {
    type Error = DecodeFailed;

    /// Preserves the `Some`s, because serde's buffers for `untagged`, `tag` and `flatten` can represent them.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeFailed> {
        self.open(visitor).unwrap_or_else(V::visit_unit)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeFailed> {
        self.open(visitor).unwrap_or_else(V::visit_none)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, DecodeFailed> {
        visitor.visit_newtype_struct(self)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map struct enum identifier ignored_any
    }
}
