//! `qmesh state`: inspects and changes the stored entities of a durable service.

mod backup;

use std::{collections::BTreeMap, path::PathBuf, process::ExitCode};

use clap::Subcommand;
use qmesh::{__cli::local_time, CallError, Code, ControlClient, Json, ServiceError, Status, durable::Listed};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat, Shade, Table, TableCell},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::{
    commands::{services, verify},
    connect::{Target, identity::client_identity},
    parse::paths,
    pretty,
    stock_calls::{TIMEOUTS, connect_to_server},
};

/// Arguments of `qmesh state`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  qmesh state list shop.Customer
  qmesh state show shop.Customer ada
  qmesh state export shop.Customer customers.jsonl
These commands call the service state.SERVICE, so a node's rules decide who may use them.")]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(flatten)]
    OnNode(Box<Action>),
    /// Check a stopped node's state file, and salvage the intact data.
    Verify(verify::Args),
}

#[derive(Debug, Subcommand)]
enum Action {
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
    /// Show an entity's state, reminders and outbox, without activating it.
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
    /// Write a backup of one snapshot, while the service runs.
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
    /// Restore a backup atomically.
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
struct Connection {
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
}

/// Runs the command.
///
/// # Errors
/// No node serves the service durably, or that node refuses.
pub(crate) async fn run(Args { command }: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let action = match command {
        Command::OnNode(action) => *action,
        Command::Verify(args) => return verify::run(args, "state", output).await.map(|()| ExitCode::SUCCESS),
    };
    let (Action::List { service, .. }
    | Action::Show { service, .. }
    | Action::Delete { service, .. }
    | Action::Export { service, .. }
    | Action::Import { service, .. }) = &action;
    let mut node = Box::pin(Connection::open(service)).await?;
    let result = match action {
        Action::List { after, limit, .. } => list(&mut node, after, limit, output).await,
        Action::Show { key, .. } => show(&node.call("show", json!({ "key": key })).await?, output),
        Action::Delete { key, .. } => {
            node.call::<()>("delete", json!({ "key": key })).await?;
            report(&json!({ "deleted": key }), &format!("deleted {key:?}"), output)
        }
        Action::Export { file, force, .. } => backup::export(&mut node, &file, force, output).await,
        Action::Import { file, replace, .. } => backup::import(&mut node, &file, replace, output).await,
    };
    node.client.close().await;
    result.map(|()| ExitCode::SUCCESS)
}

impl Connection {
    async fn open(Service { name, target }: &Service) -> anyhow::Result<Self> {
        let (caller, admin) = (client_identity(&target.identity)?, format!("state.{name}"));
        let error = match Box::pin(connect_to_server(target, &caller, &admin, ".durable(store)")).await {
            Ok(client) => return Ok(Self { client, admin }),
            Err(error) => error,
        };
        let Ok(mut client) = target.connect_as(&caller).await else { return Err(error) };
        let is_durable = services::find(&mut client, &admin).await?.is_ok_and(|found| found == admin);
        let found = services::find(&mut client, name).await?;
        client.close().await;
        Err(match found {
            _ if is_durable => error,
            Ok(found) if found == *name => Problem::usage(format!("{name} is not durable"))
                .hint("serve it with `.durable(store)`")
                .into(),
            Ok(found) => Problem::usage(format!("no node serves {name}; did you mean {found}?")).into(),
            Err(unknown) => unknown.typo_error(name, Exit::NotSent).into(),
        })
    }

    async fn call<T: DeserializeOwned>(&mut self, method: &str, arguments: Value) -> anyhow::Result<T> {
        let arguments = arguments.to_string().parse()?;
        let response = self.client.call_text(&self.admin, method, arguments, TIMEOUTS.answer).await?;
        Ok(serde_json::from_str(response.map_err(problem)?.as_str())?)
    }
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

fn report(facts: &Value, text: &str, output: OutputFormat) -> anyhow::Result<()> {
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
        let key = if key.contains(char::is_control) { format!("{key:?}") } else { key };
        let plain = [bytes.to_string(), due.map(local_time::date_and_time).unwrap_or_default()];
        table.row(
            [TableCell::new(key, Shade::Name)]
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
    for (name, due) in &entity.reminders {
        output::line(format!("reminder {name:?} at {}", local_time::date_and_time(*due)))?;
    }
    Ok(entity.outbox.iter().try_for_each(|call| output::line(format!("outbox: {call}")))?)
}
