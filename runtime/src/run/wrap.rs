//! Wraps long lines at spaces, since a terminal would break them inside words.

use std::io;

use tracing_subscriber::fmt::{MakeWriter, writer::BoxMakeWriter};

use crate::run::terminal;

const ESCAPE: char = '\u{1b}';

/// A log writer that wraps its lines to fit the terminal that shows standard error.
pub(super) struct WrappedLog(pub(super) BoxMakeWriter);

/// A writer that wraps lines at the terminal's width.
pub(super) struct Wrapped<W> {
    terminal: W,
    /// None if the terminal does not report its size.
    width: Option<u16>,
}

/// Wraps each line that is longer than `width`, and indents its continuation lines by `indent` spaces. A
/// command in backticks is not split if it fits on one line. Without a width, returns the text unchanged.
#[must_use]
pub fn wrap(text: &str, indent: usize, width: Option<u16>) -> String {
    let Some(width) = width.map(usize::from) else { return text.to_owned() };
    // A very narrow terminal has no room for an indent.
    let indent = if indent * 2 <= width { indent } else { 0 };
    text.split('\n').map(|line| wrap_line(line, indent, width)).collect::<Vec<_>>().join("\n")
}

fn wrap_line(line: &str, indent: usize, width: usize) -> String {
    let (mut wrapped, mut used) = (String::with_capacity(line.len()), 0);
    for (index, word) in words(line, width - indent).into_iter().enumerate() {
        let length = columns(word);
        if index == 0 || used + length <= width {
            wrapped.push_str(word);
            used += length;
        } else {
            let word = word.trim_start_matches(' ');
            wrapped.push('\n');
            wrapped.push_str(&" ".repeat(indent));
            wrapped.push_str(word);
            used = indent + columns(word);
        }
    }
    wrapped
}

/// Splits a line into words, each with its leading spaces. Text in backticks counts as one word if it has at
/// most `columns_max` columns.
fn words(line: &str, columns_max: usize) -> Vec<&str> {
    let (mut words, mut begin) = (Vec::new(), 0);
    let (mut is_in_word, mut is_quoted, mut is_unbreakable) = (false, false, false);
    for (at, c) in line.char_indices() {
        if c == ' ' && !is_unbreakable {
            if is_in_word {
                words.push(&line[begin..at]);
                (begin, is_in_word) = (at, false);
            }
            continue;
        }
        is_in_word = true;
        if c == '`' {
            is_quoted = !is_quoted;
            let quote = line[at + 1..].split_once('`').map(|(quote, _)| columns(quote) + 2);
            is_unbreakable = is_quoted && quote.is_some_and(|length| length <= columns_max);
        }
    }
    words.push(&line[begin..]);
    words
}

/// The indentation of the first non-empty line.
#[must_use]
pub fn indent(text: &str) -> usize {
    let first = text.split('\n').find(|line| columns(line) > 0).unwrap_or_default();
    let plain =
        first.strip_prefix(ESCAPE).and_then(|rest| rest.split_once('m')).map_or(first, |(_, rest)| rest);
    plain.len() - plain.trim_start_matches(' ').len()
}

/// The display width of a string, ignoring colour codes.
fn columns(text: &str) -> usize {
    let mut parts = text.split(ESCAPE);
    let first = parts.next().unwrap_or_default().chars().count();
    let after_colour = |part: &str| part.split_once('m').map_or(part, |(_, rest)| rest).chars().count();
    first + parts.map(after_colour).sum::<usize>()
}

// === impl WrappedLog, Wrapped ===

impl<'a> MakeWriter<'a> for WrappedLog {
    type Writer = Wrapped<Box<dyn io::Write + 'a>>;

    fn make_writer(&'a self) -> Self::Writer {
        // The width is read for each line, since a window can be resized.
        Wrapped { terminal: self.0.make_writer(), width: terminal::error_width() }
    }
}

impl<W: io::Write> io::Write for Wrapped<W> {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        let lines = wrap(&String::from_utf8_lossy(text), 2, self.width);
        self.terminal.write_all(lines.as_bytes())?;
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.terminal.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use qmesh_test_support::seeded;

    use super::*;

    #[test]
    fn a_log_line_wraps_between_fields_at_the_terminal_width() {
        let line = "INFO joined node=a peer=b\n";
        for (width, shown) in [(Some(24), "INFO joined node=a\n  peer=b\n"), (Some(25), line), (None, line)] {
            let mut log = Wrapped { terminal: Vec::<u8>::new(), width };
            assert_eq!(log.write(line.as_bytes()).unwrap(), line.len(), "the indent does not count");
            assert_eq!(String::from_utf8(log.terminal).unwrap(), shown, "{width:?}");
        }
    }

    #[test]
    fn lines_are_broken_at_spaces() {
        assert_eq!(wrap("error: one two three", 7, Some(14)), "error: one two\n       three");
        assert_eq!(wrap("  one two\nthree", 4, Some(8)), "  one\n    two\nthree");
        assert_eq!(wrap("one two three", 2, None), "one two three");
        assert_eq!(wrap("a quic://127.0.0.1:4433 b", 0, Some(8)), "a\nquic://127.0.0.1:4433\nb");
        assert_eq!(wrap("\u{1b}[1;31merror:\u{1b}[0m one", 7, Some(10)), "\u{1b}[1;31merror:\u{1b}[0m one");
    }

    #[test]
    fn the_indent_is_measured_after_a_colour_code() {
        for (text, spaces) in [("one", 0), ("\n  one", 2), ("\u{1b}[2m    one\u{1b}[0m", 4), ("", 0)] {
            assert_eq!(indent(text), spaces, "{text:?}");
        }
    }

    #[test]
    fn a_command_in_backticks_is_not_split_if_it_fits() {
        assert_eq!(wrap("start one: `qmesh dev` here", 0, Some(20)), "start one:\n`qmesh dev` here");
        assert_eq!(wrap("see `qmesh events` or `ls`", 0, Some(10)), "see `qmesh\nevents` or\n`ls`");
        assert_eq!(wrap("a ` b c", 0, Some(5)), "a ` b\nc");
    }

    #[test]
    fn no_word_is_lost_or_cut() {
        seeded::run(&("[a-zé` \n]{0,60}", 0..10_usize, 0..30_u16), |(text, indent, width)| {
            let wrapped = wrap(&text, indent, Some(width));
            assert!(text.split_whitespace().eq(wrapped.split_whitespace()), "{text:?} {wrapped:?}");
        });
    }
}
