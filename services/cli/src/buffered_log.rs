//! Buffers a node's log during startup, so that the startup summary appears first.

mod queue;

use std::{
    io::{self, IsTerminal as _, Write as _},
    mem,
    pin::pin,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio::time::sleep;

use self::queue::Queue;

/// Maximum time that a node on a terminal buffers its log, so that its summary appears first.
const BUFFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of the buffered log. If the log grows larger, it is printed immediately.
const BUFFER_BYTES_MAX: usize = 64 * 1024;

/// A log writer that buffers until released, and then writes to standard error.
#[derive(Clone, Debug)]
pub(crate) struct BufferedLog(Arc<Mutex<State>>);

#[derive(Debug)]
enum State {
    /// The lines so far.
    Buffering(Vec<u8>),
    Released,
    Queued(Queue),
}

// === impl BufferedLog ===

impl BufferedLog {
    /// Creates the log writer for a command. It buffers only for a node whose log and summary share a
    /// terminal.
    pub(crate) fn of(runs_a_node: bool) -> Self {
        let is_buffering = runs_a_node && io::stderr().is_terminal();
        let state = if is_buffering { State::Buffering(Vec::new()) } else { State::Released };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Flushes the buffer. Later lines are written immediately.
    pub(crate) fn release(&self) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let State::Buffering(lines) = &*state {
            // If standard error is closed, there is nowhere to report that.
            io::stderr().write_all(lines).ok();
            *state = State::Released;
        }
    }

    /// Like [`release`](Self::release), but later lines never wait for the reader.
    pub(crate) fn release_to_queue(&self) -> io::Result<()> {
        self.release();
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = State::Queued(Queue::start()?);
        Ok(())
    }

    /// Writes what is left, before the process exits.
    pub(crate) fn finish(&self) {
        self.release();
        let state =
            mem::replace(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner), State::Released);
        if let State::Queued(queue) = state {
            queue.finish();
        }
    }

    /// Runs a command, and releases the log when it finishes or after a timeout.
    pub(crate) async fn run_then_release<T>(&self, command: impl Future<Output = T>) -> T {
        let mut command = pin!(command);
        let finished = tokio::select! {
            biased;
            outcome = &mut command => Some(outcome),
            () = sleep(BUFFER_TIMEOUT) => None,
        };
        self.release();
        match finished {
            Some(outcome) => outcome,
            None => command.await,
        }
    }
}

impl io::Write for BufferedLog {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match &mut *state {
            State::Buffering(lines) if lines.len() + text.len() <= BUFFER_BYTES_MAX => {
                lines.extend_from_slice(text);
                Ok(text.len())
            }
            State::Buffering(_) => {
                drop(state);
                self.release();
                io::stderr().write(text)
            }
            State::Released => io::stderr().write(text),
            State::Queued(queue) => {
                queue.push(text);
                Ok(text.len())
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        // Standard error has no buffer, and its lock may be held by a blocked write.
        Ok(())
    }
}
