//! The command line.

use std::{num::NonZeroU32, path::PathBuf, time::Duration};

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum};

/// Compares mailboxes and topics with NATS and Redis, and redb with fjall.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Comparisons (mailbox, topics, stores) and systems (qmesh, qmesh-unix, nats, redis, disk,
    /// redb, fjall), separated by commas [default: all].
    #[arg(long, value_delimiter = ',')]
    pub(crate) only: Vec<String>,
    /// Only the loads whose name contains this string, such as "16 KiB".
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(crate) load: String,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value = "1", value_parser = seconds)]
    pub(crate) secs: Duration,
    /// Number of times to measure each cell (one system under one load).
    #[arg(long, default_value = "3")]
    pub(crate) rounds: NonZeroU32,
    /// A directory on the disk to measure [default: the directory of this program].
    #[arg(long)]
    pub(crate) folder: Option<PathBuf>,
    /// The output format.
    #[arg(short, long, default_value = "table")]
    pub(crate) output: Output,
    /// The role of this child process, as JSON.
    #[arg(long, hide = true)]
    pub(crate) role: Option<String>,
}

/// The output format.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Output {
    /// Markdown tables.
    Table,
    /// One line of JSON; the tables go to standard error.
    Json,
}

fn seconds(text: &str) -> Result<Duration> {
    let seconds: f64 = text.parse()?;
    // The upper limit exists because a mailbox stores everything that is sent during a measurement.
    ensure!((0.1..=30.0).contains(&seconds), "a measurement must take 0.1 to 30 seconds");
    Ok(Duration::from_secs_f64(seconds))
}
