//! Prints to standard output. No other module writes to standard output.

mod columns;
mod table;

use std::{
    borrow::Cow,
    ffi::OsString,
    io::{self, IsTerminal, Write},
};

use clap::ValueEnum;
use serde::Serialize;
use tokio::io::AsyncWriteExt as _;

use qmesh::__cli::{logs::LogFormat, wrap::indent};
pub use qmesh::__cli::{
    terminal::{alarm, error_width, has_colours, is_drawn_on},
    wrap::wrap,
};

pub use self::{
    columns::Columns,
    table::{Table, TableCell, terminal_width},
};

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Human-readable text.
    Table,
    /// Machine-readable JSON.
    Json,
}

/// A text style, applied if colours are enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shade {
    Plain,
    /// The subject of a line.
    Name,
    /// A healthy state or a success.
    Good,
    /// An unusual state that may need attention.
    Warning,
    /// A failure.
    Bad,
    /// A minor detail.
    Faint,
}

/// Prints a line.
///
/// # Errors
/// Standard output cannot be written to. A broken pipe, as with `head`, is not an error.
pub fn line(text: impl AsRef<str>) -> io::Result<()> {
    bytes(format!("{}\n", sanitize(text.as_ref())).as_bytes())
}

/// Prints a line, word-wrapped to the terminal width.
///
/// # Errors
/// As [`line()`].
pub fn prose(text: impl AsRef<str>) -> io::Result<()> {
    line(wrapped(text.as_ref()))
}

/// Word-wraps a string to the terminal width, with a hanging indent.
pub fn wrapped(text: &str) -> String {
    wrap(text, indent(text) + 2, terminal_width())
}

/// Prints a line to standard error. Write errors are ignored, since there is nowhere to report them.
pub fn error_line(text: impl std::fmt::Display) {
    drop(writeln!(io::stderr(), "{text}"));
}

/// Prints a notice to standard error.
pub fn notice(text: &str, output: OutputFormat) {
    match output {
        OutputFormat::Table => error_line(wrap(&sanitize(text), 2, error_width())),
        OutputFormat::Json => error_line(serde_json::json!({ "notice": text })),
    }
}

/// Prints a notice only on a terminal, for a user who is waiting for a result.
pub fn notice_on_terminal(text: &str, output: OutputFormat) {
    if output == OutputFormat::Table && io::stderr().is_terminal() {
        notice(text, output);
    }
}

/// Strips control characters, since strings may come from other nodes. Colours, tabs and line breaks are
/// kept.
pub fn sanitize(text: &str) -> Cow<'_, str> {
    const ESCAPE: char = '\u{1b}';
    let is_plain = |c: char| !c.is_control() || c == '\n' || c == '\t';
    if text.chars().all(is_plain) {
        return Cow::Borrowed(text);
    }
    let mut parts = text.split(ESCAPE);
    let mut plain: String = parts.next().unwrap_or_default().chars().filter(|c| is_plain(*c)).collect();
    for part in parts {
        let code = part
            .strip_prefix('[')
            .map(|code| code.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';'));
        if code.is_some_and(|rest| rest.starts_with('m')) {
            plain.push(ESCAPE);
        }
        plain.extend(part.chars().filter(|c| is_plain(*c)));
    }
    Cow::Owned(plain)
}

/// Prints a value as one line of JSON.
///
/// # Errors
/// As [`line()`].
pub fn json(value: &impl Serialize) -> io::Result<()> {
    line(json_text(value)?)
}

/// Serializes a value as JSON with all control characters escaped, so that [`sanitize`] leaves it unchanged.
pub fn json_text(value: &impl Serialize) -> io::Result<String> {
    let mut text = serde_json::to_string(value)?;
    if text.contains(|c| ('\u{7f}'..='\u{9f}').contains(&c)) {
        for c in '\u{7f}'..='\u{9f}' {
            text = text.replace(c, &format!("\\u{:04x}", u32::from(c)));
        }
    }
    Ok(text)
}

/// Prints bytes as they are.
///
/// # Errors
/// As [`line()`].
pub fn bytes(bytes: &[u8]) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

/// Prints a stream of lines. A slow reader blocks only the printing task.
#[derive(Debug)]
pub struct Printer(tokio::io::Stdout);

/// Makes `text` bold, if standard output has colours.
pub fn bold(text: &str) -> String {
    shaded(text, Shade::Name)
}

/// Makes `text` faint, if standard output has colours.
pub fn faint(text: &str) -> String {
    shaded(text, Shade::Faint)
}

/// Applies `shade` to `text`, if standard output has colours.
pub fn shaded(text: &str, shade: Shade) -> String {
    coloured(text, shade, has_colours(&io::stdout()))
}

/// Applies `shade` to `text`, if `colours` is set.
pub fn coloured(text: &str, shade: Shade, colours: bool) -> String {
    let code = match shade {
        Shade::Plain => return text.to_owned(),
        Shade::Name => "1",
        Shade::Good => "32",
        Shade::Warning => "33",
        Shade::Bad => "31",
        Shade::Faint => "2",
    };
    styled(text, code, colours)
}

fn styled(text: &str, code: &str, is_enabled: bool) -> String {
    if is_enabled { format!("\u{1b}[{code}m{text}\u{1b}[0m") } else { text.to_owned() }
}

// === impl OutputFormat ===

impl OutputFormat {
    /// The format that a command line requests, even if it is otherwise invalid.
    pub fn requested_by(words: &[OsString]) -> Self {
        let words: Vec<_> = words.iter().filter_map(|word| word.to_str()).collect();
        let is_json = |value: &str| value.trim_start_matches('=').eq_ignore_ascii_case("json");
        let separate = words.windows(2).any(|pair| matches!(pair[0], "-o" | "--output") && is_json(pair[1]));
        let joined = |word: &&str| {
            word.strip_prefix("--output=").or_else(|| word.strip_prefix("-o")).is_some_and(is_json)
        };
        if separate || words.iter().any(joined) { Self::Json } else { Self::Table }
    }
}

impl From<OutputFormat> for LogFormat {
    fn from(output: OutputFormat) -> Self {
        match output {
            OutputFormat::Table => Self::Text,
            OutputFormat::Json => Self::Json,
        }
    }
}

// === impl Printer ===

impl Default for Printer {
    fn default() -> Self {
        Self(tokio::io::stdout())
    }
}

impl Printer {
    /// Prints a value as one line of JSON. Returns `false` on a broken pipe.
    ///
    /// # Errors
    /// Standard output cannot be written to.
    ///
    /// # Cancel safety
    /// Part of the line may be printed.
    pub async fn json(&mut self, value: &impl Serialize) -> io::Result<bool> {
        self.line(&json_text(value)?).await
    }

    /// Prints a line. Returns `false` on a broken pipe.
    ///
    /// # Errors
    /// As [`json`](Self::json).
    ///
    /// # Cancel safety
    /// Part of the line may be printed.
    pub async fn line(&mut self, line: &str) -> io::Result<bool> {
        self.bytes(format!("{}\n", sanitize(line)).as_bytes()).await
    }

    /// Prints raw bytes. Returns `false` on a broken pipe.
    ///
    /// # Errors
    /// As [`json`](Self::json).
    pub async fn bytes(&mut self, bytes: &[u8]) -> io::Result<bool> {
        let printed = async {
            self.0.write_all(bytes).await?;
            self.0.flush().await
        };
        match printed.await {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
            printed => printed.map(|()| true),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untrusted_text_keeps_only_colour_escape_sequences() {
        assert_eq!(sanitize(&json_text(&"a\u{7f}\u{9b}").unwrap()), r#""a\u007f\u009b""#);
        assert_eq!(sanitize("a\tb\nc"), "a\tb\nc");
        assert_eq!(sanitize("\u{1b}[1;31mred\u{1b}[0m"), "\u{1b}[1;31mred\u{1b}[0m");
        assert_eq!(sanitize("\u{1b}]0;title\u{7}x\u{1b}[2Jy\u{9b}z\r\u{1b}"), "]0;titlex[2Jyz");
    }

    #[test]
    fn colours_are_used_only_when_enabled() {
        assert_eq!(styled("x", "1", false), "x");
        assert_eq!(styled("x", "1", true), "\u{1b}[1mx\u{1b}[0m");
    }
}
