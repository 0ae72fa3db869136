//! Reads JSON values one after the other, with or without line breaks between them.

use std::{
    cell::RefCell,
    collections::HashSet,
    fmt,
    io::{self, ErrorKind, Read},
    rc::Rc,
};

use serde::de::{Deserialize, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::{StreamDeserializer, de::IoRead};

use super::text_stream::TextStream;

/// Maximum size of a JSON value in bytes, which matches the limit for a stream item. A larger value is
/// rejected, and aborts its stream.
const VALUE_MAX: usize = 4 << 20;
/// The byte-order mark of UTF-8.
const BOM: [u8; 3] = [0xef, 0xbb, 0xbf];
/// Maximum number of characters of an invalid input to quote in an error.
const SHOWN_CHARS: usize = 40;

/// Iterates over the JSON values of an input, yielding the source text of each.
pub(crate) struct Values<R: Read> {
    parsed: StreamDeserializer<'static, IoRead<Recorder<TextStream<R>>>, UniqueKeys>,
    text: Rc<RefCell<PendingText>>,
    /// Set after invalid JSON, which ends the iteration.
    has_failed: bool,
}

/// The error for an input that is unreadable, is not JSON, is too large, or has a duplicate key.
#[derive(Debug, thiserror::Error)]
#[error("{what}")]
pub(crate) struct NotJson {
    pub(crate) line: usize,
    /// The error message.
    what: String,
}

/// The text that was read since the last value.
#[derive(Debug, Default)]
struct PendingText {
    bytes: Vec<u8>,
    /// The offset of `bytes` in the input.
    start: usize,
    /// The number of line ends in the input so far.
    line_ends: usize,
}

/// Reads from a source, and keeps the text that was read.
struct Recorder<R> {
    from: R,
    text: Rc<RefCell<PendingText>>,
}

/// A deserialization target that accepts any JSON value, except an object with duplicate keys, which would be
/// ambiguous.
struct UniqueKeys;

// === impl Values ===

impl<R: Read> Values<R> {
    pub(crate) fn new(from: R) -> Self {
        let text = Rc::<RefCell<PendingText>>::default();
        let recorder = Recorder { from: TextStream::new(from), text: Rc::clone(&text) };
        Self { parsed: StreamDeserializer::new(IoRead::new(recorder)), text, has_failed: false }
    }
}

impl<R: Read> Iterator for Values<R> {
    type Item = Result<String, NotJson>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_failed {
            return None;
        }
        let parsed = self.parsed.next()?;
        self.has_failed = parsed.is_err();
        let mut text = self.text.borrow_mut();
        Some(match parsed {
            Ok(UniqueKeys) => {
                let end = self.parsed.byte_offset();
                // The parser has checked that all strings are UTF-8.
                Ok(String::from_utf8_lossy(&text.take_until(end)).trim().to_owned())
            }
            // Between two values, the parser gives a failed read no position.
            Err(error) if error.is_io() => Err(NotJson { line: text.line_ends + 1, ..NotJson::new(&error) }),
            Err(error) => Err(NotJson::new(&error)),
        })
    }
}

impl<R: Read> fmt::Debug for Values<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Values").field("text", &self.text).finish_non_exhaustive()
    }
}

// === impl NotJson ===

impl NotJson {
    pub(crate) fn new(error: &serde_json::Error) -> Self {
        let text = error.to_string();
        let what = text.rsplit_once(" at line ").map_or(text.as_str(), |(what, _)| what);
        // serde_json expects `true`, `false` or `null` when a bare word starts with `t`, `f` or `n`.
        let what = what.replace("expected ident", "a word without quotes");
        let what = if error.is_io() {
            format!("not readable: {what}")
        } else {
            format!("not JSON: {what} at column {}", error.column())
        };
        Self { line: error.line().max(1), what }
    }
}

/// The first characters of a text, from its first line.
pub(crate) fn shorten(text: &str) -> String {
    let text = text.trim();
    let mut shown: String = text.lines().next().unwrap_or_default().chars().take(SHOWN_CHARS).collect();
    if shown.len() < text.len() {
        shown.push('…');
    }
    shown
}

// === impl PendingText ===

impl PendingText {
    fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        for &byte in bytes {
            self.line_ends += usize::from(byte == b'\n');
            if self.bytes.is_empty() && byte.is_ascii_whitespace() {
                self.start += 1;
            } else {
                self.bytes.push(byte);
            }
        }
        if self.bytes.len() <= VALUE_MAX {
            return Ok(());
        }
        Err(io::Error::new(ErrorKind::FileTooLarge, format!("the value is longer than {VALUE_MAX} bytes")))
    }

    fn take_until(&mut self, end: usize) -> Vec<u8> {
        let count = end.saturating_sub(self.start).min(self.bytes.len());
        let value = self.bytes.drain(..count).collect();
        self.start += count;
        // Discard trailing whitespace, since the parser reads one byte ahead.
        let spaces = self.bytes.iter().take_while(|byte| byte.is_ascii_whitespace()).count();
        self.bytes.drain(..spaces);
        self.start += spaces;
        value
    }
}

// === impl Recorder ===

impl<R: Read> Read for Recorder<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.from.read(into)?;
            // Skip byte-order marks between values, which come from concatenated files. The parser reads one
            // byte at a time.
            if into[..count] == BOM[..1] && self.text.borrow().bytes.is_empty() {
                let mut rest = Vec::new();
                self.from.by_ref().take(2).read_to_end(&mut rest)?;
                if rest == BOM[1..] {
                    continue;
                }
            }
            self.text.borrow_mut().push(&into[..count])?;
            return Ok(count);
        }
    }
}

// === impl UniqueKeys ===

impl<'de> Deserialize<'de> for UniqueKeys {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self)
    }
}

impl<'de> Visitor<'de> for UniqueKeys {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_bool<E>(self, _: bool) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_i64<E>(self, _: i64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_u64<E>(self, _: u64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_str<E>(self, _: &str) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_unit<E>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        while items.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Self, A::Error> {
        let mut seen = HashSet::new();
        while let Some(key) = fields.next_key::<String>()? {
            fields.next_value::<Self>()?;
            if let Some(duplicate) = seen.replace(key) {
                return Err(A::Error::custom(format!("`{duplicate}` appears twice")));
            }
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use qmesh_test_support::seeded;

    fn values(text: &[u8]) -> Vec<Result<String, String>> {
        Values::new(text).map(|value| value.map_err(|error| error.to_string())).collect()
    }

    fn texts(text: &str) -> Vec<String> {
        values(text.as_bytes()).into_iter().map(Result::unwrap).collect()
    }

    #[test]
    fn values_are_split_regardless_of_line_breaks() {
        assert_eq!(texts("\"one\" \"two\"\"three\""), [r#""one""#, r#""two""#, r#""three""#]);
        assert_eq!(texts("\u{feff}1\r\n\r\n[2,\r\n 3]\r\n"), ["1", "[2,\r\n 3]"]);
        assert_eq!(texts("\u{feff}[1]\n\u{feff}[2]"), ["[1]", "[2]"], "two files that were joined");
        assert_eq!(texts("{\n  \"a\": {}\n}\n{}"), ["{\n  \"a\": {}\n}", "{}"]);
        assert_eq!(texts(" \n"), [""; 0]);
        assert_eq!(
            texts("340282366920938463463374607431768211455 0.10"),
            ["340282366920938463463374607431768211455", "0.10"]
        );
    }

    #[test]
    fn errors_report_the_line_and_column() {
        for (text, line, what) in [
            ("1\n\n2\nthree\n4", 4, "a word without quotes at column 2"),
            ("{\"a\":1\n{\"a\":2}", 2, "expected `,` or `}` at column 1"),
            ("{\"a\":{\"b\":1,\"b\":2}}", 1, "`b` appears twice"),
            ("\"half", 1, "EOF while parsing a string"),
        ] {
            let invalid = Values::new(text.as_bytes()).find_map(Result::err).unwrap();
            assert_eq!(invalid.line, line, "{text}");
            assert!(invalid.to_string().contains(what), "{text}: {invalid}");
        }
        assert!(values(b"\"caf\xe9\"")[0].clone().unwrap_err().contains("not UTF-8"));
        assert_eq!(Values::new(&b"1\n2\n\xff"[..]).find_map(Result::err).unwrap().line, 3);
        let long = format!("\"{}\"", "x".repeat(VALUE_MAX));
        assert!(values(long.as_bytes())[0].clone().unwrap_err().contains("longer than"));
    }

    #[test]
    fn values_round_trip_and_the_reader_handles_arbitrary_bytes() {
        let value = (any::<(String, i64, Option<bool>)>(), proptest::collection::vec(any::<String>(), 0..4));
        seeded::run(&proptest::collection::vec(value, 0..5), |written| {
            let written: Vec<Value> = written.into_iter().map(|value| json!({ "value": value })).collect();
            let text: String = written.iter().map(|value| format!("{value:#}")).collect();
            let read: Vec<Value> =
                texts(&text).iter().map(|text| serde_json::from_str(text).unwrap()).collect();
            assert_eq!(read, written);
        });
        seeded::run(&any::<Vec<u8>>(), |bytes| {
            for value in Values::new(&bytes[..]).flatten() {
                let _value: Value = serde_json::from_str(&value).expect(&value);
            }
        });
    }
}
