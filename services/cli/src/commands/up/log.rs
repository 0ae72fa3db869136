//! Merges the output of all programs on standard output. A slow reader slows the programs down.

use std::{
    io,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use qmesh_terminal::output::{self, OutputFormat, Printer};
use serde_json::json;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _},
    sync::{Mutex, Notify},
    time::timeout,
};

use super::lines::{LineSplitter, without_terminal_commands};

/// The silence after which an unfinished line is printed.
const PARTIAL_LINE_WAIT: Duration = Duration::from_secs(1);
/// The size of one read, which is the usual capacity of a pipe.
const PIPE_BYTES: usize = 64 << 10;
/// Maximum reads after a program has ended. They empty the largest pipe, which an escaped process may keep open.
const LAST_READS_MAX: usize = 17;
/// The terminal colours of the programs' names. Red is left for errors.
const COLOURS: [u8; 5] = [36, 33, 32, 35, 34];

/// Standard output, shared by all copies.
pub(super) struct MergedLog {
    names: Vec<String>,
    format: OutputFormat,
    has_colours: bool,
    printer: Mutex<Printer>,
    /// Whether the last write failed, as on a full disk.
    is_failing: AtomicBool,
    closed: Notify,
}

impl MergedLog {
    pub(super) fn new(names: Vec<String>, format: OutputFormat) -> Self {
        Self {
            names,
            format,
            has_colours: output::has_colours(&io::stdout()),
            printer: Mutex::default(),
            is_failing: AtomicBool::new(false),
            closed: Notify::new(),
        }
    }

    /// Resolves when a write finds that the reader has gone.
    pub(super) async fn closed(&self) {
        self.closed.notified().await;
    }

    /// Prints the output of one run of the copy `name`.
    pub(super) async fn forward(
        &self,
        name: &str,
        mut output: impl AsyncRead + Unpin,
        has_ended: &AtomicBool,
    ) {
        let mut splitter = LineSplitter::default();
        let mut buffer = vec![0; PIPE_BYTES];
        let mut last_reads = 0;
        while last_reads < LAST_READS_MAX {
            last_reads += usize::from(has_ended.load(Relaxed));
            let lines = match timeout(PARTIAL_LINE_WAIT, output.read(&mut buffer)).await {
                Ok(Ok(0)) => break,
                Ok(Ok(length)) => splitter.push(&buffer[..length]),
                Ok(Err(error)) => {
                    tracing::warn!(target: "qmesh::cli", %error, "cannot read the output of {name}");
                    break;
                }
                Err(_silent) if last_reads > 0 => break,
                Err(_silent) => Vec::from_iter(splitter.flush()),
            };
            self.print(name, &lines).await;
        }
        self.print(name, splitter.flush().as_slice()).await;
    }

    async fn print(&self, name: &str, lines: &[String]) {
        if lines.is_empty() {
            return;
        }
        let written = async {
            let text = self.render(name, lines)?;
            self.printer.lock().await.bytes(text.as_bytes()).await
        };
        let written = written.await;
        let was_failing = self.is_failing.swap(written.is_err(), Relaxed);
        match written {
            Ok(false) => self.closed.notify_one(),
            Err(error) if !was_failing => {
                tracing::warn!(target: "qmesh::cli", %error, "the programs' output is lost until it can be written");
            }
            Ok(true) | Err(_) => {}
        }
    }

    fn render(&self, name: &str, lines: &[String]) -> io::Result<String> {
        let width = self.names.iter().map(String::len).max().unwrap_or_default();
        let index = self.names.iter().position(|known| known == name).unwrap_or_default();
        let colour = COLOURS[index % COLOURS.len()];
        let printable = |line: &str| output::sanitize(&without_terminal_commands(line)).into_owned();
        let render_line = |line: &String| match self.format {
            OutputFormat::Json => {
                output::json_text(&json!({"program": name, "line": line})).map(|text| text + "\n")
            }
            OutputFormat::Table if self.has_colours => {
                Ok(format!("\u{1b}[{colour}m{name:width$} |\u{1b}[0m {}\u{1b}[0m\n", printable(line)))
            }
            OutputFormat::Table => Ok(format!("{name:width$} | {}\n", printable(line))),
        };
        lines.iter().map(render_line).collect()
    }
}
