//! Measures the idle cost of a mesh of real processes on this host.

use std::{io::Write as _, time::Duration};

use anyhow::{Context as _, bail};
use qmesh_tests::scale::{self, MEMBER, Plan};

const USAGE: &str = "\
Starts one process for each node, and measures how soon all nodes know each other, what the mesh costs at rest, and how
soon the nodes notice that one was killed.

    scale [--nodes N] [--settle SECONDS] [--measure SECONDS] [-o json]

  --nodes N           processes, 3 at least (default: 100)
  --settle SECONDS    rest before the processor time is measured (default: 60)
  --measure SECONDS   for how long it is measured (default: 20)
  --overload SECONDS  for how long the processes hardly run, at the end (default: 30)
  -o json             print one line of JSON";

/// Maximum number of processes. Beyond it, the results would reflect the machine rather than the mesh.
const NODES_MAX: usize = 1000;

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let mut plan = Plan {
        nodes: 100,
        settle: Duration::from_secs(60),
        measure: Duration::from_secs(20),
        overload: Duration::from_secs(30),
    };
    let mut is_json = false;
    while let Some(argument) = arguments.next() {
        let mut value = || arguments.next().with_context(|| format!("{argument} needs a value"));
        let seconds =
            |text: String| text.parse().map(Duration::from_secs).context("expected a number of seconds");
        match argument.as_str() {
            MEMBER => return scale::member(&value()?, &value()?).await,
            "--nodes" => plan.nodes = value()?.parse().context("--nodes needs a number")?,
            "--settle" => plan.settle = seconds(value()?)?,
            "--measure" => plan.measure = seconds(value()?)?,
            "--overload" => plan.overload = seconds(value()?)?,
            "-o" if value()? == "json" => is_json = true,
            "-h" | "--help" => return Ok(writeln!(std::io::stdout(), "{USAGE}")?),
            _ => bail!("unknown argument `{argument}`\n\n{USAGE}"),
        }
    }
    if !(3..=NODES_MAX).contains(&plan.nodes) {
        bail!("--nodes must be between 3 and {NODES_MAX}");
    }
    let figures = scale::measure(plan).await?;
    let shown = if is_json { serde_json::to_string(&figures)? } else { figures.to_string() };
    Ok(writeln!(std::io::stdout(), "{shown}")?)
}
