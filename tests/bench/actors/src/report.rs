//! The medians of all cells, and their Markdown tables.

use std::collections::BTreeMap;

use qmesh_bench_harness::median;

use crate::{
    scenario::{Sample, Scenario},
    systems::System,
};

/// The samples of all rounds.
#[derive(Debug, Default)]
pub(crate) struct Samples(BTreeMap<Scenario, BTreeMap<System, Vec<Sample>>>);

impl Samples {
    pub(crate) fn add(&mut self, scenario: Scenario, system: System, sample: Sample) {
        self.0.entry(scenario).or_default().entry(system).or_default().push(sample);
    }

    pub(crate) fn tables(&self) -> String {
        let rates = self.table("Operations per second", |sample| sample.ops_per_s, rate);
        let cpu = self.table("CPU ns per operation", |sample| sample.cpu_ns_per_op, |ns| format!("{ns:.0}"));
        format!("{rates}\n{cpu}")
    }

    /// A row for each scenario and a column for each system, with the ratio to ractor if that was measured.
    fn table(&self, title: &str, figure: fn(&Sample) -> f64, show: fn(f64) -> String) -> String {
        let systems: Vec<_> = self.0.values().take(1).flat_map(BTreeMap::keys).map(|it| it.name()).collect();
        let mut text =
            format!("| {title} | {} |\n|---|{}\n", systems.join(" | "), "---|".repeat(systems.len()));
        for (scenario, row) in &self.0 {
            let median_of = |system| median(row.get(system)?.iter().map(figure).collect());
            let cell = |system| {
                let value = median_of(system)?;
                let baseline = median_of(&System::Ractor).filter(|_| *system != System::Ractor);
                let ratio = baseline.map(|baseline| format!(" ({:.2})", value / baseline));
                Some(show(value) + &ratio.unwrap_or_default())
            };
            let cells: Vec<_> = row.keys().filter_map(cell).collect();
            text += &format!("| `{}` | {} |\n", scenario.name(), cells.join(" | "));
        }
        text
    }
}

fn rate(per_second: f64) -> String {
    match per_second {
        ..1e6 => format!("{:.0} k", per_second / 1e3),
        1e6..1e7 => format!("{:.2} M", per_second / 1e6),
        _ => format!("{:.1} M", per_second / 1e6),
    }
}
