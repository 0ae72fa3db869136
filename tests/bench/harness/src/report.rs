//! Writes the results as text: tables of measured figures, ratios and goals, and how many one-way messages
//! arrived. A cell holds the figures of one system in one scenario.

use std::{
    fmt::Write as _,
    io::{self, Write as _},
    thread,
};

use anyhow::Result;
use comfy_table::{CellAlignment, Table, presets::ASCII_MARKDOWN};

use crate::{
    args::Compare,
    compare::Cell,
    goals::{self, Verdict},
    sample::Figures,
    scenarios::SCENARIOS,
};

/// The baseline for the ratios. It shows the best achievable rate on this network.
pub(crate) const BASELINE: &str = "quinn-pipelined";
/// The generator has missed its rate if it achieved a smaller fraction of it in any measurement.
const ACHIEVED_MIN: f64 = 0.99;
/// The text for a missing figure.
const NONE: &str = "–";

/// Renders the full report of a comparison.
pub(crate) fn tables(cells: &[Cell], options: &Compare) -> String {
    let mut text = format!(
        "Medians of {} rounds of {} s, {} cores, loopback.\n\n{}\n",
        options.rounds,
        options.secs,
        thread::available_parallelism().map_or_else(|_| "unknown".to_owned(), |cores| cores.to_string()),
        figures(cells),
    );
    if let Some(paced) = paced(cells) {
        let _infallible =
            write!(text, "\nFixed rates, with latency from the time a call was due:\n\n{paced}\n");
    }
    if let Some(ratios) = ratios(cells) {
        let _infallible = write!(text, "\nRatio to {BASELINE}:\n\n{ratios}\n");
    }
    if let Some(goals) = goals(&goals::judge(cells)) {
        let _infallible = write!(text, "\nGoals of qmesh:\n\n{goals}\n");
    }
    for line in remarks(cells).into_iter().chain(titles(cells)) {
        let _infallible = write!(text, "\n{line}");
    }
    text
}

/// Prints to standard output.
pub(crate) fn print(text: &str) -> Result<()> {
    Ok(writeln!(io::stdout(), "{text}")?)
}

fn figures(cells: &[Cell]) -> Table {
    let mut table = empty_table(
        &["", "system"],
        &["ops/s", "p50 µs", "p99 µs", "p999 µs", "MB/s", "CPU µs/op", "RSS MB"],
    );
    for Cell { system, scenario, figures, .. } in cells {
        table.add_row([
            (*scenario).to_owned(),
            (*system).to_owned(),
            format_optional(figures.ops_per_s, rate),
            format_optional(figures.p50_us, amount),
            format_optional(figures.p99_us, amount),
            format_optional(figures.p999_us, amount),
            format_optional(figures.mb_per_s, amount),
            format_optional(figures.cpu_us_per_op, amount),
            format_optional(figures.rss_mb, amount),
        ]);
    }
    table
}

/// The cells with a fixed rate, and whether the generator kept it. `None` if there are none.
fn paced(cells: &[Cell]) -> Option<Table> {
    let mut table = empty_table(
        &["", "system"],
        &["offered/s", "p50 µs", "p99 µs", "start delay p50 µs", "start delay p99 µs", "rate"],
    );
    for Cell { system, scenario, figures, .. } in cells {
        let Some(achieved) = figures.achieved_min else { continue };
        table.add_row([
            (*scenario).to_owned(),
            (*system).to_owned(),
            format_optional(figures.offered_per_s, rate),
            format_optional(figures.p50_us, amount),
            format_optional(figures.p99_us, amount),
            format_optional(figures.start_delay_p50_us, amount),
            format_optional(figures.start_delay_p99_us, amount),
            match achieved {
                ACHIEVED_MIN.. => "kept".to_owned(),
                _ => format!("MISSED: {}% at worst", amount(achieved * 100.0)),
            },
        ]);
    }
    (!table.is_empty()).then_some(table)
}

/// The figures of each cell, divided by those of the baseline in the same scenario. `None` if there
/// is no such pair.
fn ratios(cells: &[Cell]) -> Option<Table> {
    let mut table = empty_table(&["", "system"], &["ops/s", "p50", "p99", "CPU/op", "RSS", "idle"]);
    for cell in cells.iter().filter(|cell| cell.system != BASELINE) {
        let Some(base) = cells.iter().find(|base| base.system == BASELINE && base.scenario == cell.scenario)
        else {
            continue;
        };
        let ratio = |figure: fn(&Figures) -> Option<f64>| {
            format_optional(figure(&cell.figures).zip(figure(&base.figures)).map(|(a, b)| a / b), times)
        };
        table.add_row([
            cell.scenario.to_owned(),
            cell.system.to_owned(),
            ratio(|figures| figures.ops_per_s),
            ratio(|figures| figures.p50_us),
            ratio(|figures| figures.p99_us),
            ratio(|figures| figures.cpu_us_per_op),
            ratio(|figures| figures.rss_mb),
            ratio(|figures| figures.idle_kb),
        ]);
    }
    (!table.is_empty()).then_some(table)
}

/// The goals that this run measured, and whether they were reached.
fn goals(verdicts: &[Verdict]) -> Option<Table> {
    let mut table = empty_table(&["", "goal"], &["measured", ""]);
    for Verdict { scenario, goal, reached } in verdicts {
        if let Some((value, is_reached)) = *reached {
            let verdict = if is_reached { "reached" } else { "NOT REACHED" };
            table.add_row([*scenario, goal, &amount(value), verdict]);
        }
    }
    (!table.is_empty()).then_some(table)
}

/// Returns one line for each figure that only a few cells have.
fn remarks(cells: &[Cell]) -> Vec<String> {
    let mut lines = Vec::new();
    for Cell { system, scenario, figures, delivery } in cells {
        let mut remark = |text: String| lines.push(format!("{scenario} {system}: {text}"));
        if let Some(delivery) = delivery {
            remark(format!(
                "received {} of {} sent, {} order breaks",
                delivery.received, delivery.sent, delivery.order_breaks
            ));
        }
        if let Some((sender, receiver)) = figures.sender_growth_mb.zip(figures.receiver_growth_mb) {
            let (sender, receiver) = (amount(sender), amount(receiver));
            remark(format!("the sender grew by {sender} MB, the receiver by {receiver} MB"));
        }
        if let Some(bulk) = figures.bulk_mb_per_s {
            remark(format!("the other stream moved {} MB/s", amount(bulk)));
        }
        if let Some(idle) = figures.idle_kb {
            remark(format!("{} KB each", amount(idle)));
        }
    }
    lines
}

fn titles(cells: &[Cell]) -> impl Iterator<Item = String> {
    SCENARIOS
        .iter()
        .filter(|scenario| cells.iter().any(|cell| cell.scenario == scenario.id))
        .map(|scenario| format!("{}: {}", scenario.id, scenario.title))
}

/// Creates an empty table with left-aligned text columns, then right-aligned number columns.
fn empty_table(texts: &[&str; 2], numbers: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN).set_header([texts, numbers].concat());
    for column in table.column_iter_mut().skip(texts.len()) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

fn format_optional(value: Option<f64>, show: fn(f64) -> String) -> String {
    value.map_or_else(|| NONE.to_owned(), show)
}

pub(crate) fn rate(value: f64) -> String {
    match value {
        1e6.. => format!("{:.2}M", value / 1e6),
        1e3.. => format!("{:.1}k", value / 1e3),
        _ => format!("{value:.0}"),
    }
}

/// Formats a number with three significant digits.
pub(crate) fn amount(value: f64) -> String {
    match value.abs() {
        100.0.. => format!("{value:.0}"),
        10.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

fn times(ratio: f64) -> String {
    format!("{}x", amount(ratio))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{Delivery, Sample};

    fn cell(system: &'static str, ops_per_s: f64, p50_us: Option<f64>) -> Cell {
        let figures = Figures { ops_per_s: Some(ops_per_s), p50_us, ..Figures::default() };
        Cell { system, scenario: "calls64", figures, delivery: None }
    }

    #[test]
    fn figures_are_rounded_and_abbreviated() {
        assert_eq!([rate(23_990_000.0), rate(806_100.0), rate(12.3)], ["23.99M", "806.1k", "12"]);
        assert_eq!(
            [amount(577.4), amount(57.75), amount(0.162), amount(-12.34)],
            ["577", "57.8", "0.16", "-12.3"]
        );
    }

    #[test]
    fn ratios_relate_to_the_baseline_of_the_same_scenario() {
        let cells = [cell(BASELINE, 200.0, Some(10.0)), cell("other", 50.0, Some(25.0))];
        let table = ratios(&cells).unwrap().to_string();
        assert!(table.contains("0.25x") && table.contains("2.50x") && !table.contains(BASELINE), "{table}");
        assert!(ratios(&cells[1..]).is_none());
    }

    #[test]
    fn a_goal_is_shown_when_it_was_measured() {
        let cells = [cell(BASELINE, 200.0, None), cell("qmesh", 150.0, None)];
        let table = goals(&goals::judge(&cells)).unwrap().to_string();
        assert!(table.contains("0.75") && table.contains("NOT REACHED"), "{table}");
        assert!(!table.contains("tarpc"), "{table}");
        assert!(goals(&goals::judge(&cells[1..])).is_none());
    }

    #[test]
    fn a_rate_that_one_round_missed_is_reported() {
        let table = |rounds: [f64; 3]| {
            let figures =
                rounds.map(|achieved| Figures { achieved_min: Some(achieved), ..Figures::default() });
            let figures = Figures::median(&figures.map(|figures| Sample { figures, delivery: None }));
            paced(&[Cell { figures, ..cell("other", 1.0, None) }]).unwrap().to_string()
        };
        assert!(table([1.0, 0.8, 1.0]).contains("MISSED: 80.0% at worst"));
        assert!(table([1.0, 0.999, 1.0]).contains("kept"));
        assert!(paced(&[cell("other", 1.0, None)]).is_none());
    }

    #[test]
    fn losses_and_order_breaks_are_reported() {
        let delivery = Delivery { sent: 10, received: 9, order_breaks: 2 };
        let cells = [Cell { delivery: Some(delivery), ..cell("other", 1.0, None) }];
        assert_eq!(remarks(&cells), ["calls64 other: received 9 of 10 sent, 2 order breaks"]);
    }

    #[test]
    fn a_cell_is_one_flat_json_object() {
        let keys = |cell: &Cell| {
            let json = serde_json::to_value(cell).unwrap();
            assert!(json["p50_us"].is_null());
            let mut keys: Vec<_> = json.as_object().unwrap().keys().cloned().collect();
            keys.sort_unstable();
            keys.join(" ")
        };
        let plain = "cpu_us_per_op mb_per_s ops_per_s p50_us p999_us p99_us rss_mb scenario system";
        assert_eq!(keys(&cell("other", 1.0, None)), plain);
        let sent = Cell { delivery: Some(Delivery::default()), ..cell("other", 1.0, None) };
        let sent = keys(&sent);
        assert!(["sent", "received", "order_breaks"].iter().all(|key| sent.contains(key)), "{sent}");
    }
}
