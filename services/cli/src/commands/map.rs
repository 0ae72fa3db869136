//! `qmesh map`: reads, writes and watches replicated maps.

pub(crate) mod serve;

use std::{process::ExitCode, time::Duration};

use clap::Subcommand;
use qmesh::{
    __cli::local_time,
    CallError,
    calls::{DynamicError, ServiceError},
    diagnostics::ControlClient,
};
use qmesh_replicas::{
    Error,
    front::{Counter, MapEntry, Notice, NoticeKind, Page},
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat, Printer, Shade, Table, TableCell},
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

pub(crate) use self::serve::SERVICES;
use crate::{
    connect::Target,
    parse::durations,
    process::Process,
    signals::run_until_interrupted,
    stock_calls::{TIMEOUTS, open_stream, serving_nodes},
};

const SERVICE: &str = SERVICES[0];

/// Arguments of `qmesh map`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  qmesh map set flags checkout true
  qmesh map set flags banner '\"Sale\"' --ttl 1h
  qmesh map watch flags

`qmesh state` lists, deletes, exports and imports whole maps and documents. Their services are replica.MapOwner and \
replica.DocumentOwner.")]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) action: Action,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Action {
    /// Run a node that stores maps, presence and documents. Several need PostgreSQL as their --state-store.
    Serve(Box<serve::Args>),
    #[command(flatten)]
    Use(Box<Operation>),
}

#[derive(Debug, Subcommand)]
pub(crate) enum Operation {
    /// Print the value of a key as JSON. The exit code is 4 if the key is absent.
    Get(Key),
    /// Set the value of a key.
    Set {
        #[command(flatten)]
        key: Key,
        /// The value as JSON. A string needs quotes: '"text"'.
        #[arg(value_parser = parse_value, allow_negative_numbers = true)]
        value: Value,
        /// Fail unless the key has this revision. 0 means absent.
        #[arg(long, value_name = "NUMBER")]
        if_revision: Option<u64>,
        /// Let the entry expire after this time.
        #[arg(long, value_name = "DURATION", value_parser = durations::parse_nonzero_seconds)]
        ttl: Option<Duration>,
    },
    /// Add to an integer atomically, and print the sum. An absent key counts as 0.
    Add {
        #[command(flatten)]
        key: Key,
        /// The amount.
        #[arg(default_value = "1", allow_negative_numbers = true)]
        amount: i64,
    },
    /// Delete a key.
    Delete {
        #[command(flatten)]
        key: Key,
        /// Fail unless the key has this revision.
        #[arg(long, value_name = "NUMBER")]
        if_revision: Option<u64>,
    },
    /// List the entries of a map.
    List {
        #[command(flatten)]
        map: Map,
        /// List only the keys that start with this.
        #[arg(long)]
        prefix: Option<String>,
    },
    /// Print the entries of a map, and then every change.
    Watch(Map),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Map {
    /// The name of the map.
    #[arg(id = "map", value_name = "MAP")]
    name: String,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Key {
    #[command(flatten)]
    map: Map,
    /// The key.
    #[arg(id = "entry", value_name = "KEY")]
    key: String,
}

/// A connection for the calls on one map.
struct Connection<'a> {
    client: ControlClient,
    name: &'a str,
    output: OutputFormat,
}

fn parse_value(text: &str) -> Result<Value, String> {
    qmesh_replicas::front::check_exact(text.as_bytes())?;
    serde_json::from_str(text)
        .map_err(|why| format!("it is not JSON ({why}); a string needs quotes: '\"text\"'"))
}

/// Runs the command.
///
/// # Errors
/// No node serves maps, or the operation is refused.
pub(crate) async fn run(args: Args, process: Process, output: OutputFormat) -> anyhow::Result<ExitCode> {
    match args.action {
        Action::Serve(args) => Box::pin(serve::run(*args, process, output)).await,
        Action::Use(operation) => Box::pin(run_until_interrupted(operate(*operation, output))).await,
    }
}

async fn operate(operation: Operation, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let (Operation::Get(Key { map, .. })
    | Operation::Set { key: Key { map, .. }, .. }
    | Operation::Add { key: Key { map, .. }, .. }
    | Operation::Delete { key: Key { map, .. }, .. }
    | Operation::List { map, .. }
    | Operation::Watch(map)) = &operation;
    let mut client = map.target.connect().await?;
    serving_nodes(&mut client, SERVICE, "qmesh map serve").await?;
    let mut connection = Connection { client, name: &map.name, output };
    let result = Box::pin(connection.operate(&operation)).await;
    connection.client.close().await;
    result.map(|()| ExitCode::SUCCESS)
}

fn problem(error: DynamicError) -> Problem {
    let encoded = match error {
        CallError::Failed(failure) => return failure.into(),
        CallError::Service(ServiceError(encoded)) => encoded,
    };
    match serde_json::from_value(encoded.clone()) {
        Ok(Error::Invalid(why) | Error::Limit(why)) => Problem::usage(why),
        Ok(Error::Denied(why) | Error::Unavailable(why)) => Problem::new(Exit::NotExecuted, why),
        Ok(Error::Unknown(why)) => Problem::new(Exit::Unknown, why),
        Ok(error) => Problem::new(Exit::ServiceError, error.to_string()),
        Err(_later_version) => Problem::new(Exit::ServiceError, encoded.to_string()),
    }
}

/// Quotes a key that would disturb a terminal.
fn shown(key: &str) -> String {
    if key.contains(char::is_control) { format!("{key:?}") } else { key.to_owned() }
}

impl Connection<'_> {
    async fn call<T: DeserializeOwned>(&mut self, method: &str, mut arguments: Value) -> anyhow::Result<T> {
        arguments["name"] = self.name.into();
        let response = self.client.call(SERVICE, method, arguments, TIMEOUTS.answer).await?;
        Ok(serde_json::from_value(response.map_err(problem)?)?)
    }

    async fn operate(&mut self, operation: &Operation) -> anyhow::Result<()> {
        let (facts, text) = match operation {
            Operation::Get(Key { key, .. }) => {
                let entry: Option<MapEntry> = self.call("get", json!({ "key": key })).await?;
                let absent =
                    || Problem::new(Exit::ServiceError, format!("{:?} has no key {key:?}", self.name));
                let entry = entry.ok_or_else(absent)?;
                (json!(entry), entry.value.to_string())
            }
            Operation::Set { key, value, if_revision, ttl } => {
                let ttl_ms = ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
                let arguments =
                    json!({ "key": key.key, "value": value, "if_revision": if_revision, "ttl_ms": ttl_ms });
                let revision: u64 = self.call("set", arguments).await?;
                (json!({ "revision": revision }), format!("stored as revision {revision}"))
            }
            Operation::Add { key, amount } => {
                let counter: Counter = self.call("add", json!({ "key": key.key, "amount": amount })).await?;
                (json!(counter), counter.value.to_string())
            }
            Operation::Delete { key, if_revision } => {
                let revision: Option<u64> =
                    self.call("delete", json!({ "key": key.key, "if_revision": if_revision })).await?;
                let text = revision.map_or_else(
                    || "the key was absent".to_owned(),
                    |it| format!("deleted as revision {it}"),
                );
                (json!({ "revision": revision }), text)
            }
            Operation::List { prefix, .. } => return self.list(prefix.as_deref()).await,
            Operation::Watch(_) => return self.watch().await,
        };
        Ok(if self.output == OutputFormat::Json { output::json(&facts) } else { output::line(text) }?)
    }

    async fn list(&mut self, prefix: Option<&str>) -> anyhow::Result<()> {
        let mut entries = Vec::<MapEntry>::new();
        loop {
            let after = entries.last().map(|entry| &entry.key);
            let page: Page = self.call("list", json!({ "prefix": prefix, "after": after })).await?;
            entries.extend(page.entries);
            if !page.has_more {
                break;
            }
        }
        if self.output == OutputFormat::Json {
            return Ok(output::json(&entries)?);
        }
        let mut table = Table::new(["KEY", "REVISION", "EXPIRES", "VALUE"]);
        for MapEntry { key, value, revision, expires_ms, .. } in entries {
            let plain = [
                revision.to_string(),
                expires_ms.map(local_time::date_and_time).unwrap_or_default(),
                value.to_string(),
            ];
            let plain = plain.map(|text| TableCell::new(text, Shade::Plain));
            table.row([TableCell::new(shown(&key), Shade::Name)].into_iter().chain(plain));
        }
        Ok(table.print()?)
    }

    async fn watch(&mut self) -> anyhow::Result<()> {
        let arguments = json!({ "name": self.name });
        let mut notices =
            open_stream(&mut self.client, SERVICE, "watch", &arguments).await?.map_err(problem)?;
        let (mut printer, ended) = (Printer::default(), |why: &str| {
            Problem::new(Exit::Failed, format!("the watch has ended: {why}"))
                .hint("run the command again; a new watch starts with a snapshot")
        });
        while let Some(item) = notices.recv().await.map_err(|failure| ended(failure.detail()))? {
            let Notice { kind, key, value, revision, .. } = serde_json::from_value(item.clone())?;
            let (key, revision) = (output::bold(&shown(&key.unwrap_or_default())), revision.unwrap_or(0));
            let is_output_open = match kind {
                _ if self.output == OutputFormat::Json => printer.json(&item).await?,
                NoticeKind::Put => {
                    printer
                        .line(&format!("{revision} {key} = {}", output::sanitize(&value.to_string())))
                        .await?
                }
                NoticeKind::Delete => printer.line(&format!("{revision} {key} deleted")).await?,
                NoticeKind::Reset => printer.line(&format!("snapshot of revision {revision}")).await?,
                NoticeKind::Stale => printer.line("stale: changes may be missing").await?,
                _ => printer.line("current").await?,
            };
            if !is_output_open {
                return Ok(());
            }
        }
        Err(ended("the serving node is stopping").into())
    }
}
