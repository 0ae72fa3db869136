//! `qmesh workflow`: lists, shows, steers and exports the runs of workflows.

mod bulk;
mod connection;
mod filter;
mod list;
mod show;

use std::process::ExitCode;

use clap::{Subcommand, builder::NonEmptyStringValueParser};
use qmesh_terminal::{
    exit::Problem,
    output::{self, OutputFormat},
    text::escaped,
};
use serde_json::{Value, json};

use self::connection::{Connection, Workflow};
use crate::parse::one_of::OneOf;

const STATUSES: OneOf = OneOf(&[
    "running",
    "waiting",
    "retrying",
    "compensating",
    "blocked",
    "completed",
    "failed",
    "cancelled",
    "terminated",
]);
/// Starts an idempotency key that is unique by construction, which a run honours even after its id is reused.
const UNIQUE_KEY_PREFIX: &str = "qmesh:";

/// Arguments of `qmesh workflow`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  qmesh workflow list --status blocked
  qmesh workflow show shop.Order o-17
  qmesh workflow signal shop.Order o-17 approved true
  qmesh workflow cancel shop.Order --attribute customer=ada --dry-run
  qmesh workflow resume shop.Order o-17 --from charge
  qmesh workflow export shop.Order --status waiting > runs.jsonl
To start a run: qmesh call shop.Order/start '{\"input\":…}' --by-key o-17")]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List runs by id, with what each is doing.
    List(list::Args),
    /// Show a run's input, result and timeline, without activating it.
    Show(RunArgs),
    /// Send a signal to a run. It is stored until the run waits for it.
    Signal(SignalArgs),
    /// Make runs stop and compensate.
    #[command(mut_arg("status", |status| status.value_parser(OneOf(bulk::CANCELLABLE))))]
    Cancel(bulk::CancelArgs),
    /// Try blocked runs again, or failing operations without their backoff.
    ///
    /// A waiting run asks again for its permits.
    #[command(mut_arg("status", |status| status.value_parser(OneOf(bulk::RETRYABLE))))]
    Retry(bulk::Args),
    /// Give up the operations that block a run, keep failing, or hang after a cancellation.
    ///
    /// A skipped step, call or child returns an error to the workflow's function. A skipped compensation is left undone.
    Skip(RunArgs),
    /// Continue failed runs at the operations that have failed.
    #[command(mut_arg("status", |status| status.value_parser(OneOf(bulk::RESUMABLE))))]
    Resume(bulk::ResumeArgs),
    /// Print runs with their journals, one line of JSON each, for replay tests.
    Export(bulk::Args),
}

#[derive(Debug, clap::Args)]
struct RunArgs {
    #[command(flatten)]
    workflow: Workflow,
    /// The id of the run.
    #[arg(value_name = "RUN_ID", value_parser = NonEmptyStringValueParser::new())]
    id: String,
}

#[derive(Debug, clap::Args)]
struct SignalArgs {
    #[command(flatten)]
    run: RunArgs,
    /// The name of the signal.
    #[arg(value_name = "SIGNAL_NAME")]
    signal: String,
    /// Its value.
    #[arg(value_name = "JSON", default_value = "null")]
    value: String,
    /// First start a run with this input, if none has this id or that one has ended.
    #[arg(long, value_name = "JSON")]
    start: Option<String>,
    /// Stores the signal once, however often it is sent with this key (default: a random one).
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
}

/// Runs the command.
///
/// # Errors
/// No node serves the workflow, the run does not exist, or it rejects the request.
pub(crate) async fn run(Args { action }: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    match action {
        Action::List(args) => Box::pin(list::run(args, output)).await,
        Action::Show(run) => Box::pin(show::run(run, output)).await,
        Action::Signal(args) => Box::pin(signal(args, output)).await,
        Action::Cancel(args) => Box::pin(bulk::cancel(args, output)).await,
        Action::Retry(args) => Box::pin(bulk::retry(args, output)).await,
        Action::Skip(run) => Box::pin(skip(run, output)).await,
        Action::Resume(args) => Box::pin(bulk::resume(args, output)).await,
        Action::Export(args) => Box::pin(bulk::export(args, output)).await,
    }?;
    Ok(ExitCode::SUCCESS)
}

async fn signal(args: SignalArgs, output: OutputFormat) -> anyhow::Result<()> {
    let SignalArgs { run: RunArgs { workflow, id }, signal, value, start, idempotency_key } = args;
    let value = parse_json("the value of the signal", &value)?;
    let (method, arguments) = match start {
        Some(input) => {
            let input = parse_json("the input of --start", &input)?;
            ("signal_with_start", json!({ "input": input, "name": signal, "value": value }))
        }
        None => ("signal", json!({ "name": signal, "value": value })),
    };
    let key = idempotency_key.unwrap_or_else(|| format!("{UNIQUE_KEY_PREFIX}{:016x}", rand::random::<u64>()));
    let mut node = Connection::open(&workflow).await?;
    node.client.set_idempotency_key(Some(key.clone()));
    let sent = node.call_run(&id, method, arguments).await;
    node.client.close().await;
    let repeat = format!("it may have arrived: repeat it safely with --idempotency-key {key:?}");
    let run = sent.map_err(|problem| if problem.may_have_run() { problem.hint(repeat) } else { problem })?;
    Ok(match output {
        OutputFormat::Json => output::json(&run),
        OutputFormat::Table => output::line(format!("sent {signal:?} to {id:?}")),
    }?)
}

async fn skip(RunArgs { workflow, id }: RunArgs, output: OutputFormat) -> anyhow::Result<()> {
    let mut node = Connection::open(&workflow).await?;
    let run = node.call_run(&id, "skip", json!({})).await?;
    node.client.close().await;
    Ok(match output {
        OutputFormat::Json => output::json(&run),
        OutputFormat::Table if run.info.status == "blocked" => {
            output::line(format!("skipped, but {id:?} is still blocked: {}", escaped(&run.info.detail)))
        }
        OutputFormat::Table => output::line(format!("skipped what held up {id:?}")),
    }?)
}

fn parse_json(what: &str, text: &str) -> Result<Value, Problem> {
    serde_json::from_str(text).map_err(|why| {
        Problem::usage(format!("{what} is not JSON: {why}"))
            .hint(r#"a string needs both kinds of quotes: '"text"'"#)
    })
}
