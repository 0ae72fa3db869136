//! Measures every cell (one system under one load) once per round, so that the systems alternate.

use std::{
    env,
    fs::File,
    io::{self, Write},
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use tokio::time::{Instant, timeout};

use crate::{
    args::{Args, Output},
    block_on,
    figures::Figures,
    mailbox, nats,
    report::{self, Cell},
    stores, topics,
};

/// The time allowed for a cell in addition to its measurements.
const TIMEOUT: Duration = Duration::from_secs(20);

/// One measurement of one system.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Trial<'a> {
    pub(crate) system: &'a str,
    pub(crate) time: Duration,
    /// An empty directory, which is removed afterwards.
    pub(crate) folder: &'a Path,
}

/// A load of any comparison.
#[derive(Clone, Copy, Debug)]
enum Load {
    Mailbox(mailbox::Load),
    Topics(topics::Load),
    Stores(stores::Load),
}

/// Runs the measurements selected on the command line, and prints the results.
pub(crate) fn run(args: &Args) -> Result<()> {
    let mut cells = chosen(args)?;
    if cells.iter().any(|(_, cell)| cell.system == "nats") {
        eprintln!("{}", nats::PROGRAM.version()?);
    }
    if cells.iter().any(|(_, cell)| cell.system == "redis") {
        eprintln!("{}", mailbox::REDIS.version()?);
    }
    // Avoid the temporary directory: it is often in memory, where a sync is free.
    let program = env::current_exe()?;
    let parent =
        args.folder.as_deref().or_else(|| program.parent()).context("specify a directory with --folder")?;
    let begin = Instant::now();
    for round in 1..=args.rounds.get() {
        for (load, cell) in &mut cells {
            let folder = tempfile::tempdir_in(parent)?;
            let trial = Trial { system: cell.system, time: args.secs, folder: folder.path() };
            let measured = block_on(async {
                timeout(args.secs * 4 + TIMEOUT, load.measure(trial))
                    .await
                    .context("the measurement timed out")?
            });
            // Sync the removal now, so that it does not slow down the next cell.
            drop(folder);
            File::open(parent)?.sync_all()?;
            let seconds = begin.elapsed().as_secs_f64();
            eprint!("{seconds:5.1} s, round {round}, {}, {}, {}: ", cell.comparison, cell.load, cell.system);
            eprintln!("{}", measured.as_ref().map_or_else(|why| format!("FAILED: {why:#}"), report::line));
            cell.add(measured);
        }
    }
    let cells: Vec<_> = cells.into_iter().map(|(_, cell)| cell).collect();
    match args.output {
        Output::Table => write!(io::stdout(), "{}", report::tables(&cells))?,
        Output::Json => {
            eprint!("{}", report::tables(&cells));
            writeln!(io::stdout(), "{}", serde_json::to_string(&cells)?)?;
        }
    }
    let failed: usize = cells.iter().map(|cell| cell.failures.len()).sum();
    ensure!(failed == 0, "{failed} measurements failed");
    Ok(())
}

fn chosen(args: &Args) -> Result<Vec<(Load, Cell)>> {
    let loads = (mailbox::loads().map(Load::Mailbox))
        .chain(topics::LOADS.map(Load::Topics))
        .chain(stores::LOADS.map(Load::Stores));
    let mut cells: Vec<_> =
        loads.flat_map(|load| load.cells().into_iter().map(move |cell| (load, cell))).collect();
    let (comparisons, systems): (Vec<_>, Vec<_>) = (args.only.iter().map(String::as_str))
        .partition(|name| cells.iter().any(|(_, cell)| cell.comparison == *name));
    for name in &systems {
        ensure!(
            cells.iter().any(|(_, cell)| cell.system == *name),
            "`{name}` is neither a comparison nor a system"
        );
    }
    cells.retain(|(_, cell)| {
        (comparisons.is_empty() || comparisons.contains(&cell.comparison))
            && (systems.is_empty() || systems.contains(&cell.system))
            && cell.load.contains(&args.load)
    });
    ensure!(!cells.is_empty(), "--only and --load leave nothing to measure");
    Ok(cells)
}

// === impl Load ===

impl Load {
    fn cells(self) -> Vec<Cell> {
        let (comparison, name, systems) = match self {
            Self::Mailbox(load) => ("mailbox", load.name(), load.systems()),
            Self::Topics(load) => ("topics", load.name(), topics::SYSTEMS),
            Self::Stores(load) => ("stores", load.name(), stores::SYSTEMS),
        };
        systems.iter().map(|system| Cell::new(comparison, name.clone(), system)).collect()
    }

    async fn measure(self, trial: Trial<'_>) -> Result<Figures> {
        match self {
            Self::Mailbox(load) => Box::pin(mailbox::measure(load, trial)).await,
            Self::Topics(load) => Box::pin(topics::measure(load, trial)).await,
            Self::Stores(load) => Box::pin(stores::measure(load, trial)).await,
        }
    }
}
