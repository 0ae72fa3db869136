//! `qmesh workflow retry` and `export`, which take runs by id or by status.

use std::collections::BTreeSet;

use anyhow::Context as _;
use clap::builder::NonEmptyStringValueParser;
use qmesh::Code;
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat, Printer},
    text::{count, escaped},
};
use serde_json::json;

use super::{
    STATUSES,
    connection::{Connection, Workflow, problem},
};
use crate::stock_calls::open_stream;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    workflow: Workflow,
    /// The ids of the runs.
    #[arg(value_name = "RUN_ID", required_unless_present = "status", value_parser = NonEmptyStringValueParser::new())]
    ids: Vec<String>,
    /// Take all runs with one of these statuses, separated by commas.
    #[arg(long, value_delimiter = ',', value_parser = STATUSES, conflicts_with = "ids")]
    status: Vec<String>,
}

pub(super) async fn retry(args: Args, output: OutputFormat) -> anyhow::Result<()> {
    let (mut node, mut left) = (Connection::open(&args.workflow).await?, 0_usize);
    for id in args.select(&mut node, output).await? {
        let run = match node.call_run(&id, "retry", json!({})).await {
            Ok(run) => run,
            Err(problem) => {
                left += usize::from(args.skip(&id, problem, output)?);
                continue;
            }
        };
        let is_blocked = run.info.status == "blocked";
        left += usize::from(is_blocked);
        match output {
            OutputFormat::Json => output::json(&run),
            OutputFormat::Table if is_blocked => {
                output::line(format!("{id:?} is still blocked: {}", escaped(&run.info.detail)))
            }
            OutputFormat::Table => output::line(format!("retried {id:?}")),
        }?;
    }
    node.client.close().await;
    if left > 0 {
        let problem = Problem::new(Exit::Failed, format!("{} cannot continue", count(left, "run")));
        return Err(problem.hint("repair the cause, or use `qmesh workflow cancel`").into());
    }
    Ok(())
}

pub(super) async fn export(args: Args, output: OutputFormat) -> anyhow::Result<()> {
    let mut node = Connection::open(&args.workflow).await?;
    let (admin, mut printer, mut left) = (node.admin(), Printer::default(), 0_usize);
    for id in args.select(&mut node, output).await? {
        let mut pieces = match open_stream(&mut node.client, &admin, "export", &json!({ "id": id })).await? {
            Ok(pieces) => pieces,
            Err(error) => {
                left += usize::from(args.skip(&id, problem(error), output)?);
                continue;
            }
        };
        let mut line = String::new();
        while let Some(piece) = pieces.recv().await.map_err(Problem::from)? {
            line.push_str(piece.as_str().context("a piece of the export is not text")?);
        }
        if !printer.json(&line.parse::<qmesh::Json>()?).await? {
            break;
        }
    }
    node.client.close().await;
    anyhow::ensure!(left == 0, "the export lacks {}", count(left, "run"));
    Ok(())
}

// === impl Args ===

impl Args {
    /// Lists all ids first, since a run may move from one status to another.
    async fn select(&self, node: &mut Connection, output: OutputFormat) -> Result<BTreeSet<String>, Problem> {
        let mut ids = BTreeSet::from_iter(self.ids.iter().cloned());
        for status in &self.status {
            let mut page = node.page(Some(status), None).await?;
            while let Some(last) = page.last() {
                ids.extend(page.iter().map(|run| run.id.clone()));
                page = node.page(Some(status), Some(&last.id)).await?;
            }
        }
        if ids.is_empty() {
            output::notice(&format!("no run is {}", self.status.join(" or ")), output);
        }
        Ok(ids)
    }

    /// Lets the command go on after a problem with one run. Returns whether that counts as a failure, which it
    /// does not if the run has ended or expired since it was listed.
    ///
    /// # Errors
    /// The user has named the run, or the other runs would have the same problem.
    fn skip(&self, id: &str, problem: Problem, output: OutputFormat) -> Result<bool, Problem> {
        let code = serde_json::from_value(problem.fact("code").clone()).ok();
        let is_failure = match code {
            _ if !self.ids.is_empty() => return Err(problem),
            Some(Code::NotFound | Code::FailedPrecondition) => false,
            Some(Code::Aborted | Code::DataLoss) => true,
            _ if problem.fact("failure")["reason"] == "Incompatible" => true,
            _ => return Err(problem),
        };
        output::notice(&format!("skipped {id:?}: {problem}"), output);
        Ok(is_failure)
    }
}
