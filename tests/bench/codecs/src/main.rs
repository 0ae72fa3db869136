//! Compares qmesh's codecs with the underlying libraries: encoding time, decoding time and size, for a small
//! and a large message.
//!
//! - [`orders`]: the messages;
//! - [`systems`]: the codecs and the libraries;
//! - [`cell`]: one system with one message, and how it is timed.

mod cell;
mod orders;
mod systems;

use std::{
    io::{self, Write},
    num::NonZeroU32,
    time::Duration,
};

use anyhow::Result;
use clap::{Parser, ValueEnum};

use crate::cell::{Cell, Figures};

/// Compares qmesh's codecs with the underlying libraries.
#[derive(Debug, Parser)]
struct Args {
    /// Duration of each measurement, in milliseconds.
    #[arg(long, default_value = "200")]
    millis: NonZeroU32,
    /// Number of times to measure each cell; the results are medians.
    #[arg(long, default_value = "5")]
    rounds: NonZeroU32,
    /// The output format.
    #[arg(short, long, default_value = "table")]
    output: Output,
}

/// The output format.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Output {
    /// A Markdown table.
    Table,
    /// One line of JSON; the table goes to standard error.
    Json,
}

fn main() -> Result<()> {
    let args = Args::parse();
    let mut cells = Vec::new();
    for (message, order) in [("small", orders::small()), ("large", orders::large())] {
        for system in &systems::SYSTEMS {
            cells.push(Cell::new(system, message, order.clone())?);
        }
    }
    // Interleave the systems, so that a temporary slowdown of the machine affects all of them.
    for _ in 0..args.rounds.get() {
        for cell in &mut cells {
            cell.measure(Duration::from_millis(args.millis.get().into()))?;
        }
    }
    let figures: Vec<_> = cells.iter().map(Cell::figures).collect();
    match args.output {
        Output::Table => write!(io::stdout(), "{}", table(&figures))?,
        Output::Json => {
            eprint!("{}", table(&figures));
            writeln!(io::stdout(), "{}", serde_json::to_string(&figures)?)?;
        }
    }
    Ok(())
}

fn table(figures: &[Figures]) -> String {
    let rows = figures.iter().map(|Figures { message, system, encode_ns, decode_ns, bytes }| {
        format!("| {message} | {system} | {encode_ns:.0} | {decode_ns:.0} | {bytes} |\n")
    });
    "| message | system | encode ns | decode ns | bytes |\n|---|---|---:|---:|---:|\n".to_owned()
        + &rows.collect::<String>()
}
