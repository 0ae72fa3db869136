//! `qmesh trace`: lists retained slow and failed calls, or shows one trace as a waterfall across all nodes.

pub(super) mod retained;
mod selection;
mod waterfall;

use std::{cmp::Reverse, collections::BTreeSet, process::ExitCode, time::Duration};

use jiff::Timestamp;
use qmesh::{
    __cli::local_time,
    HumanDuration,
    diagnostics::{ControlClient, TraceFilter, TraceInfo, TraceRow},
};
use qmesh_terminal::{
    output::{self, OutputFormat, Shade, Table, TableCell, faint, notice},
    text,
};

use selection::select;
use waterfall::Detail;

use crate::{
    connect::Target,
    parse::{durations, moments, names, one_of::OneOf, trace_id},
};

/// Maximum characters of a key in the list.
const KEY_CHARS: usize = 24;
/// Maximum characters of a failure's code and text in the list.
const CAUSE_CHARS: usize = 60;

/// Arguments of `qmesh trace`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  qmesh trace                                 failed, or slower than 100ms
  qmesh trace --all --service echo.Echo       all traces of a service
  qmesh trace --outcome deadline_exceeded     calls with this outcome
  qmesh trace --by-key ada --text checksum    failures of an entity, by text
  qmesh trace --since 14:30 --until 14:35     failed or slow at that time
  qmesh trace 3f2a91                          one trace, across all nodes
  qmesh trace 3f2a91 --spans                  with attempts, queues and handlers
  qmesh why 3f2a91                            how the call was routed

Nodes keep recent traces in memory for a while. Slow and failed traces are kept longer, as are traces from \
`qmesh call`, which prints its trace id on failure. --method, --by-key and --text match nested calls too.

FROM is the node that made the call. `qmesh call` asks a node to call for it; `qmesh why` names both.")]
pub(crate) struct Args {
    /// A trace id, or a prefix of one.
    #[arg(value_name = "ID", value_parser = trace_id::parse)]
    id: Option<String>,
    /// Unfold each call of the trace into its attempts, queue and handler.
    #[arg(long, requires = "id")]
    spans: bool,
    /// Only calls of this service.
    #[arg(long, conflicts_with = "id")]
    service: Option<String>,
    /// Only calls of this method.
    #[arg(long, conflicts_with = "id")]
    method: Option<String>,
    /// Only calls of the entity with this key.
    #[arg(long, value_name = "KEY", conflicts_with = "id")]
    by_key: Option<String>,
    /// Only calls whose error or log events contain this text.
    #[arg(long, conflicts_with = "id")]
    text: Option<String>,
    /// Only calls with this outcome: ok, failed, service_error, mesh_failure, or a reason such as
    /// deadline_exceeded.
    #[arg(long, conflicts_with = "id", value_parser = OneOf(TraceFilter::OUTCOMES), hide_possible_values = true)]
    outcome: Option<String>,
    /// Only calls that took at least this long, for example 250ms; a bare number is seconds.
    #[arg(long, value_parser = durations::parse_seconds, value_name = "DURATION", conflicts_with = "id")]
    #[arg(allow_hyphen_values = true)]
    slower: Option<Duration>,
    /// Only calls that took at most this long.
    #[arg(long, value_parser = durations::parse_seconds, value_name = "DURATION", conflicts_with = "id")]
    #[arg(allow_hyphen_values = true)]
    faster: Option<Duration>,
    /// Only calls after this time: a duration such as 10m, a time such as 14:30, or a date and time.
    #[arg(long, value_parser = moments::parse_moment, value_name = "WHEN", conflicts_with = "id")]
    since: Option<Timestamp>,
    /// Only calls before this time, which is written like that of --since.
    #[arg(long, value_parser = moments::parse_moment, value_name = "WHEN", conflicts_with = "id")]
    until: Option<Timestamp>,
    /// Include fast calls that succeeded.
    #[arg(long, conflicts_with = "id")]
    all: bool,
    /// Maximum number of calls to list, newest first.
    #[arg(
        short = 'n',
        long,
        alias = "max",
        default_value_t = 20,
        value_name = "COUNT",
        conflicts_with = "id"
    )]
    count: u32,
    #[command(flatten)]
    target: Target,
}

/// Shows a trace, or lists traces.
///
/// # Errors
/// No node responds, or no node has retained the trace.
pub(crate) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let mut client = args.target.connect().await?;
    let done = match &args.id {
        Some(id) => {
            show(&mut client, id, if args.spans { Detail::Spans } else { Detail::Calls }, output).await
        }
        None => list(&mut client, &args, output).await,
    };
    client.close().await;
    done.map(|()| ExitCode::SUCCESS)
}

async fn show(
    client: &mut ControlClient,
    id: &str,
    detail: Detail,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let spans = retained::spans(client, id, output).await?;
    match output {
        OutputFormat::Json => output::json(&spans)?,
        OutputFormat::Table => waterfall::print(&spans, detail)?,
    }
    Ok(())
}

async fn list(client: &mut ControlClient, args: &Args, output: OutputFormat) -> anyhow::Result<()> {
    let mut filter = args.filter();
    filter.service = match args.service.as_deref().filter(|typed| !typed.is_empty()) {
        Some(typed) => Some(resolve_service(client, typed, output).await?),
        None => None,
    };
    let has_filter = args.all || args.outcome.is_some() || args.slower.is_some() || args.faster.is_some();
    let filters = if has_filter { vec![filter] } else { filter.failed_or_slow().into() };
    let mut reports = Vec::new();
    for filter in &filters {
        reports.extend(retained::traces(client, filter, output).await?);
    }
    let count = usize::try_from(args.count).unwrap_or(usize::MAX);
    let selection = select(TraceRow::merge(reports), count, !has_filter);
    if output == OutputFormat::Json {
        // JSON output includes every node's report of these traces. If the list is truncated, the callers'
        // reports take priority.
        let calls = selection.traces.iter().map(|row| &row.call);
        let mut all: Vec<_> = calls.chain(selection.traces.iter().flat_map(|row| &row.others)).collect();
        all.truncate(count);
        all.sort_by_key(|call| Reverse(call.unix_us));
        return Ok(output::json(&all)?);
    }
    if selection.traces.is_empty() {
        let none = match args.slower {
            Some(slower) => format!("no traced call took {} or longer", HumanDuration(slower)),
            None if has_filter => "no traced call matches".to_owned(),
            None if args.is_search() => {
                "no failed or slow call matches; search the others with --all".to_owned()
            }
            None => "no traced call failed or took 100ms or more; list the others with --all".to_owned(),
        };
        return Ok(output::line(faint(&none))?);
    }
    let headings = ["TRACE", "AT", "CALL", "FROM", "TO", "TOOK", "ENDED", "KEY", "CAUSE"];
    let mut table = Table::new(headings).droppable(&["AT", "FROM", "TO", "TOOK"]);
    for trace in &selection.traces {
        table.row(row(&trace.call));
    }
    table.print()?;
    if selection.has_more {
        let more = args.count.saturating_mul(5);
        output::line(faint(&format!("\nto show older calls: -n {more}")))?;
    }
    output::prose(faint(&format!("\nshow a trace: {} trace ID; explain it: {0} why ID", text::program())))?;
    Ok(())
}

impl Args {
    /// The filter, without its service.
    fn filter(&self) -> TraceFilter {
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let mut filter = TraceFilter::default();
        filter.method.clone_from(&self.method);
        filter.key.clone_from(&self.by_key);
        filter.text.clone_from(&self.text);
        filter.outcome.clone_from(&self.outcome);
        filter.min_ms = self.slower.map_or(0, millis);
        filter.max_ms = self.faster.map(millis);
        filter.from_unix_us = self.since.map(unix_us);
        filter.to_unix_us = self.until.map(unix_us);
        // Request one more call than will be shown, to detect whether the list is truncated.
        filter.max = self.count.saturating_add(1);
        filter
    }

    const fn is_search(&self) -> bool {
        self.method.is_some() || self.by_key.is_some() || self.text.is_some() || self.until.is_some()
    }
}

fn unix_us(moment: Timestamp) -> u64 {
    u64::try_from(moment.as_microsecond()).unwrap_or_default()
}

/// Resolves the full name of a service that is running or appears in a retained call.
async fn resolve_service(
    client: &mut ControlClient,
    typed: &str,
    output: OutputFormat,
) -> anyhow::Result<String> {
    let mut known: BTreeSet<_> = client.services().await?.into_iter().map(|service| service.name).collect();
    if let Ok(name) = names::resolve("service", typed, &known) {
        return Ok(name);
    }
    let mut all = TraceFilter::default();
    all.max = u32::MAX;
    known.extend(retained::traces(client, &all, output).await?.into_iter().map(|call| call.service));
    match names::resolve("service", typed, &known) {
        // With JSON output, an unknown service gives an empty list instead of an error.
        Err(unknown) if output == OutputFormat::Json => {
            notice(&unknown.to_string(), output);
            Ok(typed.to_owned())
        }
        found => Ok(found?),
    }
}

fn row(call: &TraceInfo) -> [TableCell; 9] {
    let brief =
        |text: &str, width| text::shortened(&text::escaped(text.lines().next().unwrap_or_default()), width);
    let shade = match &*call.status {
        "ok" => Shade::Good,
        "service_error" => Shade::Warning,
        _ => Shade::Bad,
    };
    let (node, peer) = (call.node.clone(), call.peer.clone().unwrap_or_default());
    let (from, to) = if call.is_from_caller() { (node, peer) } else { (peer, node) };
    [
        TableCell::new(call.trace.chars().take(text::TRACE_CHARS).collect(), Shade::Name),
        TableCell::new(local_time::second(call.unix_us / 1000), Shade::Faint),
        TableCell::new(format!("{}/{}", call.service, call.method), Shade::Plain),
        TableCell::new(from, Shade::Plain),
        TableCell::new(to, Shade::Plain),
        TableCell::new(text::duration_us(call.duration_us), Shade::Plain),
        TableCell::new(call.status.replace('_', " "), shade),
        TableCell::new(brief(call.key.as_deref().unwrap_or_default(), KEY_CHARS), Shade::Plain),
        TableCell::new(brief(&call.cause(), CAUSE_CHARS), Shade::Plain),
    ]
}
