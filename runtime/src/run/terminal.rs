//! Human-readable output on standard error, and terminal detection.

use std::{
    env, fs,
    io::{self, IsTerminal, Write as _},
};

/// Writes a line to standard error. Write errors are ignored, since the stream may be closed.
pub(super) fn say(line: &str) {
    drop(writeln!(io::stderr(), "{line}"));
}

/// Colours a string red, if standard error supports colours.
#[must_use]
pub fn alarm(text: &str) -> String {
    if has_colours(&io::stderr()) { format!("\u{1b}[1;31m{text}\u{1b}[0m") } else { text.to_owned() }
}

/// The width of the terminal that shows standard error, if there is one that reports its size.
#[must_use]
pub fn error_width() -> Option<u16> {
    terminal_size::terminal_size_of(io::stderr()).map(|(width, _height)| width.0)
}

/// Whether to use colours on a stream: on a terminal, unless `NO_COLOR` is set.
pub fn has_colours(stream: &impl IsTerminal) -> bool {
    is_drawn_on(stream) && env::var_os("NO_COLOR").is_none_or(|set| set.is_empty())
}

/// Whether a stream is a terminal with colours and a cursor. A terminal with `TERM=dumb` has neither.
pub fn is_drawn_on(stream: &impl IsTerminal) -> bool {
    stream.is_terminal() && env::var_os("TERM").is_none_or(|terminal| terminal != "dumb")
}

/// Whether this process can receive a terminal hangup: it has a controlling terminal, and SIGHUP is not
/// ignored (as under `nohup`).
#[cfg(unix)]
pub(super) fn can_hang_up() -> bool {
    has_controlling_terminal() && !ignores_hangups()
}

/// Whether this process has a controlling terminal. It has none after the terminal was closed.
pub(super) fn has_controlling_terminal() -> bool {
    fs::File::open("/dev/tty").is_ok()
}

/// Returns `true` if this process ignores SIGHUP, as it does under `nohup`.
///
/// Reading the signal's disposition would need `unsafe`, or `/proc`, which macOS lacks. Instead, this spawns
/// a shell that sends itself SIGHUP. A child inherits an ignored signal, so the shell survives only if this
/// process ignores SIGHUP.
#[cfg(unix)]
pub(super) fn ignores_hangups() -> bool {
    let probe = std::process::Command::new("/bin/sh").args(["-c", "kill -HUP $$"]).env_clear().output();
    probe.is_ok_and(|probe| probe.status.success())
}
