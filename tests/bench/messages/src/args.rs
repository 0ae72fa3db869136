//! The command line.

use std::{num::NonZeroU32, path::PathBuf, time::Duration};

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum};

/// Measures mailboxes and topics beside NATS and Redis, and redb beside fjall.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Comparisons (mailbox, topics, stores) and systems (qmesh, qmesh-unix, nats, redis, disk,
    /// redb, fjall), separated by commas [default: all].
    #[arg(long, value_delimiter = ',')]
    pub(crate) only: Vec<String>,
    /// Only the loads whose name has this text, such as "16 KiB".
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(crate) load: String,
    /// Seconds of each measurement.
    #[arg(long, default_value = "1", value_parser = seconds)]
    pub(crate) secs: Duration,
    /// How often each cell is measured.
    #[arg(long, default_value = "3")]
    pub(crate) rounds: NonZeroU32,
    /// A folder on the disk to measure [default: the folder of this program].
    #[arg(long)]
    pub(crate) folder: Option<PathBuf>,
    /// The form of the results.
    #[arg(short, long, default_value = "table")]
    pub(crate) output: Output,
    /// What this process does for its driver, as JSON.
    #[arg(long, hide = true)]
    pub(crate) role: Option<String>,
}

/// The form of the results.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Output {
    /// Markdown tables.
    Table,
    /// One line of JSON; the tables go to the standard error.
    Json,
}

fn seconds(text: &str) -> Result<Duration> {
    let seconds: f64 = text.parse()?;
    // A mailbox keeps all that is sent in this time.
    ensure!((0.1..=30.0).contains(&seconds), "a measurement takes 0.1 to 30 seconds");
    Ok(Duration::from_secs_f64(seconds))
}
