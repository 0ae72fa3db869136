//! `qmesh state`: inspects and changes the stored entities of a durable service.

pub(super) mod backup;
pub(super) mod instances;
mod stuck;

use std::{collections::BTreeMap, path::PathBuf, process::ExitCode};

use clap::Subcommand;
use qmesh::{__cli::local_time, CallError, Code, ControlClient, Json, ServiceError, Status, durable::Listed};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat, Shade, Table, TableCell},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use self::{
    instances::PauseArgs,
    stuck::{Work, WorkArgs},
};
use crate::{
    commands::{services, verify},
    connect::{Target, identity::client_identity},
    parse::paths,
    pretty,
    stock_calls::{TIMEOUTS, connect_to_server},
};

/// The start of the name of the service that administers a durable service's store.
pub(super) const ADMIN_PREFIX: &str = "state.";

/// Arguments of `qmesh state`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  qmesh state list shop.Customer
  qmesh state show shop.Customer ada
  qmesh state stuck shop.Customer
  qmesh state export shop.Customer customers.jsonl
These commands call the service state.SERVICE, so a node's rules decide who may use them.")]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    #[command(flatten)]
    AtOneNode(NodeAction),
    /// Run a failing reminder or outbox call again now. A running attempt is cancelled.
    Retry(WorkArgs),
    /// Remove one reminder or outbox call. A running attempt is cancelled, and the entity's state stays.
    Drop(WorkArgs),
    /// Stop all calls, reminders and outboxes of some services, until `resume`. It outlasts restarts.
    Pause(PauseArgs),
    /// End a pause.
    Resume(PauseArgs),
    /// Check a stopped node's state file, and salvage the intact data.
    Verify(verify::Args),
}

/// The commands that any instance of the service can answer.
#[derive(Debug, Subcommand)]
enum NodeAction {
    /// List the stored entities by key.
    List {
        #[command(flatten)]
        service: Service,
        /// Start after this key.
        #[arg(long, value_name = "KEY")]
        after: Option<String>,
        /// The maximum number of entities.
        #[arg(long, value_name = "NUMBER", default_value = "1000")]
        limit: usize,
    },
    /// Show an entity's state, rows, reminders and outbox, without activating it.
    Show {
        #[command(flatten)]
        service: Service,
        /// The entity's key. A singleton has the key `singleton`.
        #[arg(id = "entity", value_name = "KEY")]
        key: String,
    },
    /// Delete an entity's state, reminders and outbox.
    Delete {
        #[command(flatten)]
        service: Service,
        /// The entity's key.
        #[arg(id = "entity", value_name = "KEY")]
        key: String,
    },
    /// Write a snapshot of one service while it runs. `qmesh backup` covers several.
    Export {
        #[command(flatten)]
        service: Service,
        /// The output file, or - for standard output. The file appears only once complete.
        #[arg(value_parser = paths::parser())]
        file: PathBuf,
        /// Replace the file if it exists.
        #[arg(long)]
        force: bool,
    },
    /// Restore one service atomically. `qmesh restore` covers several.
    Import {
        #[command(flatten)]
        service: Service,
        /// The backup file, or - for standard input.
        #[arg(value_parser = paths::parser())]
        file: PathBuf,
        /// Delete all entities that are stored now.
        #[arg(long)]
        replace: bool,
    },
    /// List the reminders and outbox calls that fail or hang, with their age, attempts and last error.
    Stuck {
        #[command(flatten)]
        service: Service,
        /// The maximum number of reminders and calls.
        #[arg(long, value_name = "NUMBER", default_value = "1000")]
        limit: usize,
    },
}

#[derive(Debug, clap::Args)]
struct Service {
    /// The durable service, for example shop.Customer.
    #[arg(value_name = "SERVICE")]
    name: String,
    #[command(flatten)]
    target: Target,
}

/// A connection to a node with the service's store.
pub(crate) struct Connection {
    client: ControlClient,
    /// The name of the service that administers the store.
    admin: String,
}

#[derive(Serialize, Deserialize)]
struct Entity {
    key: String,
    version: Option<u32>,
    state: Option<Json>,
    reminders: BTreeMap<String, u64>,
    outbox: Vec<String>,
    #[serde(default)]
    work: Vec<Work>,
    #[serde(default)]
    rows: BTreeMap<String, String>,
    #[serde(default)]
    has_more_rows: bool,
}

/// Runs the command.
///
/// # Errors
/// No node serves the service durably, or that node refuses.
pub(crate) async fn run(Args { action }: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    match action {
        Action::AtOneNode(action) => Box::pin(at_one_node(action, output)).await,
        Action::Retry(work) => Box::pin(stuck::change(work, "retry", "retried", output)).await,
        Action::Drop(work) => Box::pin(stuck::change(work, "discard", "dropped", output)).await,
        Action::Pause(services) => Box::pin(instances::pause(services, true, output)).await,
        Action::Resume(services) => Box::pin(instances::pause(services, false, output)).await,
        Action::Verify(args) => verify::run(args, "state", output).await,
    }?;
    Ok(ExitCode::SUCCESS)
}

async fn at_one_node(action: NodeAction, output: OutputFormat) -> anyhow::Result<()> {
    let (NodeAction::List { service, .. }
    | NodeAction::Stuck { service, .. }
    | NodeAction::Show { service, .. }
    | NodeAction::Delete { service, .. }
    | NodeAction::Export { service, .. }
    | NodeAction::Import { service, .. }) = &action;
    let mut node = Box::pin(Connection::open(service)).await?;
    let result = match action {
        NodeAction::List { after, limit, .. } => list(&mut node, after, limit, output).await,
        NodeAction::Stuck { limit, .. } => stuck::list(&mut node, limit, output).await,
        NodeAction::Show { key, .. } => show(&node.call("show", json!({ "key": key })).await?, output),
        NodeAction::Delete { key, .. } => {
            node.call::<()>("delete", json!({ "key": key })).await?;
            report(&json!({ "deleted": key }), &format!("deleted {key:?}"), output)
        }
        NodeAction::Export { file, force, .. } => backup::export(&mut node, &file, force, output).await,
        NodeAction::Import { file, replace, .. } => backup::import(&mut node, &file, replace, output).await,
    };
    node.client.close().await;
    result
}

impl Connection {
    async fn open(Service { name, target }: &Service) -> anyhow::Result<Self> {
        let (caller, admin) = (client_identity(&target.identity)?, format!("{ADMIN_PREFIX}{name}"));
        let error = match Box::pin(connect_to_server(target, &caller, &admin, ".durable(store)")).await {
            Ok(client) => return Ok(Self { client, admin }),
            Err(error) => error,
        };
        let Ok(mut client) = target.connect_as(&caller).await else { return Err(error) };
        let explained = explain_missing(&mut client, name, error).await;
        client.close().await;
        Err(explained?)
    }

    /// Directs the following calls to another service of the node.
    fn of(&mut self, service: &str) -> &mut Self {
        self.admin = format!("{ADMIN_PREFIX}{service}");
        self
    }

    pub(super) async fn call<T: DeserializeOwned>(
        &mut self,
        method: &str,
        arguments: Value,
    ) -> anyhow::Result<T> {
        let arguments = arguments.to_string().parse()?;
        let response = self.client.call_text(&self.admin, method, arguments, TIMEOUTS.answer).await?;
        Ok(serde_json::from_str(response.map_err(problem)?.as_str())?)
    }
}

/// Replaces `error` with a better one if the service is unknown or not durable.
async fn explain_missing(
    client: &mut ControlClient,
    name: &str,
    error: anyhow::Error,
) -> anyhow::Result<anyhow::Error> {
    let admin = format!("{ADMIN_PREFIX}{name}");
    let is_durable = services::find(client, &admin).await?.is_ok_and(|found| found == admin);
    Ok(match services::find(client, name).await? {
        _ if is_durable => error,
        Ok(found) if found == name => {
            Problem::usage(format!("{name} is not durable")).hint("serve it with `.durable(store)`").into()
        }
        Ok(found) => Problem::usage(format!("no node serves {name}; did you mean {found}?")).into(),
        Err(unknown) => unknown.typo_error(name, Exit::NotSent).into(),
    })
}

fn problem(error: CallError<ServiceError<impl ToString>>) -> Problem {
    let text = match error {
        CallError::Failed(failure) => return failure.into(),
        CallError::Service(ServiceError(status)) => status.to_string(),
    };
    match serde_json::from_str(&text) {
        Ok(Status { code: Code::Unavailable, message }) => {
            Problem::new(Exit::Unknown, message).hint("`qmesh doctor` says what is wrong with the store")
        }
        Ok(Status { message, .. }) => Problem::new(Exit::ServiceError, message),
        Err(_later_version) => Problem::new(Exit::ServiceError, text),
    }
}

/// Keeps stored text on one line, and free of escape sequences.
fn escaped(text: &str) -> String {
    if text.contains(char::is_control) { format!("{text:?}") } else { text.to_owned() }
}

pub(super) fn report(facts: &Value, text: &str, output: OutputFormat) -> anyhow::Result<()> {
    Ok(if output == OutputFormat::Json { output::json(facts) } else { output::line(text) }?)
}

async fn list(
    node: &mut Connection,
    mut after: Option<String>,
    limit: usize,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let mut entities = Vec::new();
    while entities.len() <= limit {
        let page: Vec<Listed> = node.call("list", json!({ "after": after })).await?;
        let Some(last) = page.last() else { break };
        after = Some(last.key.clone());
        entities.extend(page);
    }
    if entities.len() > limit {
        entities.truncate(limit);
        output::notice("there are more entities; use --after or --limit", output);
    }
    if output == OutputFormat::Json {
        return Ok(output::json(&entities)?);
    }
    let mut table = Table::new(["KEY", "BYTES", "NEXT WAKE-UP"]);
    for Listed { key, bytes, due } in entities {
        // An entity with an outbox has the due time 1.
        let time =
            |due| if due == 1 { "now, for its outbox".to_owned() } else { local_time::date_and_time(due) };
        let plain = [bytes.to_string(), due.map(time).unwrap_or_default()];
        table.row(
            [TableCell::new(escaped(&key), Shade::Name)]
                .into_iter()
                .chain(plain.map(|it| TableCell::new(it, Shade::Plain))),
        );
    }
    Ok(table.print()?)
}

fn show(entity: &Entity, output: OutputFormat) -> anyhow::Result<()> {
    if output == OutputFormat::Json {
        return Ok(output::json(entity)?);
    }
    output::line(match entity.version.zip(entity.state.as_ref()) {
        Some((version, state)) => format!("state, version {version}: {}", pretty::pretty(state)),
        None => "no state".to_owned(),
    })?;
    for (id, content) in &entity.rows {
        output::line(format!("row {id:?}, {content}"))?;
    }
    if entity.has_more_rows {
        output::notice("there are more rows; `qmesh state export` has all", output);
    }
    for (name, due) in &entity.reminders {
        output::line(format!("reminder {name:?} at {}", local_time::date_and_time(*due)))?;
    }
    entity.outbox.iter().try_for_each(|call| output::line(format!("outbox: {call}")))?;
    if !entity.work.is_empty() {
        output::line("")?;
        stuck::print(&entity.work)?;
    }
    Ok(())
}
