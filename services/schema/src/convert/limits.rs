//! Limits the depth, the work and the output of one conversion.

use std::cell::Cell;

use super::{
    error::{ConvertError, Done, ValueError},
    writer::Scalar,
};

/// Maximum nesting of a value in an external call or its reply. Deeper values are rejected.
pub(super) const VALUE_DEPTH_MAX: usize = 100;
/// Maximum nesting within a value that has no type in its contract. Deeper values are rejected.
const UNTYPED_DEPTH_MAX: usize = 128;
/// Maximum nesting of `google.protobuf.Any`, which most Protobuf libraries copy at each level. Deeper values
/// are rejected.
pub(super) const ANY_DEPTH_MAX: usize = 16;
/// Maximum size of a converted value, which can grow because omitted fields take no space in Protobuf. Larger
/// values are rejected.
pub(super) const CONVERTED_BYTES_MAX: usize = 64 << 20;
/// How many times, on average, each byte of a value may be read. A byte is read once per nesting level, and
/// once per attempted variant of an untagged enum. Values that exceed the limit are rejected.
const READS_OF_A_BYTE_MAX: usize = 128;
/// The base work budget of every value, regardless of its length.
const BASE_WORK_BUDGET: usize = 1 << 20;
/// The most bytes that one byte of a string becomes in any format.
const EXPANSION_MAX: usize = 6;
/// The unused capacity that a converted value may keep, in addition to a quarter of its length.
const UNUSED_BYTES_MAX: usize = 1 << 10;

/// The state of one conversion's limits.
pub(super) struct Limits {
    depth: Cell<usize>,
    /// The remaining work, in bytes read. The conversion fails when it reaches zero.
    work_left: Cell<usize>,
    bytes_max: usize,
    is_too_large: Cell<bool>,
}

impl Limits {
    /// Runs a conversion of `input`, whose output may have `bytes_max` bytes.
    pub(super) fn apply<T>(
        input: &[u8],
        bytes_max: usize,
        convert: impl FnOnce(&Self) -> Result<T, ValueError>,
    ) -> Result<T, ConvertError> {
        let work = input.len().saturating_mul(READS_OF_A_BYTE_MAX).saturating_add(BASE_WORK_BUDGET);
        let limits = Self {
            depth: Cell::new(0),
            work_left: Cell::new(work),
            bytes_max,
            is_too_large: Cell::new(false),
        };
        match convert(&limits) {
            _ if limits.is_too_large.get() => Err(ConvertError::TooLarge(bytes_max)),
            result => Ok(result?),
        }
    }

    /// Runs `read` one nesting level deeper.
    pub(super) fn nested(&self, read: impl FnOnce() -> Done) -> Done {
        let depth = self.depth.get();
        if depth == VALUE_DEPTH_MAX {
            return Err(too_deep());
        }
        self.depth.set(depth + 1);
        let result = read();
        self.depth.set(depth);
        result
    }

    /// Deducts `work` from the budget, and fails if the budget is exhausted.
    pub(super) fn spend(&self, work: usize) -> Done {
        self.work_left.set(self.work_left.get().saturating_sub(work));
        if self.work_left.get() == 0 {
            return Err(ValueError::new("the value takes too much work to read: nest it less deeply"));
        }
        Ok(())
    }

    /// Fails if the output is too large. The budget is then exhausted, so that no other variant is tried.
    pub(super) fn check_size(&self, output: &[u8]) -> Done {
        self.check_length(output.len())
    }

    /// Fails before a value is appended to `written` bytes, if it expands to more than the limit.
    /// `expanded_bytes` is called only if that is possible.
    pub(super) fn check_expansion(
        &self,
        written: usize,
        value: &Scalar<'_>,
        expanded_bytes: impl FnOnce(&Scalar<'_>) -> usize,
    ) -> Done {
        let value_bytes = match value {
            Scalar::Text(text) => text.len(),
            Scalar::Bytes(bytes) => bytes.len(),
            _ => 0,
        };
        if value_bytes.saturating_mul(EXPANSION_MAX) <= self.bytes_max.saturating_sub(written) {
            return Ok(());
        }
        self.check_length(written.saturating_add(expanded_bytes(value)))
    }

    fn check_length(&self, length: usize) -> Done {
        if length <= self.bytes_max {
            return Ok(());
        }
        self.is_too_large.set(true);
        self.spend(usize::MAX)
    }
}

/// Releases most of the unused capacity of a converted value, because callers account only for its length.
pub(super) fn trimmed(mut output: Vec<u8>) -> Vec<u8> {
    if output.capacity() - output.len() > UNUSED_BYTES_MAX + output.len() / 4 {
        output.shrink_to_fit();
    }
    output
}

/// Returns the depth of the members of an untyped array or object that is at `depth`.
pub(super) fn untyped_members(depth: usize) -> Result<usize, ValueError> {
    if depth == UNTYPED_DEPTH_MAX {
        return Err(ValueError::new(format!("values are nested more than {UNTYPED_DEPTH_MAX} levels deep")));
    }
    Ok(depth + 1)
}

pub(super) fn too_deep() -> ValueError {
    ValueError::new(format!("values are nested more than {VALUE_DEPTH_MAX} levels deep"))
}

pub(super) fn any_too_deep() -> ValueError {
    ValueError::new(format!("`Any` is nested more than {ANY_DEPTH_MAX} levels deep"))
}
