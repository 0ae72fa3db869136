//! `qmesh mailbox send`: sends one message.

use std::time::Duration;

use qmesh::{Caller, Receiver};
use qmesh_services::mailbox::{Durability, MailboxError, Message, Receipt, pieces};
use qmesh_terminal::{
    exit::Problem,
    output::{self, OutputFormat},
};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::connection::{
    CALL_TIMEOUT, MOVE_RETRY_DELAY, MailboxConnection, MailboxTarget, is_permanent, problem, rejection,
};
use crate::{parse::durations, payload::PayloadArgs};

/// Arguments of `qmesh mailbox send`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The name of the mailbox.
    mailbox: String,
    #[command(flatten)]
    payload: PayloadArgs,
    /// The message id (default: random). Sends with the same id are deduplicated for ten minutes.
    #[arg(long, value_name = "MESSAGE_ID")]
    id: Option<String>,
    /// Time to live, after which the message becomes a dead letter (default: 14 days).
    #[arg(long, value_name = "DURATION", value_parser = durations::parse_nonzero_seconds)]
    ttl: Option<Duration>,
    /// Delay delivery by this duration.
    #[arg(long, value_name = "DURATION", value_parser = durations::parse_seconds)]
    delay: Option<Duration>,
    /// Messages with the same key are delivered one at a time, in order.
    #[arg(long, value_name = "KEY")]
    by_key: Option<String>,
    /// The payload's media type, for example application/json.
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    /// Sign the message with the key of this client.
    #[arg(long)]
    sign: bool,
    /// Do not wait until the message is on disk.
    #[arg(long)]
    buffered: bool,
    /// Store the message on a second node if the mailbox's node is unavailable.
    #[arg(long)]
    or_second_node: bool,
    #[command(flatten)]
    target: MailboxTarget,
}

/// Sends the message, and prints the receipt.
pub(super) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<()> {
    let mut message = Message::to(args.mailbox, args.payload.read().await?);
    message = args.id.into_iter().fold(message, Message::id);
    message = args.ttl.into_iter().fold(message, Message::ttl);
    message = args.delay.into_iter().fold(message, Message::delay);
    message.headers = args.payload.headers.into_iter().map(|header| (header.name, header.value)).collect();
    (message.key, message.content_type) = (args.by_key, args.content_type);
    (message.is_buffered, message.allows_second_node) = (args.buffered, args.or_second_node);
    message.check().map_err(problem)?;
    let owner = message.recipient.split('/').next().unwrap_or_default();
    // `Caller::outside` returns `None` if the name is not valid in a certificate.
    if Caller::outside(owner).is_none() {
        let notice = format!(
            "no node or client can be named {owner}: only a caller granted by --owner, or a Qight client, can read this mailbox"
        );
        output::notice(&notice, output);
    }
    let mut connection = MailboxConnection::open(args.target).await?;
    if args.sign {
        let now = u64::try_from(jiff::Timestamp::now().as_millisecond())?;
        message = message.signed_by(&connection.credentials()?, now);
    }
    let payload = std::mem::take(&mut message.payload);
    let items = || Receiver::of(pieces(payload.clone()).map(|piece| json!(piece)));
    let receipt = upload(&mut connection, &message, items).await;
    connection.close().await;
    let id_hint = format!("the id of the message is {}", message.id);
    let receipt = receipt.map_err(|error| match error.downcast::<Problem>() {
        Ok(problem) if problem.may_have_run() => problem.add_hint(id_hint).into(),
        Ok(problem) if matches!(rejection(&problem), Some(MailboxError::Refused(_))) => problem
            .hint("its owner can allow senders with `qmesh mailbox set MAILBOX --sender CALLERS`")
            .into(),
        Ok(problem) => problem.into(),
        Err(error) => error.context(id_hint),
    })?;
    match output {
        OutputFormat::Json => output::json(&receipt)?,
        OutputFormat::Table => output::prose(describe_receipt(&receipt))?,
    }
    Ok(())
}

/// Sends a message. With `--or-second-node`, fails over to another node if the first is unresponsive.
async fn upload(
    connection: &mut MailboxConnection,
    message: &Message,
    items: impl Fn() -> Receiver<Value>,
) -> anyhow::Result<Receipt> {
    let (arguments, deadline) = (json!({ "message": message }), Instant::now() + CALL_TIMEOUT);
    let mut unknown_outcome = None;
    loop {
        let error = match connection.upload("send_large", &arguments, &items).await {
            Ok(receipt) => return Ok(receipt),
            Err(error) => error,
        };
        let problem_is = |test: fn(&Problem) -> bool| error.downcast_ref().is_some_and(test);
        if !message.allows_second_node
            || problem_is(|it| rejection(it).is_some() || is_permanent(it))
            || Instant::now() >= deadline
        {
            // If an earlier attempt had an unknown outcome, report that error, since the message may have
            // been stored.
            return Err(unknown_outcome.unwrap_or(error));
        }
        if problem_is(Problem::may_have_run) {
            unknown_outcome = Some(error);
        }
        sleep(MOVE_RETRY_DELAY).await;
        if let Err(error) = connection.reopen().await {
            tracing::debug!(target: "qmesh::cli", %error, "no other node was reached");
        }
    }
}

fn describe_receipt(Receipt { id, durability, node, is_repeat, is_on_second_node, .. }: &Receipt) -> String {
    let what = match durability {
        _ if *is_repeat => "was already accepted",
        Durability::Synced => "is stored and synced",
        _ => "is buffered",
    };
    let suffix = if *is_on_second_node { ", until the node of its mailbox is back" } else { "" };
    format!("{id} {what} on {node}{suffix}")
}
