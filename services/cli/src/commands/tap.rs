//! `qmesh tap`: prints calls as they are made.

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal as _},
    process::ExitCode,
    time::Duration,
};

use qmesh::{
    __cli::local_time,
    Failure, Reason,
    diagnostics::{ControlClient, ControlError, Tap, Tapped},
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, Columns, OutputFormat, Printer, Shade, notice},
    text,
};
use serde_json::json;
use tokio::time::sleep;

use crate::{commands::services, connect::Target};

/// Arguments of `qmesh tap`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Only calls of this service (default: all services).
    #[arg(value_name = "SERVICE")]
    service: Option<String>,
    /// Same as SERVICE, for consistency with other commands.
    #[arg(long = "service", value_name = "SERVICE", conflicts_with = "service")]
    only: Option<String>,
    /// Only calls that did not return a value: failures of the mesh, and errors of the service.
    #[arg(long)]
    failed: bool,
    /// Show the arguments as well, if the nodes allow it (`--show-payloads`).
    #[arg(long)]
    payload: bool,
    /// Stop after COUNT calls (default: never).
    #[arg(short = 'n', long, value_name = "COUNT")]
    count: Option<u64>,
    #[command(flatten)]
    target: Target,
}

/// Long-poll timeout of one query.
const POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval between queries. Calls within one interval are printed in chronological order.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The read position on each node.
#[derive(Debug, Default)]
struct TapState {
    /// The sequence number to resume after, by node.
    cursors: BTreeMap<String, u64>,
    /// Nodes whose query failed, with the reason. Each reason is printed once.
    unavailable: BTreeMap<String, String>,
}

/// Prints the calls of all nodes until interrupted, or until the count is reached.
///
/// # Errors
/// No node responds, or all nodes refuse to show their calls.
pub(crate) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let mut client = args.target.connect().await?;
    let mut service = args.service.clone().or_else(|| args.only.clone()).unwrap_or_default();
    if !service.is_empty() {
        match services::find(&mut client, &service).await? {
            Ok(name) => service = name,
            Err(missing) => notice(&missing.describe(&service), output),
        }
    }
    let (mut state, mut printer, mut remaining) = (TapState::default(), Printer::default(), args.count);
    let mut columns = Columns::default();
    let waiting =
        format!("waiting for calls; press Ctrl-C to stop; to explain one: {} why TRACE", text::program());
    output::notice_on_terminal(&waiting, output);
    let mut are_headings_printed = !io::stdout().is_terminal();
    loop {
        let query = || Query { service: &service, cursors: state.cursors.clone(), args: &args };
        let taps = match poll(&mut client, query()).await {
            Ok(taps) => taps,
            Err(error) => {
                client = args.target.reconnect(error, output).await?;
                poll(&mut client, query()).await?
            }
        };
        let update = state.record_responses(taps)?;
        for (node, missed) in &update.missed {
            if !print(&mut printer, output, &json!({ "node": node, "missed": missed }), || {
                missed_line(node, *missed)
            })
            .await?
            {
                return Ok(ExitCode::SUCCESS);
            }
        }
        for (node, why) in &update.unavailable {
            let unavailable = json!({ "node": node, "silent": why });
            if !print(&mut printer, output, &unavailable, || {
                output::shaded(&format!("{node} shows no calls: {why}"), Shade::Warning)
            })
            .await?
            {
                return Ok(ExitCode::SUCCESS);
            }
        }
        // Repeat the headings when a column widens, so that rows stay aligned with them.
        let is_wider = update.calls.iter().fold(false, |wider, call| widen(&mut columns, call) | wider);
        are_headings_printed &= !is_wider || !io::stdout().is_terminal();
        if !are_headings_printed && !update.calls.is_empty() && output == OutputFormat::Table {
            are_headings_printed = true;
            printer.line(&headings(&mut columns)).await?;
        }
        for call in &update.calls {
            if remaining == Some(0) {
                break;
            }
            remaining = remaining.map(|remaining| remaining - 1);
            if !print(&mut printer, output, call, || line(call, &columns)).await? {
                return Ok(ExitCode::SUCCESS);
            }
        }
        if remaining == Some(0) {
            client.close().await;
            return Ok(ExitCode::SUCCESS);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The responses of all nodes, by name.
type Taps = BTreeMap<String, Result<Tap, Failure>>;

/// A query for the next calls.
struct Query<'a> {
    /// The service name, or an empty string for all services.
    service: &'a str,
    cursors: BTreeMap<String, u64>,
    args: &'a Args,
}

async fn poll(client: &mut ControlClient, query: Query<'_>) -> Result<Taps, ControlError> {
    let Query { service, cursors, args } = query;
    if args.failed {
        client.tap_failures_everywhere(service, cursors, args.payload, POLL_TIMEOUT).await
    } else {
        client.tap_everywhere(service, cursors, args.payload, POLL_TIMEOUT).await
    }
}

/// Prints a line or a value. Returns `false` if standard output was closed.
async fn print(
    printer: &mut Printer,
    output: OutputFormat,
    json: &impl serde::Serialize,
    line: impl FnOnce() -> String,
) -> anyhow::Result<bool> {
    Ok(match output {
        OutputFormat::Json => printer.json(json).await?,
        OutputFormat::Table => printer.line(&output::wrapped(&line())).await?,
    })
}

/// The changes since the last query.
#[derive(Debug, Default)]
struct Update {
    /// The new calls, in chronological order.
    calls: Vec<Tapped>,
    /// The number of calls that each node dropped.
    missed: Vec<(String, u64)>,
    /// Nodes that have stopped reporting calls, with the reason.
    unavailable: Vec<(String, String)>,
}

impl TapState {
    /// Processes the responses of all nodes, and returns the changes.
    ///
    /// # Errors
    /// Every node refuses the query.
    fn record_responses(&mut self, taps: Taps) -> Result<Update, Problem> {
        let mut update = Update::default();
        let all = taps.len();
        let mut refusals = Vec::new();
        for (node, tap) in taps {
            match tap {
                Ok(tap) => {
                    self.unavailable.remove(&node);
                    if tap.missed > 0 {
                        update.missed.push((node.clone(), tap.missed));
                    }
                    update.calls.extend(tap.calls);
                    self.cursors.insert(node, tap.next);
                }
                Err(failure) => {
                    let why = failure.detail().to_owned();
                    if self.unavailable.insert(node.clone(), why.clone()).as_ref() != Some(&why) {
                        update.unavailable.push((node, why));
                    }
                    refusals.push(failure);
                }
            }
        }
        let is_refused = refusals.iter().all(|failure| failure.reason() == Reason::Refused);
        if let Some(refusal) = refusals.first().filter(|_| refusals.len() == all && is_refused) {
            return Err(Problem::new(Exit::NotExecuted, refusal.detail().to_owned())
                .hint("to show arguments, start the nodes with --show-payloads")
                .add_hint("calls without their arguments can always be shown: omit --payload"));
        }
        update.calls.sort_by_key(|call| call.unix_ms);
        Ok(update)
    }
}

fn missed_line(node: &str, missed: u64) -> String {
    output::shaded(&format!("{missed} more calls on {node} arrived too quickly to be shown"), Shade::Faint)
}

/// Returns the cells that precede the duration in a call's row. The columns match those of `qmesh trace`.
fn cells(call: &Tapped) -> [String; 5] {
    let trace = call.trace.iter().flat_map(|trace| trace.chars().take(text::TRACE_CHARS)).collect();
    let from = match &*call.from {
        "" => call.caller.clone(),
        client if client.starts_with("client/") => client.to_owned(),
        service => format!("{} {service}", call.caller),
    };
    let to = if call.node.is_empty() { "nowhere".to_owned() } else { call.node.clone() };
    let at = local_time::time_of_day(call.unix_ms);
    [trace, at, format!("{}/{}", call.service, call.method), from, to]
}

/// Makes the columns wide enough for a call. Returns whether one became wider.
fn widen(columns: &mut Columns, call: &Tapped) -> bool {
    cells(call).iter().enumerate().fold(false, |wider, (column, cell)| columns.widen(column, cell) || wider)
}

/// Formats the headings, and widens the columns to fit them.
fn headings(columns: &mut Columns) -> String {
    let mut line = String::new();
    for (column, heading) in ["TRACE", "AT", "CALL", "FROM", "TO"].into_iter().enumerate() {
        columns.widen(column, heading);
        line.push_str(&format!("{heading}{}  ", columns.gap(column, heading)));
    }
    output::shaded(&format!("{line}{:>6}  ENDED", "TOOK"), Shade::Faint)
}

/// Formats a call as one line.
fn line(call: &Tapped, columns: &Columns) -> String {
    let shades = [Shade::Faint, Shade::Faint, Shade::Name, Shade::Plain, Shade::Plain];
    let mut line = String::new();
    for (column, (cell, shade)) in cells(call).iter().zip(shades).enumerate() {
        line.push_str(&format!("{}{}  ", output::shaded(cell, shade), columns.gap(column, cell)));
    }
    let shade = if call.status == "ok" { Shade::Good } else { Shade::Bad };
    let outcome = output::shaded(&call.status.replace('_', " "), shade);
    line.push_str(&format!("{:>6}  {outcome}", text::duration_us(call.duration_us)));
    if let Some(payload) = &call.payload {
        line.push_str(&format!("  {payload}"));
    }
    if let Some(why) = &call.payload_missing {
        line.push_str(&output::shaded(&format!("  (no arguments: {why})"), Shade::Faint));
    }
    if !call.detail.is_empty() {
        line.push_str(&output::shaded(&format!("  {}", text::escaped(&call.detail)), Shade::Faint));
    }
    line
}

#[cfg(test)]
mod tests {
    use qmesh::Outcome;

    use super::*;

    fn tap(next: u64, missed: u64, unix_ms: &[u64]) -> Tap {
        let calls = unix_ms.iter().map(|unix_ms| {
            json!({
                "seq": 1, "unix_ms": unix_ms, "service": "s.S", "method": "m", "caller": "a", "from": "s.R",
                "node": "b", "status": "ok", "detail": "", "duration_us": 1200, "trace": null, "payload": {"n": 1},
            })
        });
        let calls: Vec<_> = calls.collect();
        serde_json::from_value(json!({ "calls": calls, "missed": missed, "next": next })).unwrap()
    }

    fn refused(reason: Reason) -> Result<Tap, Failure> {
        Err(Failure::new(Outcome::NotExecuted, reason, "no"))
    }

    #[test]
    fn calls_of_all_nodes_are_sorted_by_time() {
        let mut state = TapState::default();
        let taps =
            [("a", Ok(tap(7, 0, &[10, 30]))), ("b", Ok(tap(9, 4, &[20]))), ("c", refused(Reason::Refused))];
        let taps = taps.map(|(node, tap)| (node.to_owned(), tap));
        let update = state.record_responses(taps.clone().into()).unwrap();
        assert_eq!(update.calls.iter().map(|call| call.unix_ms).collect::<Vec<_>>(), [10, 20, 30]);
        assert_eq!(update.missed, [("b".to_owned(), 4)]);
        assert_eq!(update.unavailable, [("c".to_owned(), "no".to_owned())]);
        assert_eq!(state.cursors, BTreeMap::from([("a".to_owned(), 7), ("b".to_owned(), 9)]));
        assert_eq!(
            state.record_responses(taps.into()).unwrap().unavailable,
            [],
            "a refusal is reported once"
        );
    }

    #[test]
    fn a_tap_fails_if_all_nodes_reject_it() {
        let mut state = TapState::default();
        assert!(state.record_responses([("a".to_owned(), refused(Reason::Refused))].into()).is_err());
        assert!(state.record_responses([("a".to_owned(), refused(Reason::Overloaded))].into()).is_ok());
    }

    #[test]
    fn a_call_is_one_line() {
        let call = &tap(1, 0, &[1_000]).calls[0];
        // Strip the colours, which are present if the test runs on a terminal.
        let mut plain = line(call, &Columns::default());
        while let Some((before, rest)) = plain.split_once('\u{1b}') {
            let (_, rest) = rest.split_once('m').unwrap();
            plain = format!("{before}{rest}");
        }
        let at = local_time::time_of_day(1000);
        assert_eq!(plain, format!(r#"  {at}  s.S/m  a s.R  b   1.2ms  ok  {{"n":1}}"#));
    }
}
