//! The demo as a program of its own. It equals `qmesh demo`, except that it exports no telemetry.

use std::{env, process::ExitCode};

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use qmesh::{
    __cli::{args::lenient, logs},
    Telemetry,
};
use qmesh_demo::{AboveBars, LOG_FILTER, Program, WorkerArgs};
use qmesh_terminal::{exit, output::OutputFormat};
use tracing_subscriber::fmt::writer::BoxMakeWriter;

/// Run a failover demo: kill one node under load, make another fail, and lose no calls.
#[derive(Debug, Parser)]
#[command(version, args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
struct CommandLine {
    /// Output format.
    #[arg(short, long, value_enum, default_value = "table", value_name = "FORMAT", ignore_case = true)]
    output: OutputFormat,
    #[command(flatten)]
    demo: qmesh_demo::Args,
    #[command(subcommand)]
    worker: Option<Worker>,
}

#[derive(Debug, Subcommand)]
enum Worker {
    #[command(hide = true)]
    DemoWorker(WorkerArgs),
}

fn main() -> ExitCode {
    let words: Vec<_> = env::args_os().collect();
    let matches = lenient(CommandLine::command()).try_get_matches_from(&words);
    let args = match matches.and_then(|matches| CommandLine::from_arg_matches(&matches)) {
        Ok(args) => args,
        Err(error) if error.use_stderr() && OutputFormat::requested_by(&words) == OutputFormat::Json => {
            return exit::report_usage_as_json(&error);
        }
        Err(error) => error.exit(),
    };
    let (bars, output) = (args.demo.bars.clone(), args.output);
    let filter = logs::filter_from_env();
    let writer = BoxMakeWriter::new(move || AboveBars(bars.clone()));
    let _logs = logs::install(filter.as_deref().unwrap_or(LOG_FILTER), output.into(), true, writer);
    exit::report_panics(output.into());
    run(args).unwrap_or_else(|error| exit::report(&error, output))
}

fn run(CommandLine { output, demo, worker }: CommandLine) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let outcome = match worker {
        Some(Worker::DemoWorker(worker)) => runtime.block_on(qmesh_demo::work(worker, Telemetry::none())),
        None => runtime.block_on(qmesh_demo::run(demo, Program::DemoOnly, Telemetry::none(), output)),
    };
    // Do not wait for the thread that reads a worker's standard input.
    runtime.shutdown_background();
    outcome
}
