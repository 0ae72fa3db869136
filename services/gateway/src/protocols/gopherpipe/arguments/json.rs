//! A size-limited JSON writer.

use std::io::{self, Write};

use qmesh_schema::ValueError;
use serde::Serialize;

use super::ConvertResult;

pub(super) struct Json {
    bytes: Vec<u8>,
    bytes_max: usize,
}

impl Json {
    pub(super) const fn new(bytes_max: usize) -> Self {
        Self { bytes: Vec::new(), bytes_max }
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    pub(super) fn put(&mut self, json: &str) -> ConvertResult {
        self.write_all(json.as_bytes()).map_err(|_full| self.too_large())
    }

    pub(super) fn value<T: Serialize + ?Sized>(&mut self, value: &T) -> ConvertResult {
        serde_json::to_writer(&mut *self, value).map_err(|_full| self.too_large())
    }

    /// Starts the next array item.
    pub(super) fn item(&mut self) -> ConvertResult {
        // Write a comma unless this is the first item. No complete value ends in an opening bracket.
        if matches!(self.bytes.last(), Some(b'[' | b'{')) { Ok(()) } else { self.put(",") }
    }

    /// Starts the next object member.
    pub(super) fn key(&mut self, key: &str) -> ConvertResult {
        self.item()?;
        self.value(key)?;
        self.put(":")
    }

    pub(super) const fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Flattens the object at `start` into the enclosing object.
    pub(super) fn join_object(&mut self, start: usize) {
        self.bytes[start] = if self.bytes[start..] == *b"{}" { b' ' } else { b',' };
    }

    fn too_large(&self) -> ValueError {
        ValueError::new(format!(
            "the argument has more than {} bytes as JSON, with the fields that gob omits; send less in one call",
            self.bytes_max
        ))
    }
}

// === impl Json ===

impl Write for Json {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.bytes.len() + bytes.len() > self.bytes_max {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        self.bytes.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
