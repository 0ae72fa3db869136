//! `qmesh workflow list`.

use qmesh::__cli::local_time;
use qmesh_terminal::{
    output::{self, OutputFormat, Shade, Table, TableCell},
    text::escaped,
};

use super::{
    STATUSES,
    connection::{self, Connection, Run},
};
use crate::connect::Target;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The workflow, for example shop.Order (default: all).
    workflow: Option<String>,
    /// List only the runs with one of these statuses, separated by commas.
    #[arg(long, value_delimiter = ',', value_parser = STATUSES)]
    status: Vec<String>,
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
    Args { workflow, status, after, limit, target }: Args,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let workflows = match workflow {
        Some(workflow) => vec![workflow],
        None => connection::served(&target).await?,
    };
    let mut all = Vec::new();
    for workflow in &workflows {
        let (mut node, mut runs) = (Connection::to(workflow, &target).await?, Vec::<Run>::new());
        for status in status.iter().map(|it| Some(&**it)).chain(status.is_empty().then_some(None)) {
            let first = runs.len();
            while runs.len() - first <= limit {
                let page =
                    node.page(status, runs[first..].last().map(|run| &*run.id).or(after.as_deref())).await?;
                if page.is_empty() {
                    break;
                }
                runs.extend(page);
            }
        }
        runs.sort_by(|one, other| one.id.cmp(&other.id));
        runs.dedup_by(|one, other| one.id == other.id);
        node.client.close().await;
        if runs.len() > limit {
            output::notice(&format!("{workflow} has more runs; use --after or --limit"), output);
        }
        all.extend(runs.into_iter().take(limit));
    }
    Ok(match output {
        OutputFormat::Json => output::json(&all),
        OutputFormat::Table if all.is_empty() => {
            let runs = format!("{} runs", status.join(" or "));
            output::line(format!("found no {} of {}", runs.trim_start(), workflows.join(", ")))
        }
        OutputFormat::Table => table(&all).print(),
    }?)
}

fn table(runs: &[Run]) -> Table {
    let mut table = Table::new(["WORKFLOW", "ID", "STATUS", "STARTED", "VERSION", "DETAIL"])
        .droppable(&["VERSION", "STARTED"]);
    for Run { workflow, id, info } in runs {
        let shade = match &*info.status {
            "blocked" => Shade::Bad,
            "retrying" | "failed" | "terminated" => Shade::Warning,
            _ => Shade::Plain,
        };
        table.row([
            TableCell::new(escaped(workflow), Shade::Plain),
            TableCell::new(escaped(id), Shade::Name),
            TableCell::new(escaped(&info.status), shade),
            TableCell::new(local_time::date_and_time(info.started_ms), Shade::Plain),
            TableCell::new(info.version.to_string(), Shade::Plain),
            TableCell::new(escaped(&info.detail), Shade::Plain),
        ]);
    }
    table
}
