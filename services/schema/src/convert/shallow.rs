//! A JSON formatter with a depth limit, for programs that serialize messages with prost-reflect.

use std::io;

use serde_json::ser::Formatter;

use super::limits::{ANY_DEPTH_MAX, VALUE_DEPTH_MAX, any_too_deep, too_deep};

/// A JSON formatter that writes compact JSON, and fails if objects are nested too deeply. prost limits the
/// depth of one message, but restarts its count inside each `Any`.
///
/// Prefer [`message_to_json`](crate::message_to_json), which also limits the size and builds no tree.
#[derive(Debug, Default)]
pub struct Shallow {
    /// For each open object, whether it is an `Any`.
    objects: Vec<bool>,
}

// === impl Shallow ===

impl Formatter for Shallow {
    fn begin_object<W: io::Write + ?Sized>(&mut self, writer: &mut W) -> io::Result<()> {
        if self.objects.len() == VALUE_DEPTH_MAX {
            return Err(io::Error::other(too_deep()));
        }
        self.objects.push(false);
        writer.write_all(b"{")
    }

    fn end_object<W: io::Write + ?Sized>(&mut self, writer: &mut W) -> io::Result<()> {
        self.objects.pop();
        writer.write_all(b"}")
    }

    fn write_string_fragment<W: io::Write + ?Sized>(&mut self, writer: &mut W, text: &str) -> io::Result<()> {
        if text == "@type"
            && let Some(is_any) = self.objects.last_mut()
        {
            *is_any = true;
            if self.objects.iter().filter(|is_any| **is_any).count() > ANY_DEPTH_MAX {
                return Err(io::Error::other(any_too_deep()));
            }
        }
        writer.write_all(text.as_bytes())
    }
}
