//! The baseline set by the disk: one write and one `fdatasync` for all messages in flight.

use std::{fs::File, io::Write};

use anyhow::Result;
use tokio::time::Instant;

use crate::{
    compare::Trial,
    figures::{self, Figure, Figures},
    payload::{Header, Payload},
};

pub(super) fn measure(senders: usize, bytes: usize, trial: Trial<'_>) -> Result<Figures> {
    let batch = Payload::new(bytes).with(Header::default()).repeat(senders);
    let mut file = File::create(trial.folder.join("batches"))?;
    file.sync_all()?;
    let (begin, mut synced) = (Instant::now(), 0);
    while begin.elapsed() < trial.time {
        file.write_all(&batch)?;
        file.sync_data()?;
        synced += senders as u64;
    }
    Ok([(Figure::SyncedPerS, figures::per_second(synced, begin.elapsed()))].into())
}
