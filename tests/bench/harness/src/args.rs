//! The command line: one user-facing command, and two hidden commands for the binary's child processes.

use std::{
    env, fs,
    num::NonZero,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand, ValueEnum};

/// The environment variable that holds a child process's arguments, as JSON. The command line stays empty,
/// because a system may parse it, as `qmesh::run` does.
const CHILD_ARGUMENTS: &str = "BENCH_ARGUMENTS";

/// Compares qmesh with similar systems.
#[derive(Debug, Parser)]
#[command(version, about)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Measure several systems in the same scenarios, and print the results
    Compare(Compare),
    /// Run as a server
    #[command(hide = true)]
    Serve(Serve),
    /// Run as a driver, which starts the servers and generates the load
    #[command(hide = true)]
    Drive(Drive),
}

/// The options of a comparison.
#[derive(Debug, clap::Args)]
pub(crate) struct Compare {
    /// The systems to measure, separated by commas [default: all]
    #[arg(long, value_name = "SYSTEMS", value_delimiter = ',')]
    pub(crate) only: Vec<String>,
    /// The scenarios to measure, separated by commas; `bulk` includes `bulk-6400` [default: all]
    #[arg(long, value_delimiter = ',')]
    pub(crate) scenarios: Vec<String>,
    /// Also measure a system of another build in every chosen scenario, such as `qmesh@before=old/qmesh-bench`
    #[arg(long, value_name = "SYSTEM[@LABEL]=BINARY", value_parser = other_build)]
    pub(crate) with: Vec<(&'static str, PathBuf)>,
    /// Seconds per cell (one system in one scenario) in each round; the systems alternate every second
    #[arg(long, default_value = "3")]
    pub(crate) secs: NonZero<u32>,
    /// Number of times to measure each cell; the results are medians
    #[arg(long, default_value = "3")]
    pub(crate) rounds: NonZero<u32>,
    /// What to print to standard output
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    pub(crate) output: Output,
    /// The directory for results.json and chart.svg [default: `results` in cargo's target directory]
    #[arg(long, value_name = "DIR")]
    pub(crate) write: Option<PathBuf>,
}

/// The output format of `compare`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// Only the tables
    Table,
    /// A JSON array on one line; the tables go to standard error
    Json,
}

/// The options of a server.
#[derive(Debug, clap::Args)]
pub(crate) struct Serve {
    /// The system's name
    pub(crate) system: String,
    /// The scenario's id
    pub(crate) scenario: String,
    /// The directory with the certificates of both sides
    #[arg(long)]
    pub(crate) certificates: PathBuf,
    /// The index of this server, if there are several
    #[arg(long, default_value = "0")]
    pub(crate) index: usize,
    /// The number of idle services in addition to the one that is called
    #[arg(long, default_value = "0")]
    pub(crate) idle_services: usize,
    /// The only core on which the server runs.
    #[arg(long)]
    pub(crate) core: Option<usize>,
}

/// The options of a driver.
#[derive(Debug, clap::Args)]
pub(crate) struct Drive {
    /// The system's name
    pub(crate) system: String,
    /// The scenario's id
    pub(crate) scenario: String,
}

/// Returns the command that runs a benchmark binary as a child process with these arguments.
pub(crate) fn child(program: &Path, arguments: &[&str]) -> Result<tokio::process::Command> {
    let mut command = tokio::process::Command::new(program);
    command.env(CHILD_ARGUMENTS, serde_json::to_string(arguments)?).kill_on_drop(true);
    Ok(command)
}

fn other_build(text: &str) -> Result<(&'static str, PathBuf)> {
    let (name, binary) = text.split_once('=').context("expected `=` and the path of a binary")?;
    Ok((name.to_owned().leak(), fs::canonicalize(binary)?))
}

// === impl Args ===

impl Args {
    /// Parses the arguments from the parent process, or else the command line.
    pub(crate) fn of_this_process() -> Result<Self> {
        let Ok(json) = env::var(CHILD_ARGUMENTS) else { return Ok(Self::parse()) };
        let arguments: Vec<String> = serde_json::from_str(&json)?;
        Ok(Self::parse_from(env::args().take(1).chain(arguments)))
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Args::command().debug_assert();
    }

    #[test]
    fn lists_are_separated_by_commas() {
        let args = Args::parse_from([
            "bench",
            "compare",
            "--only=tonic-mtls,quinn-pipelined",
            "--scenarios=latency,oneway",
            "-o=json",
        ]);
        let Command::Compare(compare) = args.command else { panic!("not a comparison") };
        assert_eq!(compare.only, ["tonic-mtls", "quinn-pipelined"]);
        assert_eq!(compare.scenarios, ["latency", "oneway"]);
        assert_eq!(compare.output, Output::Json);
        assert_eq!(compare.secs.get(), 3);
    }
}
