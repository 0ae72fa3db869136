//! Formats counts, durations and suggested commands.

use std::{env, path::Path, time::Duration};

use qmesh::HumanDuration;
pub use qmesh::inspect::count;

/// How many digits of a trace's id are shown. They are enough to tell traces apart.
pub const TRACE_CHARS: usize = 12;

/// Keeps stored text on one line, and free of escape sequences.
pub fn escaped(text: &str) -> String {
    if text.contains(char::is_control) { format!("{text:?}") } else { text.to_owned() }
}

/// Truncates a text to `width` characters, the last of which is then an ellipsis.
pub fn shortened(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    text.chars().take(width.saturating_sub(1)).chain(['…']).collect()
}

/// Formats a duration in milliseconds.
pub fn duration_ms(ms: u64) -> String {
    HumanDuration(Duration::from_millis(ms)).to_string()
}

/// Formats a duration in microseconds.
pub fn duration_us(us: u64) -> String {
    HumanDuration(Duration::from_micros(us)).to_string()
}

/// Selects the addresses of a node that are worth showing. It omits Unix sockets, and a TCP address with the
/// same host and port as a QUIC address. If that leaves nothing, it returns all addresses.
pub fn addresses(addresses: &[String]) -> Vec<&str> {
    let port = |address: &str| address.split_once("://").map(|(_, port)| port.to_owned());
    let is_shown = |address: &&String| {
        let is_quic_on_same_port =
            |other: &String| other.starts_with("quic://") && port(other) == port(address);
        let is_implied = address.starts_with("unix:")
            || (address.starts_with("tcp://") && addresses.iter().any(is_quic_on_same_port));
        !is_implied
    };
    let shown: Vec<_> = addresses.iter().filter(is_shown).map(String::as_str).collect();
    if shown.is_empty() { addresses.iter().map(String::as_str).collect() } else { shown }
}

/// The name of this program as the user typed it, for commands that can be copied.
pub fn program() -> String {
    env::args().next().map_or_else(|| "qmesh".to_owned(), |typed| quoted(&typed))
}

/// Replaces `qmesh` in a hint's backquoted commands with the name that this program was invoked by, so that
/// they can be pasted.
pub fn with_program_name(hint: &str) -> String {
    hint.replace("`qmesh ", &format!("`{} ", program()))
}

/// A path, quoted for a shell if necessary.
pub fn path(path: &Path) -> String {
    quoted(&path.display().to_string())
}

fn quoted(word: &str) -> String {
    let punctuation = if cfg!(windows) { r"/._-+:@\~" } else { "/._-+:@%" };
    let is_plain = |c: char| c.is_alphanumeric() || punctuation.contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else if cfg!(windows) {
        // cmd knows no single quotes, and a path has no double ones.
        format!("\"{word}\"")
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_text_is_truncated() {
        assert_eq!([shortened("äbcde", 5), shortened("äbcdef", 5)], ["äbcde", "äbcd…"]);
    }

    #[test]
    fn a_node_is_shown_with_the_address_that_peers_use() {
        let shown = |texts: &[&str]| {
            addresses(&texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>()).join(" ")
        };
        assert_eq!(shown(&["quic://a:1", "tcp://a:1", "unix:///x"]), "quic://a:1");
        assert_eq!(shown(&["quic://a:1", "tcp://a:2", "ws://a/"]), "quic://a:1 tcp://a:2 ws://a/");
        assert_eq!(shown(&["unix:///x"]), "unix:///x");
    }

    #[test]
    #[cfg(windows)]
    fn paths_are_quoted_for_cmd() {
        assert_eq!(quoted(r"C:\bin\qmesh.exe"), r"C:\bin\qmesh.exe");
        assert_eq!(quoted("my mesh"), "\"my mesh\"");
    }

    #[test]
    #[cfg(unix)]
    fn words_are_quoted_where_a_shell_would_split_them() {
        for (word, text) in [("./.qmesh", "./.qmesh"), ("my mesh", "'my mesh'"), ("it's", r"'it'\''s'")] {
            assert_eq!(quoted(word), text);
        }
    }
}
