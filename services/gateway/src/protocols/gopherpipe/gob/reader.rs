//! Reads gob numbers and strings.

use super::GobError;

/// The remaining input. Copy it to look ahead.
#[derive(Clone, Copy)]
pub(in crate::protocols::gopherpipe) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    /// Reads an unsigned integer. A number below 128 is one byte. Any other number is its negated byte
    /// length, followed by its big-endian bytes.
    pub(in crate::protocols::gopherpipe) fn uint(&mut self) -> Result<u64, GobError> {
        let first = self.take(1)?[0];
        if first < 0x80 {
            return Ok(first.into());
        }
        let length = first.wrapping_neg();
        if length > 8 {
            return Err(GobError::Malformed("a number has more than 8 bytes"));
        }
        Ok(self.take(length.into())?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    /// Reads a signed integer. The lowest bit indicates whether the other bits are complemented.
    pub(in crate::protocols::gopherpipe) fn int(&mut self) -> Result<i64, GobError> {
        let bits = self.uint()?;
        let rest = (bits >> 1).cast_signed();
        Ok(if bits & 1 == 0 { rest } else { !rest })
    }

    pub(in crate::protocols::gopherpipe) fn float(&mut self) -> Result<f64, GobError> {
        Ok(f64::from_bits(self.uint()?.swap_bytes()))
    }

    /// Reads an item count. Every gob value takes at least one byte, even an empty struct, so a valid count
    /// never exceeds the remaining bytes.
    pub(in crate::protocols::gopherpipe) fn count(&mut self) -> Result<usize, GobError> {
        usize::try_from(self.uint()?).ok().filter(|count| *count <= self.0.len()).ok_or(GobError::Truncated)
    }

    pub(in crate::protocols::gopherpipe) fn bytes(&mut self) -> Result<&'a [u8], GobError> {
        let length = self.count()?;
        self.take(length)
    }

    pub(in crate::protocols::gopherpipe) fn text(&mut self) -> Result<&'a str, GobError> {
        str::from_utf8(self.bytes()?).ok().ok_or(GobError::NotUtf8)
    }

    /// Reads the next field number of a struct with `count` fields, or `None` at its end. `next` is the
    /// previous field's number plus one, initially 0.
    pub(super) fn field(&mut self, next: &mut usize, count: usize) -> Result<Option<usize>, GobError> {
        let step = usize::try_from(self.uint()?).unwrap_or(usize::MAX);
        if step == 0 {
            return Ok(None);
        }
        *next = next.saturating_add(step);
        if *next > count {
            return Err(GobError::Malformed("a struct has a field that its type does not have"));
        }
        Ok(Some(*next - 1))
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], GobError> {
        self.0.split_off(..length).ok_or(GobError::Truncated)
    }
}
