//! The primitive values of Yjs's binary formats. Pure.

use crate::error::Error;

/// The largest integer that JavaScript represents exactly.
const SAFE_INTEGER_MAX: u64 = (1 << 53) - 1;

/// Reads the values of a Yjs message. No method allocates, or reads past the end.
#[derive(Clone, Copy, Debug)]
pub struct Decoder<'a>(pub &'a [u8]);

pub(crate) fn malformed(why: &str) -> Error {
    Error::Invalid(format!("the Yjs message is malformed: {why}"))
}

#[expect(clippy::missing_errors_doc, reason = "each method fails if its value is malformed")]
impl<'a> Decoder<'a> {
    pub(crate) fn take(&mut self, length: usize) -> Result<&'a [u8], Error> {
        self.0.split_off(..length).ok_or_else(|| malformed("it is truncated"))
    }

    pub(crate) fn byte(&mut self) -> Result<u8, Error> {
        Ok(self.take(1)?[0])
    }

    /// Reads an unsigned integer.
    pub fn number(&mut self) -> Result<u64, Error> {
        let mut number = 0;
        for shift in (0..56).step_by(7) {
            let byte = self.byte()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 && number <= SAFE_INTEGER_MAX {
                return Ok(number);
            }
        }
        Err(malformed("a number is too large"))
    }

    /// Reads the number of following items, each of which has at least one byte.
    pub fn count(&mut self) -> Result<usize, Error> {
        let count = usize::try_from(self.number()?).ok().filter(|count| *count <= self.0.len());
        count.ok_or_else(|| malformed("it is truncated"))
    }

    /// Reads bytes that follow their length.
    pub fn bytes(&mut self) -> Result<&'a [u8], Error> {
        let length = self.count()?;
        self.take(length)
    }

    /// Reads a string that follows its length.
    pub fn text(&mut self) -> Result<&'a str, Error> {
        str::from_utf8(self.bytes()?).map_err(|_invalid| malformed("a string is not UTF-8"))
    }
}

/// Appends an unsigned integer of a Yjs message.
pub fn put_number(output: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        output.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    output.push(number.to_le_bytes()[0]);
}

/// Appends unsigned integers of a Yjs message, without their count.
#[cfg(feature = "documents")]
pub(crate) fn put_numbers(output: &mut Vec<u8>, numbers: impl IntoIterator<Item = u64>) {
    for number in numbers {
        put_number(output, number);
    }
}

/// Appends bytes of a Yjs message, after their length.
pub fn put_bytes(output: &mut Vec<u8>, bytes: &[u8]) {
    put_number(output, bytes.len() as u64);
    output.extend_from_slice(bytes);
}
