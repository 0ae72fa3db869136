//! The log of the demo, which shares standard error with its progress bars.

use std::io;

use indicatif::MultiProgress;

/// The default filter. The progress output already reports nodes joining and leaving. The workers' own
/// spans and lines are for the console.
pub const LOG_FILTER: &str = "warn,qmesh_demo=info,qmesh::event=off,mdns_sd=off";

/// Writes to standard error above the progress bars that are drawn there.
#[derive(Debug)]
pub struct AboveBars(pub MultiProgress);

// === impl AboveBars ===

impl io::Write for AboveBars {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        self.0.suspend(|| io::stderr().write(text))
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}
