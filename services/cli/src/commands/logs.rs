//! `qmesh logs`: prints the recent log records of all nodes and, with `--follow`, new ones.

mod line;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    process::ExitCode,
    time::Duration,
};

use jiff::Timestamp;
use qmesh::diagnostics::{ControlClient, ControlError, LogFilter, LogLevel, LogRecord};
use qmesh_terminal::output::{self, Columns, OutputFormat, has_colours, notice};
use tokio::time::sleep;

use crate::{
    connect::Target,
    parse::{moments, names},
};

/// Arguments of `qmesh logs`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Only records whose message, target or fields contain this text, in any case.
    text: Option<String>,
    /// Keep printing new records until interrupted.
    #[arg(short, long)]
    follow: bool,
    /// Show only the latest COUNT records.
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 100)]
    count: u32,
    /// Only records of this level or a more severe one.
    #[arg(long, value_enum, value_name = "LEVEL", ignore_case = true)]
    level: Option<Level>,
    /// Only records of this service.
    #[arg(long, value_name = "SERVICE")]
    service: Option<String>,
    /// Only records of this node.
    #[arg(long, value_name = "NAME")]
    of: Option<String>,
    /// Only records of the trace with this id, or the start of it.
    #[arg(long, value_name = "ID")]
    trace: Option<String>,
    /// Only records after this time: a duration such as 10m, a time such as 14:30, or a date and time.
    #[arg(long, value_parser = moments::parse_moment, value_name = "WHEN")]
    since: Option<Timestamp>,
    /// Only records before this time.
    #[arg(long, value_parser = moments::parse_moment, value_name = "WHEN", conflicts_with = "follow")]
    until: Option<Timestamp>,
    #[command(flatten)]
    target: Target,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Level {
    Trace,
    Debug,
    Info,
    #[value(alias = "warning")]
    Warn,
    Error,
}

/// Interval between polls for new records.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Reads each record of the mesh once.
struct Reader {
    filter: LogFilter,
    /// Where the next query continues, by node name.
    cursors: BTreeMap<String, u64>,
    /// The notices about nodes that the last query has caused. They are not repeated.
    notices: BTreeSet<String>,
    output: OutputFormat,
}

/// The result of one query.
struct Unread {
    /// Oldest first.
    records: Vec<LogRecord>,
    /// The number of earlier records that also match.
    omitted: u64,
}

/// Prints the records of all nodes in chronological order.
///
/// # Errors
/// No node responds, or there is no node or service of a given name.
pub(crate) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let mut client = args.target.connect().await?;
    let filter = args.filter(&mut client, output).await?;
    let mut reader = Reader { filter, cursors: BTreeMap::new(), notices: BTreeSet::new(), output };
    let mut columns = Columns::default();
    let Unread { records, omitted } = reader.read(&mut client).await?;
    let (earlier, latest) = records.split_at(records.len().saturating_sub(args.count as usize));
    print(latest, output, &mut columns)?;
    if !args.follow {
        let more = omitted + earlier.len() as u64;
        if more > 0 {
            notice(&format!("earlier records that also match: {more}; see -n and --until"), output);
        } else if latest.is_empty() {
            output::notice_on_terminal("no record matches", output);
        }
        client.close().await;
        return Ok(ExitCode::SUCCESS);
    }
    if latest.is_empty() {
        output::notice_on_terminal("waiting for records; press Ctrl-C to stop", output);
    }
    reader.filter.max = u32::MAX;
    loop {
        sleep(POLL_INTERVAL).await;
        let Unread { records, omitted } = match reader.read(&mut client).await {
            Ok(unread) => unread,
            Err(error) => {
                client = args.target.reconnect(error, output).await?;
                reader.read(&mut client).await?
            }
        };
        if omitted > 0 {
            notice(&format!("records arrive too fast; skipped {omitted} or more"), output);
        }
        print(&records, output, &mut columns)?;
    }
}

fn print(records: &[LogRecord], output: OutputFormat, columns: &mut Columns) -> io::Result<()> {
    for record in records {
        columns.widen(0, &record.node);
    }
    let colours = has_colours(&io::stdout());
    records.iter().try_for_each(|record| match output {
        OutputFormat::Json => output::json(record),
        OutputFormat::Table => output::line(line::format(record, columns, colours)),
    })
}

// === impl Args ===

impl Args {
    async fn filter(&self, client: &mut ControlClient, output: OutputFormat) -> anyhow::Result<LogFilter> {
        // An empty filter comes from an unset shell variable, and counts as none.
        let given = |typed: &Option<String>| typed.clone().filter(|typed| !typed.is_empty());
        let unix_us = |time: Timestamp| u64::try_from(time.as_microsecond()).unwrap_or_default();
        let mut filter = LogFilter::default();
        filter.text = given(&self.text);
        filter.trace = given(&self.trace).map(|id| id.trim().to_lowercase());
        filter.level = self.level.map(LogLevel::from).unwrap_or_default();
        (filter.from_unix_us, filter.to_unix_us) = (self.since.map(unix_us), self.until.map(unix_us));
        filter.max = self.count;
        if let Some(typed) = given(&self.of) {
            let known = client.nodes().await?.into_iter().map(|node| node.name).collect();
            filter.node = Some(self.resolve("node", typed, &known, output)?);
        }
        if let Some(typed) = given(&self.service) {
            let known = client.services().await?.into_iter().map(|service| service.name).collect();
            filter.service = Some(self.resolve("service", typed, &known, output)?);
        }
        Ok(filter)
    }

    /// An unknown name may appear later, so `--follow` allows it. With JSON output, it gives an empty result.
    fn resolve(
        &self,
        kind: &str,
        typed: String,
        known: &BTreeSet<String>,
        output: OutputFormat,
    ) -> anyhow::Result<String> {
        match names::resolve(kind, &typed, known) {
            Err(unknown) if self.follow || output == OutputFormat::Json => {
                notice(&unknown.to_string(), output);
                Ok(typed)
            }
            resolved => Ok(resolved?),
        }
    }
}

// === impl Reader ===

impl Reader {
    async fn read(&mut self, client: &mut ControlClient) -> Result<Unread, ControlError> {
        let pages = client.logs(&self.filter, &self.cursors).await?;
        let (mut unread, mut notices) = (Unread { records: Vec::new(), omitted: 0 }, BTreeSet::new());
        for (node, page) in pages {
            match page {
                Ok(page) => {
                    if page.has_withheld {
                        notices.insert(format!(
                            "{node} withholds records that may quote a restricted service; see --trace-causes"
                        ));
                    }
                    unread.omitted += page.omitted;
                    unread.records.extend(page.records);
                    self.cursors.insert(node, page.cursor);
                }
                Err(failure) => drop(notices.insert(format!("no logs of {node}: {}", failure.detail()))),
            }
        }
        for new in notices.difference(&self.notices) {
            notice(new, self.output);
        }
        self.notices = notices;
        unread.records.sort_by_key(|record| record.unix_us);
        Ok(unread)
    }
}

// === impl Level ===

impl From<Level> for LogLevel {
    fn from(level: Level) -> Self {
        match level {
            Level::Trace => Self::Trace,
            Level::Debug => Self::Debug,
            Level::Info => Self::Info,
            Level::Warn => Self::Warn,
            Level::Error => Self::Error,
        }
    }
}
