//! Splits a program's output into lines.

use std::mem;

/// Maximum length of a line of output. A longer one is printed in pieces.
const OUTPUT_LINE_BYTES_MAX: usize = 64 << 10;
/// Starts a command to the terminal.
const ESCAPE: char = '\u{1b}';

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

/// Removes the escape sequences other than colours, such as those that clear the screen.
pub(super) fn without_terminal_commands(line: &str) -> String {
    let mut parts = line.split(ESCAPE);
    let mut kept = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        // A title or a link's target ends with BEL, or with the next sequence.
        if part.starts_with(']') {
            kept.extend(part.split_once('\u{7}').map(|(_, text)| text));
            continue;
        }
        let from_last = part.strip_prefix('[').map_or_else(
            || part.trim_start_matches(|next| matches!(next, ' '..='/')),
            |parameters| parameters.trim_start_matches(|next| matches!(next, ' '..='?')),
        );
        if from_last.starts_with('m') {
            kept.push(ESCAPE);
            kept.push_str(part);
        } else {
            kept.extend(from_last.chars().skip(1));
        }
    }
    kept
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
    fn of_the_escape_sequences_only_colours_remain() {
        let line = "\x1bc\x1b[2J\x1b[?25l\x1b[1;32mok\x1b(B\x1b[m \x1b]8;;url\x07é\x1b]8;;\x1b\\!\x1b[";
        assert_eq!(without_terminal_commands(line), "\x1b[1;32mok\x1b[m é!");
    }

    #[test]
    fn a_long_line_is_split_between_characters() {
        let line = "€".repeat(OUTPUT_LINE_BYTES_MAX / 2);
        let pieces = LineSplitter::default().push(format!("{line}\n").as_bytes());
        assert!(pieces.len() == 2 && pieces.concat() == line);
    }
}
