//! Reads nested `Some`s around an empty value, such as `Some(None)`.

use serde::{Deserializer, de::Visitor, forward_to_deserialize_any};

use crate::codec::{
    depth::{self, STACK_CHECK_EVERY},
    unreadable::DecodeFailed,
};

/// A deserializer for `None` or `()` wrapped in `somes` levels of `Some`.
#[derive(Clone, Copy, Debug)]
pub(super) struct EmptySomes {
    pub(super) somes: u16,
}

impl EmptySomes {
    /// Visits the content of the outermost `Some`. Returns the unused visitor as `Err` if there is no `Some`.
    fn unwrap_some<'de, V: Visitor<'de>>(self, visitor: V) -> Result<Result<V::Value, DecodeFailed>, V> {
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

impl<'de> Deserializer<'de> for EmptySomes {
    type Error = DecodeFailed;

    /// Preserves the `Some`s, because serde's buffers for `untagged`, `tag` and `flatten` can represent them.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeFailed> {
        self.unwrap_some(visitor).unwrap_or_else(V::visit_unit)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeFailed> {
        self.unwrap_some(visitor).unwrap_or_else(V::visit_none)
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
