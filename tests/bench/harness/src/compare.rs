//! The comparison. Each round measures every system in every scenario, one second at a time, with fresh
//! processes for each second.

mod program;

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use tokio::{runtime::Builder, time::timeout};

use crate::{
    args::{self, Compare, Output},
    chart, report,
    sample::{Delivery, Figures, Sample},
    scenarios::{SCENARIOS, Scenario, Shape},
    system::{self, Entry},
};

/// Timeout for one run of a driver, the process that starts the servers and generates the load.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(60);

/// The results of one system in one scenario.
#[derive(Debug, Serialize)]
pub(crate) struct Cell {
    pub(crate) system: &'static str,
    pub(crate) scenario: &'static str,
    #[serde(flatten)]
    pub(crate) figures: Figures,
    #[serde(flatten)]
    pub(crate) delivery: Option<Delivery>,
}

/// Runs the comparison and shows the results.
pub(crate) fn run(systems: &'static [Entry], options: &Compare) -> Result<()> {
    let mut contenders = contenders(systems, options)?;
    ensure!(!contenders.is_empty(), "none of these systems supports any of these scenarios");
    Builder::new_current_thread().enable_all().build()?.block_on(measure_rounds(&mut contenders, options));
    let cells: Vec<_> =
        contenders.iter().filter(|contender| !contender.failed).map(Contender::cell).collect();
    show(&cells, options)?;
    let failures = contenders.iter().filter(|contender| contender.failed).count();
    ensure!(failures == 0, "{failures} of {} cells failed, see above", contenders.len());
    Ok(())
}

/// One system in one scenario, with its samples so far.
struct Contender {
    scenario: &'static Scenario,
    /// The system's name, followed by `@` and a label if it has one.
    system: &'static str,
    program: PathBuf,
    /// The samples of the current round.
    round_samples: Vec<Sample>,
    /// One sample for each completed round.
    samples: Vec<Sample>,
    failed: bool,
}

/// Returns a contender for each chosen system in each chosen scenario that it supports. Contenders of the
/// same scenario are adjacent, so that they run under similar machine conditions.
fn contenders(systems: &'static [Entry], options: &Compare) -> Result<Vec<Contender>> {
    let scenarios = chosen_scenarios(&options.scenarios)?;
    let systems = chosen_systems(systems, &options.only)?;
    let systems = systems.into_iter().filter(|system| system.supports_any(&scenarios));
    let programs = systems.map(|system| Ok((system, program::of(system)?))).collect::<Result<Vec<_>>>()?;
    let mut contenders = Vec::new();
    for scenario in scenarios {
        let own = programs.iter().filter(|(system, _)| system.supports(scenario));
        let others = options.with.iter().map(|(name, program)| (*name, program));
        for (system, program) in own.map(|(system, program)| (system.name, program)).chain(others) {
            contenders.push(Contender {
                scenario,
                system,
                program: program.clone(),
                round_samples: Vec::new(),
                samples: Vec::new(),
                failed: false,
            });
        }
    }
    Ok(contenders)
}

fn chosen_scenarios(names: &[String]) -> Result<Vec<&'static Scenario>> {
    for name in names {
        let ids = || SCENARIOS.iter().map(|scenario| scenario.id).collect::<Vec<_>>().join(", ");
        let known = SCENARIOS.iter().any(|scenario| scenario.is_named(name));
        ensure!(known, "unknown scenario {name}; the scenarios are {}", ids());
    }
    let chosen = |scenario: &&Scenario| names.is_empty() || names.iter().any(|name| scenario.is_named(name));
    Ok(SCENARIOS.iter().filter(chosen).collect())
}

/// Returns the named systems. With no names, returns every system whose required command is installed.
fn chosen_systems(systems: &'static [Entry], names: &[String]) -> Result<Vec<&'static Entry>> {
    if !names.is_empty() {
        return names.iter().map(|name| system::find(systems, name)).collect();
    }
    let (installed, missing): (Vec<_>, Vec<_>) =
        systems.iter().partition(|system| system.needs.is_none_or(program::is_installed));
    for system in missing {
        let command = system.needs.unwrap_or_default();
        eprintln!("skipping {}: {command} is not installed", system.name);
    }
    Ok(installed)
}

/// Measures all rounds. The systems of a scenario alternate every second, because a virtual machine can run
/// at half speed for several seconds, which would otherwise penalize a single system.
async fn measure_rounds(contenders: &mut [Contender], options: &Compare) {
    for round in 1..=options.rounds.get() {
        for same_scenario in contenders.chunk_by_mut(|one, next| one.scenario.id == next.scenario.id) {
            let scenario = same_scenario[0].scenario;
            eprintln!("round {round} of {}: {}", options.rounds, scenario.id);
            let is_timed = !matches!(scenario.shape, Shape::Flood(_) | Shape::Idle(_));
            for _ in 0..if is_timed { options.secs.get() } else { 1 } {
                for contender in same_scenario.iter_mut().filter(|contender| !contender.failed) {
                    contender.measure().await;
                }
            }
            for contender in same_scenario {
                contender.samples.extend(Sample::mean(&std::mem::take(&mut contender.round_samples)));
            }
        }
    }
}

fn show(cells: &[Cell], options: &Compare) -> Result<()> {
    let tables = report::tables(cells, options);
    let json = serde_json::to_string(cells)?;
    write(&folder(options)?, &json, &chart::draw(cells))?;
    match options.output {
        Output::Table => report::print(&tables),
        Output::Json => {
            eprintln!("{tables}");
            report::print(&json)
        }
    }
}

/// Returns the output directory.
fn folder(options: &Compare) -> Result<PathBuf> {
    if let Some(folder) = &options.write {
        return Ok(folder.clone());
    }
    let program = env::current_exe()?;
    let target =
        program.parent().and_then(Path::parent).context("the binary is not in a target directory")?;
    Ok(target.join("results"))
}

fn write(folder: &Path, json: &str, chart: &str) -> Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    for (name, content) in [("results.json", json), ("chart.svg", chart)] {
        let path = folder.join(name);
        fs::write(&path, format!("{content}\n"))
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    eprintln!("results.json and chart.svg are in {}", folder.display());
    Ok(())
}

// === impl Contender ===

impl Contender {
    async fn measure(&mut self) {
        match self.drive().await {
            Ok(sample) => self.round_samples.push(sample),
            Err(error) => {
                eprintln!("{} {} failed: {error:#}", self.scenario.id, self.system);
                self.failed = true;
            }
        }
    }

    /// Runs one driver. Prints the driver's and the servers' logs only if it fails.
    async fn drive(&self) -> Result<Sample> {
        let log = tempfile::NamedTempFile::new()?;
        let sample = self.drive_with_log(log.as_file().try_clone()?).await;
        if sample.is_err() {
            eprint!("{}", String::from_utf8_lossy(&fs::read(log.path())?));
        }
        sample
    }

    async fn drive_with_log(&self, log: fs::File) -> Result<Sample> {
        let name = self.system.split_once('@').map_or(self.system, |(name, _label)| name);
        let driver = args::child(&self.program, &["drive", name, self.scenario.id])?
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()?
            .wait_with_output();
        let output = timeout(DRIVER_TIMEOUT, driver).await.context("the driver timed out")??;
        ensure!(output.status.success(), "the driver exited with {}", output.status);
        serde_json::from_slice(&output.stdout).context("the driver printed no sample")
    }

    fn cell(&self) -> Cell {
        Cell {
            system: self.system,
            scenario: self.scenario.id,
            figures: Figures::median(&self.samples),
            delivery: Delivery::sum(&self.samples),
        }
    }
}

// === impl Entry ===

impl Entry {
    fn supports(&self, scenario: &Scenario) -> bool {
        self.scenarios.iter().any(|ids| ids.contains(&scenario.id))
    }

    fn supports_any(&self, scenarios: &[&Scenario]) -> bool {
        scenarios.iter().any(|scenario| self.supports(scenario))
    }
}
