//! Splits a program's output into lines.

use std::mem;

/// Maximum length of a line of output. A longer one is printed in pieces.
const OUTPUT_LINE_BYTES_MAX: usize = 64 << 10;

/// A line ends with LF, with CRLF, or with the CR by which a progress bar redraws itself.
#[derive(Default)]
pub(super) struct LineSplitter {
    partial: Vec<u8>,
    /// Whether the current line was already returned, so that its LF adds no empty one.
    is_returned: bool,
}

impl LineSplitter {
    /// Returns the lines that `bytes` complete. Invalid UTF-8 becomes U+FFFD.
    pub(super) fn push(&mut self, bytes: &[u8]) -> Vec<String> {
        let mut lines = Vec::new();
        for &byte in bytes {
            match byte {
                b'\r' => lines.extend(self.flush()),
                b'\n' => {
                    let is_blank = self.partial.is_empty() && !self.is_returned;
                    lines.extend(if is_blank { Some(String::new()) } else { self.flush() });
                    self.is_returned = false;
                }
                _ => {
                    // The leading ones of a character's first byte are its length, so no character is split.
                    if self.partial.len() + byte.leading_ones().max(1) as usize > OUTPUT_LINE_BYTES_MAX {
                        lines.extend(self.flush());
                    }
                    self.partial.push(byte);
                }
            }
        }
        lines
    }

    /// Returns the unfinished line, if there is one.
    pub(super) fn flush(&mut self) -> Option<String> {
        if self.partial.is_empty() {
            return None;
        }
        self.is_returned = true;
        Some(String::from_utf8_lossy(&mem::take(&mut self.partial)).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lines_do_not_depend_on_the_reads() {
        let output = b"a\r\n\r\n\xc3\xa9\xff\n\n\r1%\r2%\nend";
        for size in 1..=output.len() {
            let mut splitter = LineSplitter::default();
            let mut lines: Vec<_> = output.chunks(size).flat_map(|bytes| splitter.push(bytes)).collect();
            lines.extend(splitter.flush());
            assert_eq!(lines, ["a", "", "é\u{fffd}", "", "1%", "2%", "end"]);
        }
    }

    #[test]
    fn a_long_line_is_split_between_characters() {
        let line = "€".repeat(OUTPUT_LINE_BYTES_MAX / 2);
        let pieces = LineSplitter::default().push(format!("{line}\n").as_bytes());
        assert!(pieces.len() == 2 && pieces.concat() == line);
    }
}
