//! `qmesh mailbox`: sends, receives and manages messages, and runs a mailbox node.

pub(super) mod backup;
mod connection;
mod exec;
mod export;
pub(super) mod import;
mod list;
mod read;
mod send;
pub(crate) mod serve;

use std::process::ExitCode;

use clap::Subcommand;
use qmesh_services::mailbox::Settings;
use qmesh_terminal::{
    output::{self, OutputFormat},
    text,
};
use serde_json::json;

use self::connection::{MailboxConnection, MailboxTarget};
use crate::{commands::verify, process::Process, signals::run_until_interrupted};

/// Arguments of `qmesh mailbox`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  qmesh mailbox serve
  qmesh mailbox send billing 'invoice 7'
  qmesh mailbox receive billing --as billing

The mailboxes billing and billing/... belong to the node or client whose name is billing.")]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) action: Action,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Action {
    /// Run a node that stores mailboxes. It also serves topics.
    Serve(Box<serve::Args>),
    /// Send a message.
    Send(send::Args),
    /// Print and acknowledge messages as they arrive, or run a command for each.
    Receive(read::ReceiveArgs),
    /// Print the messages that are ready, and acknowledge them.
    Fetch(read::FetchArgs),
    /// Print the first messages without consuming them.
    Peek(read::PeekArgs),
    /// List a mailbox's dead letters with their reasons.
    Dead(read::PeekArgs),
    /// Requeue a mailbox's dead letters.
    Retry(Retry),
    /// Delete all messages in a mailbox. Use NAME.dead for its dead letters.
    Purge(MailboxArgs),
    /// Show or set a mailbox's allowed receivers and senders, and its topic subscriptions.
    Set(Set),
    /// List the mailboxes of all nodes.
    List(MailboxTarget),
    /// Abandon a node that is down or has lost its store. Its mailboxes restart empty, without their
    /// settings.
    Forget(Forget),
    /// Back up all mailboxes while the nodes are running.
    Export(export::Args),
    /// Restore messages, dead letters and settings from a backup, adding to the existing mailboxes.
    Import(import::Args),
    /// Check a stopped node's mailbox file, and salvage the intact data.
    Verify(verify::Args),
}

/// A mailbox, and the node to connect to.
#[derive(Debug, clap::Args)]
pub(crate) struct MailboxArgs {
    /// The name of the mailbox.
    mailbox: String,
    #[command(flatten)]
    target: MailboxTarget,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Retry {
    /// Only the dead letter with this id.
    #[arg(long, value_name = "MESSAGE_ID")]
    id: Option<String>,
    #[command(flatten)]
    named: MailboxArgs,
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "A flag replaces its own list, and may be repeated. An empty value, '', empties the list."
)]
pub(crate) struct Set {
    /// Callers that may receive, besides the owner, for example 'node/worker-*'.
    #[arg(long, value_name = "CALLERS")]
    receiver: Vec<String>,
    /// Callers that may send, besides the owner (default: everyone).
    #[arg(long, value_name = "CALLERS")]
    sender: Vec<String>,
    /// A topic filter to subscribe to, for example 'orders.>'.
    #[arg(long, value_name = "FILTER")]
    topic: Vec<String>,
    #[command(flatten)]
    named: MailboxArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Forget {
    /// The name of the node to abandon.
    #[arg(value_name = "NODE")]
    away: String,
    #[command(flatten)]
    target: MailboxTarget,
}

/// Runs the command.
///
/// # Errors
/// A [`Problem`](qmesh_terminal::exit::Problem) whose exit code reflects the outcome of the call.
pub(crate) async fn run(args: Args, process: Process, output: OutputFormat) -> anyhow::Result<ExitCode> {
    match args.action {
        Action::Serve(args) => Box::pin(serve::run(*args, process, output)).await,
        Action::Receive(args) => Box::pin(read::receive(args, output)).await,
        Action::Fetch(args) => Box::pin(read::fetch(args, output)).await,
        action => {
            run_until_interrupted(async { run_action(action, output).await.map(|()| ExitCode::SUCCESS) })
                .await
        }
    }
}

async fn run_action(action: Action, output: OutputFormat) -> anyhow::Result<()> {
    match action {
        Action::Serve(_) | Action::Receive(_) | Action::Fetch(_) => {
            unreachable!("`run` handles these actions")
        }
        Action::Send(args) => Box::pin(send::run(args, output)).await,
        Action::Peek(args) => Box::pin(read::peek(args, "", output)).await,
        Action::Dead(args) => Box::pin(read::peek(args, ".dead", output)).await,
        Action::Retry(Retry { id, named }) => {
            let arguments = json!({ "mailbox": named.mailbox, "id": id });
            match (Box::pin(call_once(named.target, "retry", arguments)).await?, id) {
                (0, Some(id)) => anyhow::bail!("{} has no dead letter with the id {id}", named.mailbox),
                (count, _) => print_count(count, "sent again", output),
            }
        }
        Action::Purge(MailboxArgs { mailbox, target }) => print_count(
            Box::pin(call_once(target, "purge", json!({ "mailbox": mailbox }))).await?,
            "deleted",
            output,
        ),
        Action::Export(args) => Box::pin(export::run(args, output)).await,
        Action::Import(args) => Box::pin(import::run(args, output)).await,
        Action::Verify(args) => verify::run(args, "mailbox", output).await,
        Action::Set(args) => Box::pin(set(args, output)).await,
        Action::List(target) => {
            list::print(&Box::pin(call_once::<Vec<_>>(target, "overview", json!({}))).await?, output)
        }
        Action::Forget(Forget { away, target }) => {
            Box::pin(call_once::<()>(target, "forget", json!({ "node": away }))).await?;
            output::notice(
                &format!(
                    "the mailboxes of {away} are served again; where their settings were lost, every member may send until \
                 `qmesh mailbox set` or `import` restores them"
                ),
                output,
            );
            Ok(())
        }
    }
}

/// Makes one call.
async fn call_once<T: serde::de::DeserializeOwned>(
    target: MailboxTarget,
    method: &str,
    arguments: serde_json::Value,
) -> anyhow::Result<T> {
    let mut connection = MailboxConnection::open(target).await?;
    let response = connection.call(method, &arguments).await;
    connection.close().await;
    response
}

fn print_count(count: usize, verb: &str, output: OutputFormat) -> anyhow::Result<()> {
    match output {
        OutputFormat::Json => output::json(&json!({ "messages": count }))?,
        OutputFormat::Table => output::line(format!("{} {verb}", text::count(count, "message")))?,
    }
    Ok(())
}

async fn set(Set { receiver, sender, topic, named }: Set, output: OutputFormat) -> anyhow::Result<()> {
    let mut connection = MailboxConnection::open(named.target).await?;
    let mut settings: Settings =
        connection.call("configure", &json!({ "mailbox": named.mailbox, "settings": null })).await?;
    let before = settings.clone();
    for (list, typed) in
        [(&mut settings.receivers, receiver), (&mut settings.senders, sender), (&mut settings.topics, topic)]
    {
        if !typed.is_empty() {
            *list = typed.into_iter().filter(|entry| !entry.is_empty()).collect();
        }
    }
    if settings != before {
        settings =
            connection.call("configure", &json!({ "mailbox": named.mailbox, "settings": settings })).await?;
    }
    connection.close().await;
    if output == OutputFormat::Json {
        return Ok(output::json(&settings)?);
    }
    let list_or =
        |list: &[String], none: &str| if list.is_empty() { none.to_owned() } else { list.join(", ") };
    let (receivers, senders) =
        (list_or(&settings.receivers, "only the owner"), list_or(&settings.senders, "everybody"));
    Ok(output::line(format!(
        "receivers  {receivers}\nsenders    {senders}\ntopics     {}",
        list_or(&settings.topics, "none")
    ))?)
}
