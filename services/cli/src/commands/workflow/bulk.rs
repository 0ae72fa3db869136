//! `qmesh workflow cancel`, `retry`, `resume` and `export`, which take runs by id or by a filter.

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
    connection::{Connection, Run, Workflow, problem},
    filter::Filter,
    list,
};
use crate::stock_calls::open_stream;

/// The statuses of the runs that each command takes from a filter.
pub(super) const CANCELLABLE: &[&str] = &["running", "waiting", "retrying", "compensating", "blocked"];
pub(super) const RETRYABLE: &[&str] = &["blocked", "retrying", "waiting"];
pub(super) const RESUMABLE: &[&str] = &["failed"];

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    workflow: Workflow,
    /// The ids of the runs. Without them, the command takes all runs that match its filter.
    #[arg(
        value_name = "RUN_ID",
        required_unless_present = "filter",
        conflicts_with = "filter",
        value_parser = NonEmptyStringValueParser::new()
    )]
    ids: Vec<String>,
    #[command(flatten)]
    filter: Filter,
}

#[derive(Debug, clap::Args)]
pub(super) struct CancelArgs {
    #[command(flatten)]
    runs: Args,
    /// Terminate them: end them at once, without compensation.
    #[arg(long)]
    force: bool,
    /// List the runs that match the filter, and cancel none.
    #[arg(long, conflicts_with = "ids")]
    dry_run: bool,
}

#[derive(Debug, clap::Args)]
pub(super) struct ResumeArgs {
    #[command(flatten)]
    runs: Args,
    /// Repeat this operation and all later ones. `show` has its name and its number.
    #[arg(long, value_name = "OPERATION", value_parser = NonEmptyStringValueParser::new())]
    from: Option<String>,
}

pub(super) async fn cancel(
    CancelArgs { runs, force, dry_run }: CancelArgs,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let args = runs.among(CANCELLABLE);
    let mut node = Connection::open(&args.workflow).await?;
    if dry_run {
        let runs = args.matches(&mut node, output).await?;
        node.client.close().await;
        return Ok(match output {
            OutputFormat::Json => output::json(&runs),
            OutputFormat::Table if runs.is_empty() => Ok(()),
            OutputFormat::Table => list::table(&runs).print(),
        }?);
    }
    let method = if force { "terminate" } else { "cancel" };
    let mut left = Vec::new();
    for id in args.select(&mut node, output).await? {
        let run = match node.call_run(&id, method, json!({})).await {
            Ok(run) => run,
            Err(problem) => {
                left.extend(args.skip(&id, problem, output)?.then(|| format!("{id:?} is not cancelled")));
                continue;
            }
        };
        match (output, &*run.info.status) {
            (_, "blocked") => {
                left.push(format!("{id:?} is cancelled, but still blocked: {}", escaped(&run.info.detail)));
            }
            (OutputFormat::Json, _) => output::json(&run)?,
            (_, status @ ("cancelled" | "terminated" | "failed")) => {
                output::line(format!("{id:?} has ended as {status}"))?;
            }
            _ => output::line(format!("cancelling {id:?}; it ends once it is compensated"))?,
        }
    }
    node.client.close().await;
    let Some(last) = left.pop() else { return Ok(()) };
    for what in &left {
        output::notice(what, output);
    }
    Err(Problem::new(Exit::Failed, last).hint("--force ends it without compensation").into())
}

pub(super) async fn resume(
    ResumeArgs { runs, from }: ResumeArgs,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let args = runs.among(RESUMABLE);
    let mut node = Connection::open(&args.workflow).await?;
    let mut left = 0_usize;
    for id in args.select(&mut node, output).await? {
        match node.call_run(&id, "resume", json!({ "from": from })).await {
            Ok(run) if output == OutputFormat::Json => output::json(&run)?,
            Ok(run) => output::line(format!("resumed {id:?}; it is {}", escaped(&run.info.status)))?,
            Err(problem) => {
                let is_refused = code(&problem) == Some(Code::FailedPrecondition);
                left += usize::from(args.skip(&id, problem, output)? || is_refused);
            }
        }
    }
    node.client.close().await;
    anyhow::ensure!(left == 0, "{} cannot resume", count(left, "run"));
    Ok(())
}

pub(super) async fn retry(args: Args, output: OutputFormat) -> anyhow::Result<()> {
    let args = args.among(&["blocked", "retrying"]);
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

fn code(problem: &Problem) -> Option<Code> {
    serde_json::from_value(problem.fact("code").clone()).ok()
}

// === impl Args ===

impl Args {
    /// Narrows a filter without statuses to the runs for which the command makes sense.
    fn among(mut self, statuses: &[&str]) -> Self {
        if self.filter.needs_search() && self.filter.status.is_empty() {
            self.filter.status = statuses.iter().copied().map(str::to_owned).collect();
        }
        self
    }

    /// Lists all ids first, since a run may move from one status to another.
    async fn select(&self, node: &mut Connection, output: OutputFormat) -> Result<BTreeSet<String>, Problem> {
        if !self.ids.is_empty() {
            return Ok(self.ids.iter().cloned().collect());
        }
        Ok(self.matches(node, output).await?.into_iter().map(|run| run.id).collect())
    }

    async fn matches(&self, node: &mut Connection, output: OutputFormat) -> Result<Vec<Run>, Problem> {
        // An empty filter would match all runs.
        if self.filter.is_empty() {
            return Err(Problem::usage("name the runs by RUN_ID, or by a filter such as --status"));
        }
        let runs = self.filter.find(node, None, usize::MAX).await?;
        if runs.is_empty() && self.filter.needs_search() {
            output::notice("no run matches", output);
        } else if runs.is_empty() {
            output::notice(&format!("no run is {}", self.filter.status.join(" or ")), output);
        }
        Ok(runs)
    }

    /// Lets the command go on after a problem with one run. Returns whether that counts as a failure, which it
    /// does not if the run has ended or expired since it was listed.
    ///
    /// # Errors
    /// The user has named the run, or the other runs would have the same problem.
    fn skip(&self, id: &str, problem: Problem, output: OutputFormat) -> Result<bool, Problem> {
        let is_failure = match code(&problem) {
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
