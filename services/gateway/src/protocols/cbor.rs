//! Reads and writes a sequence of CBOR items (RFC 8949) with definite lengths, such as the fields of a frame.

use std::convert::Infallible;

use bytes::Bytes;
use minicbor::{Decoder, Encoder, data::Type, decode, encode};

/// Reads items one after the other.
#[derive(Debug)]
pub(crate) struct Reader<'a>(&'a [u8]);

/// Writes items one after the other.
#[derive(Debug, Default)]
pub(crate) struct Writer(Vec<u8>);

/// A CBOR decoding error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("the bytes end in the middle of an item")]
    Truncated,
    #[error("{0} was expected")]
    Expected(&'static str),
}

// === impl Reader ===

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// The type of the next item, if there is one.
    pub(crate) fn peek(&self) -> Option<Type> {
        Decoder::new(self.0).datatype().ok()
    }

    pub(crate) fn unsigned(&mut self) -> Result<u64, Malformed> {
        self.read("an unsigned integer", Decoder::u64)
    }

    pub(crate) fn boolean(&mut self) -> Result<bool, Malformed> {
        self.read("true or false", Decoder::bool)
    }

    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], Malformed> {
        self.read("a byte string", Decoder::bytes)
    }

    pub(crate) fn text(&mut self) -> Result<&'a str, Malformed> {
        self.read("a text", Decoder::str)
    }

    /// Reads the head of a list, and returns the number of items that the head claims.
    pub(crate) fn list(&mut self) -> Result<u64, Malformed> {
        self.read("a list", Decoder::array)?.ok_or(Malformed::Expected("a definite length"))
    }

    /// Reads the head of a map, and returns the number of entries that the head claims.
    pub(crate) fn map(&mut self) -> Result<u64, Malformed> {
        self.read("a map", Decoder::map)?.ok_or(Malformed::Expected("a definite length"))
    }

    /// Reads null, or else what `read` reads.
    pub(crate) fn optional<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Option<T>, Malformed> {
        if self.peek() == Some(Type::Null) {
            self.read("null", Decoder::null).map(|()| None)
        } else {
            read(self).map(Some)
        }
    }

    /// Takes one item with its members, without decoding it.
    pub(crate) fn encoded(&mut self) -> Result<&'a [u8], Malformed> {
        let before = self.0;
        self.read("a value", Decoder::skip)?;
        Ok(&before[..before.len() - self.0.len()])
    }

    /// Takes all bytes that are left.
    pub(crate) fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }

    /// Checks that no byte is left.
    pub(crate) fn end(self) -> Result<(), Malformed> {
        if self.0.is_empty() { Ok(()) } else { Err(Malformed::Expected("the end")) }
    }

    fn read<T>(
        &mut self,
        expected: &'static str,
        read: impl FnOnce(&mut Decoder<'a>) -> Result<T, decode::Error>,
    ) -> Result<T, Malformed> {
        let mut decoder = Decoder::new(self.0);
        let value = read(&mut decoder).map_err(|error| {
            if error.is_end_of_input() { Malformed::Truncated } else { Malformed::Expected(expected) }
        })?;
        self.0 = &self.0[decoder.position()..];
        Ok(value)
    }
}

// === impl Writer ===

impl Writer {
    pub(crate) fn unsigned(&mut self, value: u64) -> &mut Self {
        self.write(|out| out.u64(value)?.ok())
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.write(|out| out.bytes(bytes)?.ok())
    }

    pub(crate) fn text(&mut self, text: &str) -> &mut Self {
        self.write(|out| out.str(text)?.ok())
    }

    /// Starts a list. Its items follow.
    pub(crate) fn list(&mut self, items: usize) -> &mut Self {
        self.write(|out| out.array(items as u64)?.ok())
    }

    /// Starts a map. A string key and a value follow for each entry.
    pub(crate) fn map(&mut self, entries: usize) -> &mut Self {
        self.write(|out| out.map(entries as u64)?.ok())
    }

    /// Appends already encoded CBOR.
    pub(crate) fn encoded(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    /// Returns the encoded bytes.
    pub(crate) fn finish(&mut self) -> Bytes {
        std::mem::take(&mut self.0).into()
    }

    fn write(
        &mut self,
        write: impl FnOnce(&mut Encoder<&mut Vec<u8>>) -> Result<(), encode::Error<Infallible>>,
    ) -> &mut Self {
        write(&mut Encoder::new(&mut self.0)).expect("writing to a Vec cannot fail");
        self
    }
}
