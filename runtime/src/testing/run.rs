//! Runs a simulation on one thread in virtual time, and reports the seed if it fails.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use crate::testing::Log;

/// The number of log lines that are printed for a failed seed.
const TAIL_LINES: usize = 40;

/// Runs `work` in virtual time, on a new current-thread runtime. The clock stands still while any task can
/// run, and jumps to the next timer when none can. Returns the output of `work` and the [`Log`]. The log lines of your own code are also printed.
///
/// A simulation can only be replayed if all random numbers come from its seed. In your own code, derive
/// random numbers from the seed, write `tokio::select!` with `biased;`, and do not iterate over a `HashMap`
/// if the order matters.
///
/// # Panics
/// Panics if `work` panics, or if the runtime cannot be created.
pub fn simulate<F: Future>(work: F) -> (F::Output, Log) {
    let log = Log::new();
    let output = run_with_log(&log, work);
    (output, log)
}

fn run_with_log<F: Future>(log: &Log, work: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("building a runtime without I/O cannot fail");
    // Register a second subscriber. With only one subscriber, `tracing` checks interest on the first thread
    // that reaches a callsite, and caches a negative result for all threads. With two subscribers, it
    // consults both.
    let _second = tracing::Dispatch::new(log.clone());
    tracing::subscriber::with_default(log.clone(), || {
        let output = runtime.block_on(work);
        // Drop the remaining tasks while this log is still the subscriber.
        drop(runtime);
        output
    })
}

/// Returns the seeds to run: `all`, or only `replay` to reproduce a failure.
///
/// # Panics
/// Panics if `replay` is not a number.
pub fn seeds(all: impl IntoIterator<Item = u64>, replay: Option<String>) -> Vec<u64> {
    match replay {
        Some(seed) => vec![seed.parse().unwrap_or_else(|_| panic!("the seed `{seed}` is not a number"))],
        None => all.into_iter().collect(),
    }
}

/// Runs a test with each of `seeds` ([`simulate`]). Prints the first seed that fails, with the last
/// lines of its log and the command that runs only this seed.
///
/// # Panics
/// Panics if the test panics.
pub fn each_seed<F: Future<Output = ()>>(seeds: impl IntoIterator<Item = u64>, test: impl Fn(u64) -> F) {
    for seed in seeds {
        let log = Log::new();
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| run_with_log(&log, test(seed)))) {
            let entries = log.entries();
            for entry in &entries[entries.len().saturating_sub(TAIL_LINES)..] {
                eprintln!("{entry}");
            }
            let thread = std::thread::current();
            let name = thread.name().unwrap_or_default();
            eprintln!("seed {seed} failed; to run it alone: QMESH_SEED={seed} cargo test {name}");
            resume_unwind(panic);
        }
    }
}
