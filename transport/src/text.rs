//! Reads text as editors and shells save it: UTF-8 with or without a byte-order mark, or UTF-16.

use std::io::{self, ErrorKind, Read};

/// A byte-order mark, as a UTF-16 unit.
const BYTE_ORDER_MARK: u16 = 0xfeff;

/// A reader that converts UTF-8 or UTF-16 input to UTF-8, without a byte-order mark. Bytes in neither
/// encoding are passed through unchanged. An invalid UTF-16 character causes one read error, after which
/// reading continues with the next character.
#[derive(Debug)]
pub struct Utf8Reader<R> {
    inner: R,
    encoding: Option<Encoding>,
    /// A few bytes that were read, but not passed on yet.
    pending: Vec<u8>,
    /// A UTF-16 unit that was read, but not decoded yet.
    next_unit: Option<u16>,
}

#[derive(Clone, Copy, Debug)]
enum Encoding {
    Utf8,
    /// UTF-16, with the function that reads a unit from two bytes.
    Utf16(fn([u8; 2]) -> u16),
}

// === impl Utf8Reader ===

impl<R: Read> Utf8Reader<R> {
    /// Wraps the reader `inner`.
    pub const fn new(inner: R) -> Self {
        Self { inner, encoding: None, pending: Vec::new(), next_unit: None }
    }

    /// Detects the encoding from the first two bytes. They are enough, since human-readable text contains no
    /// NUL characters.
    fn detect(&mut self) -> io::Result<Encoding> {
        let mut start = self.read_bytes::<2>()?;
        let encoding = match start[..] {
            [0xff, 0xfe] | [1..=0xff, 0] => Encoding::Utf16(u16::from_le_bytes),
            [0xfe, 0xff] | [0, 1..=0xff] => Encoding::Utf16(u16::from_be_bytes),
            _ => Encoding::Utf8,
        };
        if start == [0xef, 0xbb] {
            start.extend(self.read_bytes::<1>()?);
        }
        match (encoding, &start[..]) {
            (Encoding::Utf16(decode_unit), [one, other]) => {
                self.next_unit = Some(decode_unit([*one, *other])).filter(|unit| *unit != BYTE_ORDER_MARK);
            }
            (_, [0xef, 0xbb, 0xbf]) => {}
            _ => self.pending = start,
        }
        self.encoding = Some(encoding);
        Ok(encoding)
    }

    /// Reads `COUNT` bytes, or fewer at the end of the input.
    fn read_bytes<const COUNT: usize>(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(COUNT);
        self.inner.by_ref().take(COUNT as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads the next UTF-16 character, and returns it as UTF-8. The result is empty at the end of the input.
    fn read_character(&mut self, decode_unit: fn([u8; 2]) -> u16) -> io::Result<Vec<u8>> {
        let Some(first) = self.read_unit(decode_unit)? else { return Ok(Vec::new()) };
        let second = if (0xd800..0xdc00).contains(&first) { self.read_unit(decode_unit)? } else { None };
        let units: Vec<_> = [Some(first), second].into_iter().flatten().collect();
        String::from_utf16(&units).map(String::into_bytes).map_err(|_half| {
            self.next_unit = second;
            io::Error::new(ErrorKind::InvalidData, "the text is UTF-16, but contains an unpaired surrogate")
        })
    }

    fn read_unit(&mut self, decode_unit: fn([u8; 2]) -> u16) -> io::Result<Option<u16>> {
        if let Some(next) = self.next_unit.take() {
            return Ok(Some(next));
        }
        match self.read_bytes::<2>()?[..] {
            [] => Ok(None),
            [one, other] => Ok(Some(decode_unit([one, other]))),
            _ => {
                Err(io::Error::new(ErrorKind::InvalidData, "the text is UTF-16, but ends within a character"))
            }
        }
    }
}

impl<R: Read> Read for Utf8Reader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if into.is_empty() {
            return Ok(0);
        }
        let encoding = match self.encoding {
            Some(encoding) => encoding,
            None => self.detect()?,
        };
        if self.pending.is_empty() {
            let Encoding::Utf16(decode_unit) = encoding else { return self.inner.read(into) };
            self.pending = self.read_character(decode_unit)?;
        }
        let count = self.pending.len().min(into.len());
        into[..count].copy_from_slice(&self.pending[..count]);
        self.pending.drain(..count);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_continues_after_half_a_character() {
        for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let units = [BYTE_ORDER_MARK, 0x61, 0xd800, 0x62, 0xdc00, 0x63];
            let bytes: Vec<u8> = units.into_iter().flat_map(bytes).chain([0]).collect();
            let (mut reader, mut text) = (Utf8Reader::new(&bytes[..]), Vec::new());
            let errors = std::iter::from_fn(|| reader.read_to_end(&mut text).err()).count();
            assert_eq!((errors, &text[..]), (3, &b"abc"[..]));
        }
    }
}
