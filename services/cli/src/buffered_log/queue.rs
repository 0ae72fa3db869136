//! Writes a log from its own thread, so that a paused reader of standard error blocks no task.

use std::{
    io::{self, Write as _},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc::{self, Receiver, SyncSender},
    },
    thread,
    time::Duration,
};

/// Maximum lines that wait for the reader. Further ones are dropped, and counted.
const QUEUED_LINES_MAX: usize = 4096;
/// How long the exit waits for the reader to take the last lines.
const LAST_LINES_WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Queue {
    lines: SyncSender<Vec<u8>>,
    dropped: Arc<AtomicU64>,
    /// Disconnects when the thread has written everything.
    finished: Receiver<()>,
}

impl Queue {
    pub(super) fn start() -> io::Result<Self> {
        let (lines, queued) = mpsc::sync_channel(QUEUED_LINES_MAX);
        let (finishing, finished) = mpsc::channel();
        let dropped = Arc::<AtomicU64>::default();
        let counter = Arc::clone(&dropped);
        thread::Builder::new().name("log".to_owned()).spawn(move || {
            write_lines(&queued, &counter);
            drop(finishing);
        })?;
        Ok(Self { lines, dropped, finished })
    }

    pub(super) fn push(&self, line: &[u8]) {
        if self.lines.try_send(line.to_vec()).is_err() {
            self.dropped.fetch_add(1, Relaxed);
        }
    }

    pub(super) fn finish(self) {
        drop(self.lines);
        let _finished_or_late = self.finished.recv_timeout(LAST_LINES_WAIT_MAX);
    }
}

fn write_lines(queued: &Receiver<Vec<u8>>, dropped: &AtomicU64) {
    while let Ok(first) = queued.recv() {
        for line in [first].into_iter().chain(queued.try_iter()) {
            // If standard error is closed, there is nowhere to report that.
            io::stderr().write_all(&line).ok();
        }
        let lines = dropped.swap(0, Relaxed);
        if lines > 0 {
            tracing::warn!(target: "qmesh::cli", lines, "log lines were dropped while standard error was not read");
        }
    }
}
