//! `qmesh workflow list`.

use qmesh::__cli::local_time;
use qmesh_terminal::{
    output::{self, OutputFormat, Shade, Table, TableCell},
    text::escaped,
};

use super::{
    connection::{self, Connection, Run},
    filter::Filter,
};
use crate::connect::Target;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The workflow, for example shop.Order (default: all).
    workflow: Option<String>,
    #[command(flatten)]
    filter: Filter,
    /// Start after this id.
    #[arg(long, value_name = "RUN_ID", requires = "workflow")]
    after: Option<String>,
    /// The maximum number of runs of each workflow.
    #[arg(long, value_name = "NUMBER", default_value = "1000")]
    limit: usize,
    #[command(flatten)]
    target: Target,
}

pub(super) async fn run(
    Args { workflow, filter, after, limit, target }: Args,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let workflows = match workflow {
        Some(workflow) => vec![workflow],
        None => connection::served(&target).await?,
    };
    let mut all = Vec::new();
    for workflow in &workflows {
        let mut node = Connection::to(workflow, &target).await?;
        let runs = filter.find(&mut node, after.as_deref(), limit).await?;
        node.client.close().await;
        if runs.len() > limit {
            output::notice(&format!("{workflow} has more runs; use --after or --limit"), output);
        }
        all.extend(runs.into_iter().take(limit));
    }
    Ok(match output {
        OutputFormat::Json => output::json(&all),
        OutputFormat::Table if all.is_empty() => {
            let kind = if filter.needs_search() { "matching".to_owned() } else { filter.status.join(" or ") };
            let runs = format!("{kind} runs");
            output::line(format!("found no {} of {}", runs.trim_start(), workflows.join(", ")))
        }
        OutputFormat::Table => table(&all).print(),
    }?)
}

/// It has columns for attributes and untaken signals only if a run has some.
pub(super) fn table(runs: &[Run]) -> Table {
    let has_attributes = runs.iter().any(|run| !run.info.attributes.is_empty());
    let has_untaken = runs.iter().any(|run| !run.info.untaken_signals.is_empty());
    let mut headings = vec!["WORKFLOW", "ID", "STATUS", "STARTED", "VERSION", "DETAIL"];
    headings.extend(has_attributes.then_some("ATTRIBUTES"));
    headings.extend(has_untaken.then_some("UNTAKEN"));
    let mut table = Table::new(headings).droppable(&["VERSION", "STARTED", "ATTRIBUTES"]);
    for Run { workflow, id, info } in runs {
        let shade = match &*info.status {
            "blocked" => Shade::Bad,
            "retrying" | "failed" | "terminated" => Shade::Warning,
            _ => Shade::Plain,
        };
        let mut cells = vec![
            TableCell::new(escaped(workflow), Shade::Plain),
            TableCell::new(escaped(id), Shade::Name),
            TableCell::new(escaped(&info.status), shade),
            TableCell::new(local_time::date_and_time(info.started_ms), Shade::Plain),
            TableCell::new(info.version.to_string(), Shade::Plain),
            TableCell::new(escaped(&info.detail), Shade::Plain),
        ];
        if has_attributes {
            let pairs = Vec::from_iter(info.attributes.iter().map(|(name, value)| format!("{name}={value}")));
            cells.push(TableCell::new(escaped(&pairs.join(", ")), Shade::Plain));
        }
        if has_untaken {
            let counts =
                Vec::from_iter(info.untaken_signals.iter().map(|(name, count)| format!("{name} ({count})")));
            cells.push(TableCell::new(escaped(&counts.join(", ")), Shade::Warning));
        }
        table.row(cells);
    }
    table
}
