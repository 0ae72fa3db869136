//! Measures meshes that do nothing but gossip, with several sizes and intervals, in virtual time.

use std::{
    fs,
    io::Write as _,
    path::PathBuf,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    thread,
};

use anyhow::{Context as _, bail};
use qmesh_tests::gossip::{Figures, Preset, Shape, chart, measure, table};

const USAGE: &str = "\
Measures what gossip costs a node and how soon all directories agree, by the number of nodes, in virtual time.

    gossip [--nodes N,N] [--presets NAMES] [--threads N] [--beside FILE] [--chart FILE] [-o json]

  --nodes N,N        numbers of nodes to measure (default: 10,50,100,200,500)
  --presets NAMES    presets of gossip: local, lan, wan (default: all three)
  --threads N        meshes to measure at the same time (default: one per core)
  --beside FILE      also show the figures in FILE, from an earlier run with -o json
  --chart FILE       also write a chart to FILE, as SVG
  -o json            print a last line of JSON";

/// The command-line options.
#[derive(Clone, Debug)]
struct Options {
    nodes: Vec<usize>,
    presets: Vec<Preset>,
    threads: usize,
    earlier_run: Option<PathBuf>,
    chart: Option<PathBuf>,
    json: bool,
}

fn main() -> anyhow::Result<()> {
    let mut out = std::io::stdout();
    let Some(options) = Options::read(std::env::args().skip(1))? else {
        writeln!(out, "{USAGE}")?;
        return Ok(());
    };
    let mut all = measure_all(&options)?;
    if let Some(path) = &options.earlier_run {
        let json = fs::read_to_string(path).with_context(|| path.display().to_string())?;
        let line = json.lines().last().context("the file is empty")?;
        all.extend(
            serde_json::from_str::<Vec<Figures>>(line)
                .context("the last line is not the JSON of an earlier run")?,
        );
        all.sort_by_key(|figures| figures.shape.rank());
    }
    writeln!(out, "{}", table(&all))?;
    if let Some(path) = &options.chart {
        chart(&all, path)?;
    }
    if options.json {
        writeln!(out, "{}", serde_json::to_string(&all)?)?;
    }
    match all.iter().find(|figures| figures.changes_at_rest > 0 || figures.churn.false_alarms > 0) {
        Some(figures) => bail!("{}: a directory changed at rest, or lost a live node", figures.shape),
        None => Ok(()),
    }
}

/// Measures the largest meshes first, since they take longest. Returns the figures in the order of
/// the options.
fn measure_all(options: &Options) -> anyhow::Result<Vec<Figures>> {
    let mut shapes = Vec::new();
    for preset in &options.presets {
        shapes.extend(options.nodes.iter().map(|nodes| Shape { preset: *preset, nodes: *nodes }));
    }
    let mut order: Vec<_> = (0..shapes.len()).collect();
    order.sort_by_key(|at| std::cmp::Reverse(shapes[*at].nodes));
    let (next, results) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    thread::scope(|scope| {
        for _ in 0..options.threads {
            scope.spawn(|| {
                while let Some(at) = order.get(next.fetch_add(1, Relaxed)) {
                    let figures = measure(shapes[*at]);
                    eprintln!("{}: done", shapes[*at]);
                    results.lock().expect("no thread panics while it holds the lock").push((*at, figures));
                }
            });
        }
    });
    let mut results = results.into_inner().expect("no thread panics while it holds the lock");
    results.sort_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, figures)| figures).collect()
}

impl Options {
    /// `None` if the user asks for help.
    fn read(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<Option<Self>> {
        let mut options = Self {
            nodes: vec![10, 50, 100, 200, 500],
            presets: Preset::ALL.to_vec(),
            threads: thread::available_parallelism().map_or(1, usize::from),
            earlier_run: None,
            chart: None,
            json: false,
        };
        while let Some(argument) = arguments.next() {
            let mut value = || arguments.next().with_context(|| format!("{argument} needs a value"));
            match argument.as_str() {
                "--nodes" => options.nodes = parse_list(&value()?, nodes)?,
                "--presets" => options.presets = parse_list(&value()?, preset)?,
                "--threads" => options.threads = value()?.parse().context("--threads needs a number")?,
                "--beside" => options.earlier_run = Some(value()?.into()),
                "--chart" => options.chart = Some(value()?.into()),
                "-o" if value()? == "json" => options.json = true,
                "-h" | "--help" => return Ok(None),
                _ => bail!("unknown argument `{argument}`\n\n{USAGE}"),
            }
        }
        Ok(Some(options))
    }
}

fn parse_list<T>(text: &str, item: impl Fn(&str) -> anyhow::Result<T>) -> anyhow::Result<Vec<T>> {
    text.split(',').map(item).collect()
}

fn nodes(text: &str) -> anyhow::Result<usize> {
    let nodes = text.parse().with_context(|| format!("`{text}` is not a number of nodes"))?;
    // Three nodes join and three are killed, and the remaining nodes must still be able to converge.
    if nodes < 2 { bail!("a mesh needs at least two nodes") } else { Ok(nodes) }
}

fn preset(text: &str) -> anyhow::Result<Preset> {
    let known = Preset::ALL.into_iter().find(|preset| preset.name() == text);
    known.with_context(|| format!("`{text}` is not a preset; use local, lan or wan"))
}
