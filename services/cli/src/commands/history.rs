//! `qmesh history`: shows the last hour of the mesh, or of one service.

use std::{io, process::ExitCode, time::Duration};

use qmesh::{
    __cli::local_time,
    diagnostics::history::{CallRow, History, HistoryRequest},
};
use qmesh_terminal::{
    output::{self, OutputFormat, Shade, Table, TableCell, bold, faint},
    text,
};

use crate::{connect::Target, parse::durations};

/// The number of bars in a chart.
const BARS: u32 = 30;
const BAR_GLYPHS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// The number of keys and of the latest changes that are printed.
const LISTED_MAX: usize = 10;

/// Arguments of `qmesh history`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Show the methods and the busiest keys of this service.
    #[arg(value_name = "SERVICE")]
    service: Option<String>,
    /// How far to look back, at most an hour.
    #[arg(long, default_value = "1h", value_parser = durations::parse_seconds, value_name = "DURATION")]
    since: Duration,
    #[command(flatten)]
    target: Target,
}

/// Shows the history.
///
/// # Errors
/// No node responds.
pub(crate) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let since = args.since.min(HistoryRequest::default().since);
    let request = HistoryRequest { service: args.service, since, step: since / BARS };
    let mut client = args.target.connect().await?;
    let history = client.history(&request).await;
    client.close().await;
    let history = history?;
    if output == OutputFormat::Json {
        output::json(&history)?;
    } else {
        print_calls(&history, if request.service.is_some() { "METHOD" } else { "SERVICE" })?;
        print_lists(&history)?;
    }
    for (node, why) in &history.silent {
        output::notice(&format!("the part of {node} is missing: {why}"), output);
    }
    Ok(ExitCode::SUCCESS)
}

fn print_calls(history: &History, heading: &str) -> io::Result<()> {
    if history.rows.is_empty() {
        return output::line(format!("no calls since {}", time(history.from_unix_ms)));
    }
    let mut table = Table::new([heading, "CALLS", "FAILED", "P50", "MAX P99", "RATE"]).droppable(&["RATE"]);
    for row in &history.rows {
        let latency =
            |us: Option<u64>| TableCell::new(us.map(text::duration_us).unwrap_or_default(), Shade::Plain);
        table.row([
            TableCell::new(text::escaped(&row.name), Shade::Name),
            TableCell::new(row.sum.calls.to_string(), Shade::Plain),
            TableCell::new(
                row.sum.failed.to_string(),
                if row.sum.failed > 0 { Shade::Bad } else { Shade::Plain },
            ),
            latency(row.sum.p50_us),
            latency(row.sum.p99_us),
            TableCell::new(chart(history, row), Shade::Plain),
        ]);
    }
    table.print()
}

/// Draws the calls of each step.
fn chart(history: &History, row: &CallRow) -> String {
    let top = row.points.iter().map(|point| point.calls).max().unwrap_or(0).max(1);
    let bar = |step: u64| {
        let start = history.from_unix_ms + step * history.step_ms;
        let point = row.points.iter().find(|point| point.unix_ms == start && point.calls > 0)?;
        let height = u128::from(point.calls) * (BAR_GLYPHS.len() as u128 - 1) / u128::from(top);
        BAR_GLYPHS.get(usize::try_from(height).ok()?).copied()
    };
    let last_step = (history.to_unix_ms - history.from_unix_ms) / history.step_ms;
    (0..=last_step).map(|step| bar(step).unwrap_or('·')).collect()
}

fn print_lists(history: &History) -> io::Result<()> {
    let incidents = history.incidents.iter().map(|incident| {
        (format!("{} to {}", time(incident.from_unix_ms), time(incident.to_unix_ms)), &incident.text)
    });
    print_list("What went wrong", incidents.collect())?;
    let marks = history.marks.iter().skip(history.marks.len().saturating_sub(LISTED_MAX));
    print_list("Changes", marks.map(|mark| (time(mark.unix_ms), &mark.text)).collect())?;
    // Without a service, the history has only the hot keys, which are incidents.
    let keys = history.keys.iter().filter(|_| !history.total.name.is_empty()).take(LISTED_MAX);
    print_list(
        "Busiest keys",
        keys.filter_map(|it| Some((format!("about {:>7} calls", it.calls), it.key.as_ref()?))).collect(),
    )
}

fn print_list(title: &str, items: Vec<(String, &String)>) -> io::Result<()> {
    if !items.is_empty() {
        output::line(format!("\n{}", bold(title)))?;
    }
    for (label, item) in items {
        output::line(format!("{}  {}", faint(&label), text::escaped(item)))?;
    }
    Ok(())
}

/// The time of day, to the second.
fn time(unix_ms: u64) -> String {
    let exact = local_time::time_of_day(unix_ms);
    exact.split('.').next().unwrap_or_default().to_owned()
}
