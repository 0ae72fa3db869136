//! `qmesh events`: prints past mesh events and, with `--follow`, new ones.

mod merge;

use std::{collections::BTreeSet, io, process::ExitCode, time::Duration};

use jiff::Timestamp;
use qmesh::{
    __cli::local_time,
    diagnostics::{ControlClient, ControlError, Happened, MeshEvent, Severity},
};
use qmesh_terminal::output::{self, Columns, OutputFormat, Shade, coloured, has_colours, notice};
use tokio::time::sleep;

use self::merge::EventMerger;
use crate::{
    connect::Target,
    parse::{moments, names, one_of::OneOf},
};

/// Arguments of `qmesh events`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Keep printing new events until interrupted.
    #[arg(short, long)]
    follow: bool,
    /// Show only the latest COUNT events (default: all retained events).
    #[arg(short = 'n', long, alias = "last", value_name = "COUNT")]
    count: Option<usize>,
    /// Only events after this time: a duration such as 10m, a time such as 14:30, or a date and time.
    #[arg(long, value_parser = moments::parse_moment, value_name = "WHEN")]
    since: Option<Timestamp>,
    /// Only events of these kinds, for example session_down,died.
    #[arg(long, value_name = "KIND", value_delimiter = ',', value_parser = OneOf(MeshEvent::KINDS), hide_possible_values = true)]
    kind: Vec<String>,
    /// Only events reported by this node or about it.
    #[arg(long, value_name = "NAME")]
    of: Option<String>,
    /// Only events of this service.
    #[arg(long, value_name = "SERVICE")]
    service: Option<String>,
    /// Only warnings and errors.
    #[arg(short, long)]
    warnings: bool,
    /// Also show the start of qmesh's internal services, as --kind, --service and JSON output do.
    #[arg(long)]
    internal: bool,
    #[command(flatten)]
    target: Target,
}

/// Interval between polls for new events.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of consecutive queries while events keep arriving.
const QUERIES_MAX: usize = 64;
/// Maximum number of unresponsive nodes to name. The rest are only counted.
const UNRESPONSIVE_NAMES_MAX: usize = 8;

/// Prints the events of all nodes in chronological order.
///
/// # Errors
/// No node responds.
pub(crate) async fn run(mut args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let mut client = args.target.connect().await?;
    let (mut merge, mut columns) = (EventMerger::new(), Columns::default());
    let mut known = read_new(&mut client, &mut merge, output).await?;
    warn_of_unresponsive(&merge, output);
    args.resolve_names(&mut client, &known, output).await?;
    args.internal |= output == OutputFormat::Json || args.service.is_some() || !args.kind.is_empty();
    known.retain(|entry| args.matches_filters(entry));
    let skipped = args.count.map_or(0, |last| known.len().saturating_sub(last));
    print(&known[skipped..], output, &mut columns)?;
    if known.len() == skipped {
        let none = if args.follow { "waiting for events; press Ctrl-C to stop" } else { "no event matches" };
        output::notice_on_terminal(none, output);
    }
    if args.follow {
        loop {
            sleep(POLL_INTERVAL).await;
            let mut unread = match read_new(&mut client, &mut merge, output).await {
                Ok(unread) => unread,
                Err(error) => {
                    client = args.target.reconnect(error, output).await?;
                    read_new(&mut client, &mut merge, output).await?
                }
            };
            unread.retain(|entry| args.matches_filters(entry));
            print(&unread, output, &mut columns)?;
        }
    }
    client.close().await;
    Ok(ExitCode::SUCCESS)
}

/// Fetches unread events from all nodes, and sorts them by time. A `Happened` is an event with its timestamp
/// and the node that observed it.
///
/// # Errors
/// The first query fails.
async fn read_new(
    client: &mut ControlClient,
    merge: &mut EventMerger,
    output: OutputFormat,
) -> Result<Vec<Happened>, ControlError> {
    let mut unread = Vec::new();
    // Limit the number of queries, since events may arrive as fast as they are read. The next call reads the
    // rest.
    for _query in 0..QUERIES_MAX {
        let more = match client.events_everywhere(merge.cursors(), merge.batch_size()).await {
            Ok(responses) => merge.record_responses(responses),
            Err(error) if unread.is_empty() => return Err(error),
            // Return the events read so far. The next call will report the error.
            Err(_) => break,
        };
        if more.is_empty() {
            break;
        }
        unread.extend(more);
    }
    for (node, missed) in merge.take_missed() {
        notice(&format!("{missed} events of {node} were lost: the node keeps only the latest"), output);
    }
    merge::sort_by_time(&mut unread);
    Ok(unread)
}

fn warn_of_unresponsive(merge: &EventMerger, output: OutputFormat) {
    let unresponsive = merge.unresponsive();
    for (node, why) in unresponsive.iter().take(UNRESPONSIVE_NAMES_MAX) {
        notice(&format!("{node} does not answer: {why}"), output);
    }
    if unresponsive.len() > UNRESPONSIVE_NAMES_MAX {
        notice(
            &format!("{} other nodes do not answer either", unresponsive.len() - UNRESPONSIVE_NAMES_MAX),
            output,
        );
    }
}

fn print(events: &[Happened], output: OutputFormat, columns: &mut Columns) -> anyhow::Result<()> {
    for entry in events {
        columns.widen(0, &entry.node);
    }
    for entry in events {
        match output {
            OutputFormat::Json => output::json(&entry.described())?,
            OutputFormat::Table => output::prose(line(entry, columns, has_colours(&io::stdout())))?,
        }
    }
    Ok(())
}

/// Formats an event as one line: time, node and description.
fn line(entry: &Happened, columns: &Columns, colours: bool) -> String {
    let at = local_time::date_and_time(entry.unix_ms);
    let shade = match entry.event.severity() {
        Severity::Error => Shade::Bad,
        Severity::Warning => Shade::Warning,
        _ if is_good_news(&entry.event) => Shade::Good,
        _ => Shade::Plain,
    };
    let mut line = format!(
        "{}  {}{}  {}",
        coloured(&at, Shade::Faint, colours),
        coloured(&entry.node, Shade::Name, colours),
        columns.gap(0, &entry.node),
        coloured(&entry.event.to_string(), shade, colours)
    );
    // `left_out` counts the earlier events of this kind that rate limiting dropped.
    if entry.left_out > 0 {
        let left_out = format!(" (and {} more of this kind before)", entry.left_out);
        line.push_str(&coloured(&left_out, Shade::Faint, colours));
    }
    line
}

const fn is_good_news(event: &MeshEvent) -> bool {
    matches!(
        event,
        MeshEvent::Started { .. }
            | MeshEvent::Joined { .. }
            | MeshEvent::SessionUp { .. }
            | MeshEvent::ServiceReady { .. }
            | MeshEvent::SeedAnswers { .. }
    )
}

// === impl Args ===

impl Args {
    /// Resolves the full names in the node and service filters. With `--follow`, unknown names are allowed,
    /// since they may appear later.
    ///
    /// # Errors
    /// There is no node or service of that name.
    async fn resolve_names(
        &mut self,
        client: &mut ControlClient,
        known: &[Happened],
        output: OutputFormat,
    ) -> anyhow::Result<()> {
        // An empty filter comes from an unset shell variable, and counts as none.
        for filter in [&mut self.of, &mut self.service] {
            filter.take_if(|typed| typed.is_empty());
        }
        if self.of.is_none() && self.service.is_none() {
            return Ok(());
        }
        let mut nodes: BTreeSet<String> = client.nodes().await?.into_iter().map(|node| node.name).collect();
        let mut services: BTreeSet<String> =
            client.services().await?.into_iter().map(|known| known.name).collect();
        for entry in known {
            nodes.insert(entry.node.clone());
            nodes.extend(entry.event.peer().map(str::to_owned));
            services.extend(entry.event.service().map(str::to_owned));
        }
        for (kind, typed, known) in [("node", &mut self.of, nodes), ("service", &mut self.service, services)]
        {
            let Some(name) = typed else { continue };
            match names::resolve(kind, name, &known) {
                Ok(resolved) => *name = resolved,
                Err(unknown) if self.follow => notice(&format!("{unknown} so far"), output),
                // With JSON output, an unknown name gives an empty result instead of an error.
                Err(unknown) if output == OutputFormat::Json => notice(&unknown.to_string(), output),
                Err(unknown) => return Err(unknown.into()),
            }
        }
        Ok(())
    }

    fn matches_filters(&self, entry: &Happened) -> bool {
        let event = &entry.event;
        let since = self.since.map_or(0, |since| u64::try_from(since.as_millisecond()).unwrap_or_default());
        let of = self.of.as_deref();
        (self.kind.is_empty() || self.kind.iter().any(|kind| kind == event.kind()))
            && of.is_none_or(|name| entry.node == name || event.peer() == Some(name))
            && self.service.as_deref().is_none_or(|service| event.service() == Some(service))
            && entry.unix_ms >= since
            && (self.internal || !entry.internal)
            && (!self.warnings || event.severity() != Severity::Info)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::json;

    use super::*;

    #[derive(Parser)]
    struct TestCommand {
        #[command(flatten)]
        args: Args,
    }

    fn entry(event: serde_json::Value) -> Happened {
        let mut all = json!({"seq": 1, "unix_ms": 1_764_137_525_250_u64, "node": "cellar"});
        all.as_object_mut().unwrap().extend(event.as_object().unwrap().clone());
        serde_json::from_value(all).unwrap()
    }

    #[test]
    fn filters_are_combined() {
        let died = entry(json!({"event": "died", "peer": "attic"}));
        let ready = entry(json!({"event": "service_ready", "service": "echo.Echo"}));
        for (typed, matches_died, matches_ready) in [
            (&["events"][..], true, true),
            (&["events", "--kind", "died,left"], true, false),
            (&["events", "--kind", "Service-Ready, left"], false, true),
            (&["events", "--since", "2025-11-26T06:12:05Z"], true, true),
            (&["events", "--since", "2025-11-26T06:12:06Z"], false, false),
            (&["events", "--of", "attic"], true, false),
            (&["events", "--of", "cellar"], true, true),
            (&["events", "--service", "echo.Echo"], false, true),
            (&["events", "-w"], true, false),
            (&["events", "--of", "attic", "--kind", "left"], false, false),
        ] {
            let TestCommand { args } = TestCommand::parse_from(typed);
            assert_eq!(
                (args.matches_filters(&died), args.matches_filters(&ready)),
                (matches_died, matches_ready),
                "{typed:?}"
            );
        }
        assert!(TestCommand::try_parse_from(["events", "--kind", "dead"]).is_err());
    }

    #[test]
    fn an_event_is_one_line_with_time_node_and_description() {
        let mut died = entry(json!({"event": "died", "peer": "attic"}));
        let mut columns = Columns::default();
        columns.widen(0, "lighthouse");
        let printed = line(&died, &columns, false);
        let (at, rest) = printed.split_at(local_time::date_and_time(died.unix_ms).len());
        assert_eq!(
            (at, rest),
            (&*local_time::date_and_time(died.unix_ms), "  cellar      attic died: it stopped responding")
        );
        died.left_out = 3;
        assert!(line(&died, &columns, false).ends_with(" (and 3 more of this kind before)"));
        assert!(line(&died, &columns, true).contains("\u{1b}[33mattic died: it stopped responding\u{1b}[0m"));
    }
}
