//! Measures several systems in the same scenarios, each in its own processes on loopback, and shows
//! the results.
//!
//! Each cell of a comparison is one system in one scenario. A cell runs as a driver process, which generates
//! the load, and one or more server processes (none in a single-process scenario). These processes run the
//! binary that calls [`run`], or a binary named in the table of systems. The modules, in reading order:
//!
//! - [`args`]: the command line;
//! - [`scenarios`], [`system`]: the scenarios, and the trait that a system implements for them;
//! - [`compare`]: runs the rounds, in which the systems take turns, and collects what each driver measured;
//! - [`pair`], [`host`]: the driver side and the server side;
//! - [`load`]: the load of a driver: calls in a closed or an open loop, or numbered messages at full speed;
//! - [`usage`], [`certificates`]: CPU time, memory and cores; the certificates of both sides;
//! - [`sample`], [`goals`], [`report`], [`chart`]: the results of a driver, the goals for qmesh,
//!   and the output.

mod args;
pub mod certificates;
mod chart;
mod compare;
mod goals;
pub mod host;
pub mod load;
mod pair;
mod report;
mod sample;
pub mod scenarios;
pub mod system;
pub mod usage;

use anyhow::Result;

pub use crate::sample::median;
use crate::{
    args::{Args, Command},
    system::Entry,
};

/// Runs the command line with these systems.
///
/// # Errors
/// Fails if a measurement or the output fails.
pub fn run(systems: &'static [Entry]) -> Result<()> {
    match Args::of_this_process()?.command {
        Command::Compare(options) => compare::run(systems, &options),
        Command::Serve(options) => system::find_local(systems, &options.system)?.serve(&options),
        Command::Drive(options) => system::find_local(systems, &options.system)?.drive(&options),
    }
}
