//! Holds the log of a node back while the node starts, so that a person first reads where it runs.

use std::{
    io::{self, IsTerminal as _, Write as _},
    mem,
    pin::pin,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio::time::sleep;

/// Maximum time that a node on a terminal buffers its log, so that its summary appears first.
const HELD_FOR_MAX: Duration = Duration::from_secs(5);
/// Maximum size of the buffered log. Beyond it, the log is printed.
const HELD_BYTES_MAX: usize = 64 * 1024;

/// Writes the log to standard error, from its release on.
#[derive(Clone, Debug)]
pub(crate) struct HeldLog(Arc<Mutex<State>>);

#[derive(Debug)]
enum State {
    /// The lines so far.
    Held(Vec<u8>),
    Released,
}

// === impl HeldLog ===

impl HeldLog {
    /// The log of a command. Only the log of a node is held back, and only where a person reads
    /// it beside the node's summary.
    pub(crate) fn of(runs_a_node: bool) -> Self {
        let is_held = runs_a_node && io::stderr().is_terminal();
        let state = if is_held { State::Held(Vec::new()) } else { State::Released };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Writes what was held back. From now on, every line is written at once.
    pub(crate) fn release(&self) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let State::Held(lines) = mem::replace(&mut *state, State::Released) {
            // Without standard error, nobody reads a log.
            io::stderr().write_all(&lines).ok();
        }
    }

    /// Runs a command. The log is released at its end, or earlier if the command takes long.
    pub(crate) async fn release_in_time<T>(&self, command: impl Future<Output = T>) -> T {
        let mut command = pin!(command);
        let ended = tokio::select! {
            biased;
            outcome = &mut command => Some(outcome),
            () = sleep(HELD_FOR_MAX) => None,
        };
        self.release();
        match ended {
            Some(outcome) => outcome,
            None => command.await,
        }
    }
}

impl io::Write for HeldLog {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match &mut *state {
            State::Held(lines) if lines.len() + text.len() <= HELD_BYTES_MAX => {
                lines.extend_from_slice(text);
                Ok(text.len())
            }
            State::Held(_) => {
                drop(state);
                self.release();
                io::stderr().write(text)
            }
            State::Released => io::stderr().write(text),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}
