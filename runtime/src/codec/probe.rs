//! Observes whether a type reads or ignores an entry of an object, even through serde's buffers.
//!
//! A [`Probe`] is a value that JSON cannot express, so every type that reads it creates an error. serde creates
//! its errors through the decoder's error type, [`Observed`], which sees them even if a flattened `Option` or
//! an `untagged` enum then discards them.

use std::{cell::Cell, marker::PhantomData};

use serde::de::{self, Deserializer, Expected, Unexpected, Visitor};

/// The newtypes that a probe consists of. A type with as many newtypes around it would decode it.
const PROBE_DEPTH: u8 = 16;

thread_local! {
    static IS_READ: Cell<bool> = const { Cell::new(false) };
}

/// The result of a decoding that contained a probe.
pub(super) struct Outcome {
    pub(super) is_decoded: bool,
    pub(super) is_read: bool,
}

/// Nested newtypes, which serde can buffer.
pub(super) struct Probe<E>(u8, PhantomData<E>);

/// An error whose creation is recorded.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(super) struct Observed<E>(pub(super) E);

/// Runs a decoding that contains one probe. `decode` returns whether it succeeded.
pub(super) fn observe(decode: impl FnOnce() -> bool) -> Outcome {
    IS_READ.set(false);
    Outcome { is_decoded: decode(), is_read: IS_READ.get() }
}

/// Records that a type has rejected a value, which may be the probe.
pub(super) fn record_rejection(found: Unexpected<'_>) {
    if found == Unexpected::NewtypeStruct {
        IS_READ.set(true);
    }
}

impl<E> Probe<E> {
    pub(super) const fn new() -> Self {
        Self(PROBE_DEPTH, PhantomData)
    }
}

impl<'de, E: de::Error> Deserializer<'de> for Probe<E> {
    type Error = E;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, E> {
        match self.0.checked_sub(1) {
            Some(depth) => visitor.visit_newtype_struct(Self(depth, PhantomData)),
            None => visitor.visit_unit(),
        }
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

impl<E: de::Error> de::Error for Observed<E> {
    fn custom<T: std::fmt::Display>(message: T) -> Self {
        Self(E::custom(message))
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        record_rejection(found);
        Self(E::invalid_type(found, expected))
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self(E::invalid_value(found, expected))
    }
}
