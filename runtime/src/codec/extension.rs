//! Extension types for values that plain MessagePack cannot represent. `docs/protocol/calls.md` describes
//! them.

/// Nested `Some`s around an empty value (`None` or `()`). The two bytes hold the count: 1 for `Some(None)`, 2
/// for `Some(Some(()))`.
pub(super) const SOMES: i8 = 1;
/// A sequence of `u8`, one byte per element.
pub(super) const OCTETS: i8 = 2;
/// An integer of at least 2^64, in 16 bytes.
pub(super) const U128: i8 = 3;
/// An integer below -2^63, in 16 bytes.
pub(super) const I128: i8 = 4;
