//! `qmesh demo`: a small mesh counts the words of a text, loses a process on the way, and still
//! gets the right result.
//!
//! This process starts three workers. Each is a separate process and node, with a service that counts words.
//! This process calls the service by name, once per batch of lines. Midway, it kills one worker with SIGKILL
//! and starts a new one. Then it makes another worker fail every call until the load balancer ejects that
//! worker (`gray_failure`). Finally, it checks the sum of the responses against its own count, and the
//! responses against the files in which the workers record their batches.
//!
//! In reading order: `input` is the text, `words` the service, `worker` a worker process and `record` its
//! file. `processes` starts and kills workers, `run` is the main loop, and `ledger` tracks the calls.
//! `progress` and `report` print. `background_load` keeps the mesh busy after the run, for `--stay`.
//!
//! The demo is a crate of its own so that `cargo demo` builds only what it needs.

mod background_load;
mod gray_failure;
mod input;
mod ledger;
mod logs;
mod names;
mod processes;
mod progress;
mod record;
mod report;
mod run;
mod words;
mod worker;

use std::{
    io,
    path::{Path, PathBuf},
    process::ExitCode,
};

#[doc(hidden)]
pub use self::logs::{AboveBars, LOG_FILTER};
use anyhow::Context as _;
use indicatif::MultiProgress;
use qmesh::{
    __cli::{
        identity::DataDir,
        parse::durations,
        signals::{INTERRUPTED, Signals},
    },
    Telemetry,
    diagnostics::{Console, OpenConsole},
};
use qmesh_terminal::{
    next_steps::{self, NextStep},
    output::{self, OutputFormat},
    text,
};
#[doc(hidden)]
pub use worker::{WorkerArgs, work};

use crate::{
    input::Input,
    names::{REPLACEMENT, SERVICE, WORKERS},
    processes::Processes,
    progress::{Progress, Tone, number, with_noun},
    report::Report,
    run::{Run, RunOutcome, Setup},
    words::Counts,
};

/// Commands to suggest while the mesh is running.
const NEXT_STEPS: [NextStep; 3] = [
    NextStep { command: "top", shows: "calls per second, live" },
    NextStep { command: "trace", shows: "slow and failed calls" },
    NextStep { command: "logs", shows: "the workers' log lines" },
];

/// Arguments of `qmesh demo`.
#[derive(Debug, clap::Args)]
#[doc(hidden)]
pub struct Args {
    /// The text file to count words in (default: a built-in text of 20,000 lines).
    file: Option<PathBuf>,
    /// Lines per call (default: chosen to give about 1,000 calls).
    #[arg(long, value_name = "LINES", value_parser = clap::value_parser!(u32).range(1..))]
    batch: Option<u32>,
    /// Average duration of a call, at most 4s. A bare number is milliseconds.
    #[arg(long, value_name = "DURATION", default_value = "250ms", value_parser = parse_pace, allow_hyphen_values = true)]
    pace: u64,
    /// Keep the mesh running until Ctrl-C, so that you can explore it in the console and with other
    /// commands.
    #[arg(long)]
    stay: bool,
    /// The progress bars.
    #[arg(skip)]
    pub bars: MultiProgress,
}

/// The program that runs the demo. It decides which commands are suggested.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub enum Program {
    Qmesh,
    /// The binary of this crate, which has no other commands.
    DemoOnly,
}

/// A finished run, and its mesh, which is still running.
struct FinishedRun {
    /// The calling node, the worker processes and the input.
    setup: Setup,
    /// The console, for exploring the mesh after the run.
    console: Option<OpenConsole>,
    /// Batches for the calls after the run.
    sample: Vec<Vec<String>>,
    outcome: RunOutcome,
}

/// Maximum `--pace`, in milliseconds.
const PACE_MAX: u64 = 4000;

/// A finished run, and the expected counts to verify it against.
struct CountedRun {
    finished: FinishedRun,
    expected: Counts,
}

fn parse_pace(text: &str) -> Result<u64, String> {
    let pace = durations::parse_milliseconds(text)?;
    let pace = u64::try_from(pace.as_millis()).ok().filter(|pace| *pace <= PACE_MAX);
    pace.ok_or_else(|| "the pace must be 4s at most".to_owned())
}

/// Runs the demo. The exit code is 1 if the result is wrong.
///
/// # Errors
/// The text cannot be used, or the run did not finish.
#[doc(hidden)]
pub async fn run(
    args: Args,
    program: Program,
    telemetry: Telemetry,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    let mut signals = Signals::listen()?;
    let data = tempfile::Builder::new()
        .prefix("qmesh-demo-")
        .tempdir()
        .context("cannot create a temporary directory")?;
    let CountedRun { finished, expected } = tokio::select! {
        finished = Box::pin(run_mesh(&args, data.path(), telemetry, output)) => finished?,
        // The processes and their directory are removed when this function returns.
        signal = signals.next() => {
            let farewell = format!("{signal}: the demo has ended, and its processes and files are removed");
            output::notice(&farewell, output);
            return Ok(ExitCode::from(INTERRUPTED));
        }
    };
    let report = Report::new(&finished.outcome, expected, data.path(), &worker_names())?;
    report.print(output)?;
    if let Some(console) = &finished.console {
        let instructions = describe_mesh(console, data.path(), program);
        match output {
            // A notice would wrap the commands.
            OutputFormat::Table => output::error_line(format!("\n{instructions}")),
            OutputFormat::Json => output::notice(&instructions, output),
        }
        tokio::select! {
            never = background_load::call_forever(&finished.setup.node, &finished.sample) => match never {},
            _signal = signals.next() => {}
        }
    } else if output == OutputFormat::Table {
        let stay_hint = format!("\nto look at this mesh in a browser: {} --stay", program.demo());
        output::line(output::faint(&stay_hint))?;
    }
    tokio::select! {
        stopped = finished.shut_down() => stopped?,
        _signal = signals.next() => {}
    }
    Ok(if report.is_success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Starts the mesh, and runs it until the last response. Also counts the words locally, to verify the result.
async fn run_mesh(
    args: &Args,
    data: &Path,
    telemetry: Telemetry,
    output: OutputFormat,
) -> anyhow::Result<CountedRun> {
    let input = Input::read(args.file.as_deref(), args.batch.map(|lines| lines as usize))?;
    let (expected, calls) = (input.count(), input.batches.len());
    let sample = input.batches.iter().take(background_load::SAMPLE_BATCHES).cloned().collect();
    let mut progress = Progress::new(calls, args.bars.clone(), output);
    let lines = number(expected.lines);
    progress.event(Tone::Plain, "text", "read", &format!("{lines} lines of {}", input.title));
    let lines = with_noun(input.batches[0].len(), "line");
    let work = format!("{SERVICE} {} times, with {lines} each", number(calls as u64));
    progress.event(Tone::Plain, "caller", "calls", &work);

    let mut setup = start_nodes(data, args, input, telemetry).await?;
    let console = Console::at(([127, 0, 0, 1], 0).into());
    let console = args.stay.then(|| console.serve(&setup.node)).transpose()?;
    if let Some(console) = &console {
        progress.event(Tone::Plain, "browser", "can open", &console.url());
    }
    let outcome = Run::new(&mut setup, &mut progress).finish().await?;
    progress.clear();
    Ok(CountedRun { finished: FinishedRun { setup, console, sample, outcome }, expected })
}

/// The names of all workers.
fn worker_names() -> Vec<String> {
    WORKERS.iter().chain([&REPLACEMENT]).map(|name| (*name).to_owned()).collect()
}

/// Returns instructions for exploring the running mesh.
fn describe_mesh(console: &OpenConsole, data: &Path, program: Program) -> String {
    let width = usize::from(output::error_width().unwrap_or(80));
    let data_dir = DataDir { path: data.to_owned() };
    let commands = next_steps::format(
        &program.qmesh(),
        &data_dir,
        width,
        &NEXT_STEPS,
        output::has_colours(&io::stderr()),
    );
    format!(
        "The mesh keeps running until Ctrl-C. Explore it in a browser:\n\n  {}\n\nor in another terminal:\n\n{commands}\n",
        console.url()
    )
}

impl Program {
    /// The command that starts the demo.
    fn demo(self) -> String {
        match self {
            Self::Qmesh => format!("{} demo", text::program()),
            Self::DemoOnly => text::program(),
        }
    }

    /// The command that inspects a mesh.
    fn qmesh(self) -> String {
        match self {
            Self::Qmesh => text::program(),
            Self::DemoOnly => "cargo run --".to_owned(),
        }
    }
}

impl FinishedRun {
    /// Shuts the mesh down.
    async fn shut_down(self) -> anyhow::Result<()> {
        drop(self.console);
        let ((), stopped) = tokio::join!(self.setup.node.shutdown(), self.setup.processes.shut_down());
        stopped
    }
}

/// Starts the workers, and the node that calls them.
async fn start_nodes(data: &Path, args: &Args, input: Input, telemetry: Telemetry) -> anyhow::Result<Setup> {
    let [first, others @ ..] = WORKERS;
    let mut processes = Processes::new(data, args.pace);
    let seed = processes.start_seed(first).await?;
    for name in others {
        processes.start(name)?;
    }
    // Use this data directory, so that the commands in `NEXT_STEPS` find the node.
    let node = worker::node("caller", data)?.data_dir(data).telemetry(telemetry).seed(seed).start().await?;
    Ok(Setup {
        node,
        processes,
        workers: WORKERS.map(str::to_owned).to_vec(),
        replacement: REPLACEMENT.to_owned(),
        batches: input.batches,
    })
}
