//! Simulates whole meshes under load and faults for many seeds, on all cores. Exits with an error if a seed
//! fails.

use std::{
    cell::RefCell,
    io::{IsTerminal as _, Write as _},
    panic,
    process::ExitCode,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use anyhow::{Context as _, bail};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use qmesh::testing::Log;
use qmesh_tests::{
    EXPECTED_PANIC,
    swarm::{self, Run},
};
use serde::Serialize;
use tokio::time::Instant;

const USAGE: &str = "\
Runs many seeds of whole meshes under load and faults, in virtual time, with one thread per core.

    swarm [--seeds N] [--first-seed N] [--operator] [-o json]
    swarm --over tcp|unix|quic [--seeds N] [--first-seed N] [-o json]
    swarm --replay N [--operator]

  --seeds N       the number of seeds (default: 200)
  --first-seed N  the first seed; the others are the numbers after it (default: random, and printed)
  --replay N      run only this seed, and print its events
  --operator      run meshes whose operator changes the policy at random, instead of meshes under load
  --over PATH     connect the nodes by sockets of this host, in real time; one seed at a time
  -o json         print a last line of JSON";

/// The command-line options.
#[derive(Clone, Copy, Debug)]
struct Options {
    seeds: u64,
    first_seed: u64,
    replay: Option<u64>,
    operator: bool,
    /// The transport between the nodes (`tcp`, `unix` or `quic`), or `None` for the in-memory network.
    over: Option<&'static str>,
    json: bool,
}

/// The results of all seeds together.
#[derive(Debug, Default, Serialize)]
struct Totals {
    first_seed: u64,
    seeds: u64,
    failed: u64,
    faults: u64,
    calls: u64,
    one_way: u64,
    /// Calls under gray faults that had to succeed.
    gray_calls: u64,
    /// Number of times that a mailbox had to respond while a member was down.
    mailbox_checks: u64,
    /// Calls and one-way sends without a recorded outcome.
    unaccounted: u64,
    virtual_seconds: f64,
    /// The longest time, in seconds, that the directories took to converge after all faults were repaired.
    #[serde(skip)]
    agreed_after_max: f64,
}

thread_local! {
    /// The message of the last panic of this thread.
    static LAST_PANIC: RefCell<String> = const { RefCell::new(String::new()) };
}

fn main() -> anyhow::Result<ExitCode> {
    let Some(options) = Options::read(std::env::args().skip(1))? else {
        writeln!(std::io::stdout(), "{USAGE}")?;
        return Ok(ExitCode::SUCCESS);
    };
    panic::set_hook(Box::new(|info| {
        if info.payload_as_str() != Some(EXPECTED_PANIC) {
            LAST_PANIC.set(info.to_string());
        }
    }));
    match options.replay {
        Some(seed) => replay(seed, options),
        None => run_all(options),
    }
}

impl Options {
    /// `None` if the user asks for help.
    fn read(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<Option<Self>> {
        let first_seed = u64::from(rand::random::<u32>());
        let mut options =
            Self { seeds: 200, first_seed, replay: None, operator: false, over: None, json: false };
        while let Some(argument) = arguments.next() {
            let mut number = || -> anyhow::Result<u64> {
                let value = arguments.next().with_context(|| format!("{argument} needs a number"))?;
                value.parse().with_context(|| format!("{argument} needs a number, not `{value}`"))
            };
            match argument.as_str() {
                "--seeds" => options.seeds = number()?,
                "--first-seed" => options.first_seed = number()?,
                "--replay" => options.replay = Some(number()?),
                "--operator" => options.operator = true,
                "--over" => {
                    let path = arguments.next();
                    let known =
                        ["tcp", "unix", "quic"].into_iter().find(|known| Some(*known) == path.as_deref());
                    options.over = Some(known.context("--over needs tcp, unix or quic")?);
                }
                "-o" if arguments.next().as_deref() == Some("json") => options.json = true,
                "-h" | "--help" => return Ok(None),
                _ => bail!("unknown argument `{argument}`\n\n{USAGE}"),
            }
        }
        if options.operator && options.over.is_some() {
            bail!("--operator needs partitions, which --over cannot make");
        }
        Ok(Some(options))
    }

    fn simulate(self, seed: u64) -> (Run, Log) {
        if self.operator { swarm::run_operator(seed) } else { swarm::run(seed) }
    }
}

/// Runs a seed. A panic counts as an invariant violation.
fn run(seed: u64, options: Options) -> Run {
    let result = panic::catch_unwind(|| match options.over {
        Some(path) => swarm::run_over(seed, path),
        None => options.simulate(seed).0,
    });
    result.unwrap_or_else(|_| Run::panicked(seed, LAST_PANIC.take()))
}

fn replay(seed: u64, options: Options) -> anyhow::Result<ExitCode> {
    let mut out = std::io::stdout().lock();
    let Ok((run, log)) = panic::catch_unwind(|| options.simulate(seed)) else {
        writeln!(out, "{}", LAST_PANIC.take())?;
        return Ok(ExitCode::FAILURE);
    };
    for entry in log.entries() {
        writeln!(out, "{entry}")?;
    }
    for violation in &run.violations {
        writeln!(out, "broken rule: {violation}")?;
    }
    writeln!(out, "{}", serde_json::to_string(&run)?)?;
    Ok(if run.violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn run_all(options: Options) -> anyhow::Result<ExitCode> {
    let (started_at, first) = (Instant::now(), options.first_seed);
    eprintln!("running {} seeds, the first is {first}", options.seeds);
    let bar = bar(options.seeds);
    let next = AtomicU64::new(0);
    let totals = Mutex::new(Totals { first_seed: first, seeds: options.seeds, ..Totals::default() });
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = if options.over.is_some() { 1 } else { cores };
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some(number) = Some(next.fetch_add(1, Relaxed)).filter(|at| *at < options.seeds) {
                    let run = run(first.wrapping_add(number), options);
                    totals.lock().expect("no thread panics while it holds the lock").add(&run, options, &bar);
                    bar.inc(1);
                }
            });
        }
    });
    bar.finish_and_clear();
    let totals = totals.into_inner().expect("no thread panics while it holds the lock");
    totals.print(started_at.elapsed().as_secs_f64(), options.json)?;
    Ok(if totals.failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn bar(seeds: u64) -> ProgressBar {
    let target = if std::io::stderr().is_terminal() {
        ProgressDrawTarget::stderr()
    } else {
        ProgressDrawTarget::hidden()
    };
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} seeds, {per_sec}, {eta} left {msg}");
    ProgressBar::with_draw_target(Some(seeds), target)
        .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}

impl Totals {
    fn add(&mut self, run: &Run, options: Options, bar: &ProgressBar) {
        self.faults += run.faults;
        self.calls += run.calls;
        self.one_way += run.one_way;
        self.gray_calls += run.gray_calls;
        self.mailbox_checks += run.mailbox_checks;
        self.unaccounted += run.unaccounted;
        self.virtual_seconds += run.virtual_seconds;
        self.agreed_after_max = self.agreed_after_max.max(run.agreed_after);
        if run.violations.is_empty() {
            return;
        }
        self.failed += 1;
        bar.set_message(format!("{} failed", self.failed));
        let violations = run.violations.join("\n  ");
        let mode = if options.operator { " --operator" } else { "" };
        bar.suspend(|| {
            eprintln!("seed {} failed:\n  {violations}", run.seed);
            let swarm = "cargo run --release -p qmesh-test-programs --bin swarm";
            eprintln!("  to replay it: {swarm} -- --replay {}{mode}", run.seed);
        });
    }

    fn print(&self, took: f64, json: bool) -> anyhow::Result<()> {
        let Self { first_seed, seeds, failed, faults, calls, one_way, unaccounted, .. } = self;
        let seeds_per_minute = *seeds as f64 * 60.0 / took;
        let mut out = std::io::stdout().lock();
        writeln!(out, "{seeds} seeds from {first_seed} on: {failed} failed, {faults} faults")?;
        if *calls > 0 {
            writeln!(
                out,
                "{calls} calls and {one_way} one-way sends, {unaccounted} of them without a recorded end"
            )?;
            writeln!(out, "{} calls had to succeed under gray faults", self.gray_calls)?;
            writeln!(
                out,
                "directories agreed within {:.2} s after all faults were repaired",
                self.agreed_after_max
            )?;
        }
        let virtual_seconds = self.virtual_seconds;
        writeln!(
            out,
            "{virtual_seconds:.0} virtual seconds in {took:.1} s, {seeds_per_minute:.0} seeds a minute"
        )?;
        if json {
            writeln!(out, "{}", serde_json::to_string(self)?)?;
        }
        Ok(())
    }
}
