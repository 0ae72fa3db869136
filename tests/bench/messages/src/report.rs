//! The medians of all cells, and their Markdown tables.

use std::collections::BTreeSet;

use anyhow::Result;
use serde::Serialize;

use crate::figures::{Figure, Figures};

/// One system under one load, in all rounds.
#[derive(Debug, Serialize)]
pub(crate) struct Cell {
    pub(crate) comparison: &'static str,
    pub(crate) load: String,
    pub(crate) system: &'static str,
    medians: Figures,
    rounds: Vec<Figures>,
    pub(crate) failures: Vec<String>,
}

/// A table for each comparison and kind of figure: a row for each load, a column for each system.
pub(crate) fn tables(cells: &[Cell]) -> String {
    let mut text = String::new();
    for cells in cells.chunk_by(|one, other| one.comparison == other.comparison) {
        let figures: BTreeSet<_> = cells.iter().flat_map(|cell| cell.medians.keys().copied()).collect();
        text.extend(figures.into_iter().map(|figure| table(cells, figure)));
    }
    for Cell { comparison, load, system, failures, .. } in cells {
        text.extend(failures.iter().map(|why| format!("- FAILED: {comparison}, {load}, {system}: {why}\n")));
    }
    text
}

/// Formats the figures of one measurement as one line.
pub(crate) fn line(figures: &Figures) -> String {
    let texts = figures.iter().map(|(figure, value)| format!("{figure:?} {}", number(*value)));
    texts.collect::<Vec<_>>().join(", ")
}

fn table(cells: &[Cell], figure: Figure) -> String {
    let cells: Vec<_> = cells.iter().filter(|cell| cell.medians.contains_key(&figure)).collect();
    let mut systems = Vec::new();
    for cell in &cells {
        if !systems.contains(&cell.system) {
            systems.push(cell.system);
        }
    }
    let mut text = format!("| {}: {} | {} |\n", cells[0].comparison, figure.title(), systems.join(" | "));
    text += &format!("|---|{}\n", "---|".repeat(systems.len()));
    for row in cells.chunk_by(|one, other| one.load == other.load) {
        let value = |system: &&str| {
            let cell = row.iter().find(|cell| cell.system == *system);
            cell.map_or_else(|| "–".to_owned(), |cell| number(cell.medians[&figure]))
        };
        text +=
            &format!("| {} | {} |\n", row[0].load, systems.iter().map(value).collect::<Vec<_>>().join(" | "));
    }
    text + "\n"
}

fn number(value: f64) -> String {
    match value {
        ..10.0 => format!("{value:.2}"),
        10.0..100.0 => format!("{value:.1}"),
        100.0..1e4 => format!("{value:.0}"),
        1e4..1e5 => format!("{:.1} k", value / 1e3),
        1e5..1e6 => format!("{:.0} k", value / 1e3),
        _ => format!("{:.2} M", value / 1e6),
    }
}

// === impl Cell ===

impl Cell {
    pub(crate) const fn new(comparison: &'static str, load: String, system: &'static str) -> Self {
        Self { comparison, load, system, medians: Figures::new(), rounds: Vec::new(), failures: Vec::new() }
    }

    /// Adds the outcome of a round.
    pub(crate) fn add(&mut self, measured: Result<Figures>) {
        match measured {
            Ok(figures) => self.rounds.push(figures),
            Err(why) => self.failures.push(format!("{why:#}")),
        }
        for figure in self.rounds.iter().flat_map(Figures::keys) {
            let mut values: Vec<_> =
                self.rounds.iter().filter_map(|round| round.get(figure).copied()).collect();
            values.sort_by(f64::total_cmp);
            self.medians.insert(*figure, values[(values.len() - 1) / 2].midpoint(values[values.len() / 2]));
        }
    }
}
