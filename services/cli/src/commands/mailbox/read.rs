//! `qmesh mailbox receive`, `fetch`, `peek` and `dead`: print messages, or run a command for each.

use std::{collections::BTreeMap, pin::pin, process::ExitCode, time::Duration};

use anyhow::Context as _;
use clap::ValueEnum;
use qmesh::{Caller, identity::Credentials};
use qmesh_services::{
    Content,
    mailbox::{Assembler, Dead, Ending, Envelope, Lease, Leased, MailboxError, Receive, Settlement},
};
use qmesh_terminal::{
    exit::Problem,
    output::{self, OutputFormat, Printer, faint},
};
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{
    MailboxArgs,
    connection::{MailboxConnection, is_permanent, problem},
    exec::{Exec, parse_command},
};
use crate::{
    parse::durations,
    payload::one_line,
    signals::{Signals, exit_code},
};

/// Long-poll timeout of one fetch.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(30);
/// Default prefetch of `receive` when it prints messages.
const DEFAULT_PREFETCH: u32 = 16;
/// Delay before `receive` retries an unavailable mailbox.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Timeout for returning leased messages to the mailbox on exit.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// A mailbox, and how to print its messages.
#[derive(Debug, clap::Args)]
struct ReadArgs {
    /// Print only the payloads, byte for byte, with nothing between them.
    #[arg(long)]
    raw: bool,
    #[command(flatten)]
    named: MailboxArgs,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  qmesh mailbox receive billing --as billing --exec './book \"$MESSAGE_ID\"'

The command gets the payload as its input, and the variables MESSAGE_ID, MESSAGE_MAILBOX, MESSAGE_SENDER, \
MESSAGE_SIGNER, MESSAGE_ATTEMPTS, MESSAGE_KEY, MESSAGE_CONTENT_TYPE, MESSAGE_HEADERS, TRACEPARENT and TRACESTATE.")]
pub(crate) struct ReceiveArgs {
    /// Exit after this many messages.
    #[arg(long, value_name = "NUMBER")]
    count: Option<u32>,
    /// Run this shell command for each message. Exit code 0 acknowledges the message, 65 dead-letters it, and
    /// any other code redelivers it.
    #[arg(long, value_name = "COMMAND", conflicts_with = "raw", value_parser = parse_command)]
    exec: Option<String>,
    /// Number of messages to lease at a time (default: 16, or 1 with --exec).
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..=4096))]
    prefetch: Option<u32>,
    /// Lease duration. If this process is killed, its messages are redelivered after this time.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = durations::parse_nonzero_seconds)]
    lease: Duration,
    #[command(flatten)]
    reading: ReadArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct FetchArgs {
    /// Maximum number of messages.
    #[arg(long, value_name = "NUMBER", default_value = "16", value_parser = clap::value_parser!(u32).range(1..=4096))]
    max: u32,
    /// How long to wait for the first message.
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = durations::parse_seconds)]
    wait: Duration,
    /// What to do with the messages after printing them.
    #[arg(long, value_enum, default_value = "ack", value_name = "ENDING", ignore_case = true)]
    then: AfterFetch,
    #[command(flatten)]
    reading: ReadArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct PeekArgs {
    /// Maximum number of messages.
    #[arg(long, value_name = "NUMBER", default_value = "100")]
    max: u32,
    #[command(flatten)]
    reading: ReadArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum AfterFetch {
    /// Acknowledge and delete them.
    Ack,
    /// Redeliver them without counting the attempt.
    Release,
    /// Redeliver them after a backoff, and count the attempt.
    Fail,
    /// Move them to the dead letters.
    Reject,
}

/// A message as JSON.
#[derive(Serialize)]
struct MessageJson<'a> {
    id: &'a str,
    sender: &'a str,
    recipient: &'a str,
    unix_ms: u64,
    attempts: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    delay_ms: Option<u64>,
    key: Option<&'a str>,
    content_type: Option<&'a str>,
    headers: &'a BTreeMap<String, String>,
    payload: Content,
    /// The signer of the message, as verified by this command.
    signer: Option<String>,
    dead: Option<&'a Dead>,
}

/// Reads one mailbox.
struct Reader {
    connection: MailboxConnection,
    mailbox: String,
    /// Prints the messages, unless `exec` handles them.
    sink: MessagePrinter,
    /// The command that handles the messages, if they are not printed.
    exec: Option<Exec>,
    current: Batch,
    /// Whether the mailbox has accepted a fetch. Once it has, `receive` retries during an outage instead of
    /// failing.
    has_fetched: bool,
}

/// The messages that one fetch has leased. Each lease is then settled: its message is acknowledged, rejected,
/// failed or released.
#[derive(Default)]
struct Batch {
    /// The random receiver id that the batch was fetched with. Reset to `None` once all leases of the batch
    /// are settled.
    receiver: Option<u64>,
    leases: Vec<Lease>,
    /// How to settle each finished message (acknowledge, reject and so on), in lease order.
    endings: Vec<Ending>,
}

/// The result of handling a message.
struct HandlingResult {
    ending: Ending,
    /// Whether the message was printed, or its command has run.
    is_handled: bool,
}

/// Prints messages.
struct MessagePrinter {
    credentials: Credentials,
    printer: Printer,
    output: OutputFormat,
    is_raw: bool,
    /// Whether standard output was closed.
    is_closed: bool,
}

pub(super) async fn receive(args: ReceiveArgs, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let ReceiveArgs { count, exec, prefetch, lease, reading } = args;
    // With `--exec`, lease one message at a time: the command may be slow, and idle workers can take the
    // other messages.
    let prefetch = prefetch.unwrap_or_else(|| if exec.is_some() { 1 } else { DEFAULT_PREFETCH });
    let request = Receive::of(&reading.named.mailbox).lease(lease);
    let receive = async |reader: &mut Reader| {
        reader.exec = exec.map(Exec::new);
        reader.receive(&request, prefetch, count).await
    };
    Reader::run(reading, output, receive).await
}

pub(super) async fn fetch(args: FetchArgs, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let reason = || "by `qmesh mailbox fetch`".to_owned();
    let ending = match args.then {
        AfterFetch::Ack => Ending::Ack,
        AfterFetch::Release => Ending::Release,
        AfterFetch::Fail => Ending::Fail(reason()),
        AfterFetch::Reject => Ending::Reject(reason()),
    };
    let request = Receive::of(&args.reading.named.mailbox).prefetch(args.max);
    let fetch = async |reader: &mut Reader| {
        let deadline = Instant::now() + args.wait;
        let wait = || deadline.saturating_duration_since(Instant::now()).min(LONG_POLL_TIMEOUT);
        // Fetch again until the deadline, since a fetch also returns early when its mailbox moves.
        while reader.process_batch(&request, wait(), &ending).await? == 0 {
            if Instant::now() >= deadline || reader.sink.is_closed {
                output::notice_on_terminal("no message is ready", output);
                break;
            }
        }
        Ok(())
    };
    Reader::run(args.reading, output, fetch).await
}

/// Prints messages without consuming them. `suffix` is `.dead` to read the dead letters, and otherwise empty.
pub(super) async fn peek(args: PeekArgs, suffix: &str, output: OutputFormat) -> anyhow::Result<()> {
    let Reader { mut connection, mailbox, mut sink, .. } = Reader::open(args.reading, output).await?;
    let mailbox = format!("{}{suffix}", mailbox.strip_suffix(suffix).unwrap_or(&mailbox));
    let mut parts = connection.download("peek", &json!({ "mailbox": mailbox, "max": args.max })).await?;
    // The `Assembler` reassembles messages from the parts of the stream.
    let (mut assembler, mut is_empty) = (Assembler::default(), true);
    while !sink.is_closed
        && let Some(part) = parts.recv().await.map_err(Problem::from)?
    {
        if let Some(Leased { envelope, .. }) = assembler.take(serde_json::from_value(part)?)? {
            is_empty = false;
            sink.print(&envelope).await?;
        }
    }
    if is_empty {
        output::notice_on_terminal(&format!("{mailbox} is empty"), output);
    }
    drop(parts);
    connection.close().await;
    Ok(())
}

impl Reader {
    async fn open(ReadArgs { raw, named }: ReadArgs, output: OutputFormat) -> anyhow::Result<Self> {
        let connection = Box::pin(MailboxConnection::open(named.target)).await?;
        let sink = MessagePrinter {
            credentials: connection.credentials()?,
            printer: Printer::default(),
            output,
            is_raw: raw,
            is_closed: false,
        };
        Ok(Self {
            connection,
            mailbox: named.mailbox,
            sink,
            exec: None,
            current: Batch::default(),
            has_fetched: false,
        })
    }

    /// Runs `work` until it completes or a signal arrives, then releases the unfinished messages.
    async fn run(
        reading: ReadArgs,
        output: OutputFormat,
        work: impl AsyncFnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<ExitCode> {
        let mut signals = Signals::listen()?.with_hangup()?;
        let mut reader = tokio::select! {
            biased;
            signal = signals.next() => return Ok(exit_code(signal)),
            reader = Self::open(reading, output) => reader?,
        };
        let result = tokio::select! {
            biased;
            signal = signals.next() => Ok(exit_code(signal)),
            worked = Box::pin(work(&mut reader)) => worked.map(|()| ExitCode::SUCCESS),
        };
        tokio::select! {
            biased;
            signal = signals.next() => return Ok(exit_code(signal)),
            () = reader.release_leases() => {}
        }
        reader.connection.close().await;
        result
    }

    async fn receive(
        &mut self,
        request: &Receive,
        prefetch: u32,
        mut remaining: Option<u32>,
    ) -> anyhow::Result<()> {
        while remaining != Some(0) && !self.sink.is_closed {
            let wait = if self.has_fetched { LONG_POLL_TIMEOUT } else { Duration::ZERO };
            let request =
                request.clone().prefetch(remaining.map_or(prefetch, |remaining| remaining.min(prefetch)));
            match self.process_batch(&request, wait, &Ending::Ack).await {
                Ok(count) => remaining = remaining.map(|remaining| remaining.saturating_sub(count)),
                Err(error)
                    if self.has_fetched
                        && !error.is::<std::io::Error>()
                        && !error.downcast_ref().is_some_and(is_permanent) =>
                {
                    output::notice(&format!("{error}; waiting for the mailbox"), self.sink.output);
                    sleep(RETRY_DELAY).await;
                    while self.connection.reopen().await.is_err() {
                        sleep(RETRY_DELAY).await;
                    }
                    self.release_leases().await;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Leases a batch, handles it, and settles its leases. Returns the number of messages handled.
    ///
    /// After an error or a cancellation, [`release_leases`](Self::release_leases) settles the remaining
    /// leases.
    async fn process_batch(
        &mut self,
        request: &Receive,
        wait: Duration,
        after_printing: &Ending,
    ) -> anyhow::Result<u32> {
        let Self { connection, mailbox, sink, exec, current, has_fetched } = self;
        let receiver = *current.receiver.insert(rand::random());
        let arguments = json!({ "request": request, "receiver": receiver, "wait_ms": wait.as_millis() });
        let (mut parts, mut assembler) =
            (connection.download("fetch", &arguments).await?, Assembler::default());
        *has_fetched = true;
        let mut batch = Vec::new();
        while let Some(part) = parts.recv().await.map_err(Problem::from)? {
            let leased = assembler.take(serde_json::from_value(part)?)?;
            batch.extend(leased.and_then(|Leased { envelope, lease }| Some((envelope, lease?))));
        }
        current.leases = batch.iter().map(|(_, lease)| *lease).collect();
        let (mut renew_at, mut count) = (Instant::now() + request.renewal_period(), 0);
        for (envelope, _) in &batch {
            let (handled, renewed) = {
                let mut handling = pin!(handle(sink, exec.as_mut(), mailbox, envelope, after_printing));
                let mut renewed = Ok(());
                // Finish handling a started message even if its lease is lost.
                loop {
                    match timeout_at(renew_at, &mut handling).await {
                        Ok(handled) => break (handled?, renewed),
                        Err(_slow) => renewed = current.renew(connection, mailbox).await,
                    }
                    renew_at = Instant::now() + request.renewal_period();
                }
            };
            count += u32::from(handled.is_handled);
            current.endings.push(handled.ending);
            renewed?;
            if exec.is_some() {
                current.settle(connection, mailbox).await?;
            }
        }
        current.settle(connection, mailbox).await?;
        current.receiver = None;
        Ok(count)
    }

    /// Stops the command, settles the finished messages, and releases the rest.
    async fn release_leases(&mut self) {
        let Self { connection, mailbox, sink, exec, current, .. } = self;
        if let Some(exec) = exec
            && let Err(error) = exec.stop().await
        {
            output::notice(&format!("{error:#}"), sink.output);
        }
        let mut current = std::mem::take(current);
        let Some(receiver) = current.receiver else { return };
        let had_leases = !current.leases.is_empty();
        let release = async {
            let settled = current.settle(connection, mailbox).await;
            // Closing the receiver also releases messages that the mailbox had sent, but that had not arrived
            // here.
            connection
                .call::<()>("close", &json!({ "mailbox": mailbox, "receiver": receiver, "kept": [] }))
                .await?;
            settled
        };
        let released =
            timeout(RELEASE_TIMEOUT, release).await.context("the mailbox does not answer").flatten();
        if let (Err(error), true) = (released, had_leases) {
            output::notice(
                &format!("{error}; messages are redelivered when their leases expire"),
                sink.output,
            );
        }
    }
}

/// Prints a message, or runs the command for it.
async fn handle(
    sink: &mut MessagePrinter,
    exec: Option<&mut Exec>,
    mailbox: &str,
    envelope: &Envelope,
    after_printing: &Ending,
) -> anyhow::Result<HandlingResult> {
    let signer = match envelope.verify(&sink.credentials) {
        Err(why) if !mailbox.ends_with(".dead") => {
            output::notice(&format!("{} is rejected: {why}", envelope.id), sink.output);
            return Ok(HandlingResult { ending: Ending::Reject(why), is_handled: false });
        }
        signer => signer.unwrap_or_default().map(|signer| Caller::from(signer).to_string()),
    };
    let Some(exec) = exec else {
        let is_handled = sink.print(envelope).await;
        let is_handled =
            is_handled.context("the output cannot be written; the messages stay in the mailbox")?;
        return Ok(HandlingResult {
            ending: if is_handled { after_printing.clone() } else { Ending::Release },
            is_handled,
        });
    };
    let ending = exec.run(envelope, signer).await?;
    match &ending {
        Ending::Fail(why) => output::notice(&format!("{} has failed: {why}", envelope.id), sink.output),
        Ending::Reject(why) => output::notice(&format!("{} is rejected: {why}", envelope.id), sink.output),
        _ => {}
    }
    Ok(HandlingResult { ending, is_handled: true })
}

impl Batch {
    /// Extends the leases. The protocol expresses this as a settlement with [`Ending::Renew`].
    async fn renew(&self, connection: &mut MailboxConnection, mailbox: &str) -> anyhow::Result<()> {
        settle(connection, mailbox, self.leases.iter().zip(std::iter::repeat(&Ending::Renew))).await
    }

    /// Settles the leases of the finished messages.
    async fn settle(&mut self, connection: &mut MailboxConnection, mailbox: &str) -> anyhow::Result<()> {
        settle(connection, mailbox, self.leases.iter().zip(&self.endings)).await?;
        self.leases.drain(..self.endings.len());
        self.endings.clear();
        Ok(())
    }
}

async fn settle(
    connection: &mut MailboxConnection,
    mailbox: &str,
    endings: impl Iterator<Item = (&Lease, &Ending)>,
) -> anyhow::Result<()> {
    let settlement =
        |(lease, ending): (&Lease, &Ending)| Settlement { lease: *lease, ending: ending.clone() };
    let settlements: Vec<_> = endings.map(settlement).collect();
    if settlements.is_empty() {
        return Ok(());
    }
    let valid: Vec<bool> =
        connection.call("settle", &json!({ "mailbox": mailbox, "settlements": settlements })).await?;
    if valid.contains(&false) { Err(problem(MailboxError::LeaseLost).into()) } else { Ok(()) }
}

impl MessagePrinter {
    /// Prints a message. Returns false if standard output was closed.
    async fn print(&mut self, envelope: &Envelope) -> std::io::Result<bool> {
        let signer = envelope
            .verify(&self.credentials)
            .unwrap_or_default()
            .map(|signer| Caller::from(signer).to_string());
        let message = MessageJson {
            id: &envelope.id,
            sender: &envelope.sender,
            recipient: &envelope.recipient,
            unix_ms: envelope.unix_ms,
            attempts: envelope.attempts,
            delay_ms: envelope.delay_ms,
            key: envelope.key.as_deref(),
            content_type: envelope.content_type.as_deref(),
            headers: &envelope.headers,
            payload: Content::of(&envelope.payload),
            signer,
            dead: envelope.dead.as_ref(),
        };
        let is_output_open = match self.output {
            _ if self.is_closed => false,
            _ if self.is_raw => self.printer.bytes(&envelope.payload).await?,
            OutputFormat::Json => self.printer.json(&message).await?,
            OutputFormat::Table => {
                self.printer
                    .line(&format!("{}\n  {}", faint(&heading(&message)), one_line(&message.payload)))
                    .await?
            }
        };
        self.is_closed = !is_output_open;
        Ok(is_output_open)
    }
}

/// Formats a message's metadata on one line.
fn heading(message: &MessageJson<'_>) -> String {
    let mut facts = vec![format!("{} from {}", message.id, message.sender)];
    facts.extend(message.signer.as_ref().map(|_| "signed".to_owned()));
    facts.extend(message.key.map(|key| format!("key {key}")));
    facts.extend(
        message.delay_ms.map(|ms| format!("delayed by {}", qmesh::HumanDuration(Duration::from_millis(ms)))),
    );
    facts.extend((message.attempts > 1).then(|| format!("attempt {}", message.attempts)));
    facts.extend(message.headers.iter().map(|(name, value)| format!("{name}={value}")));
    facts.extend(message.dead.map(ToString::to_string));
    facts.join(", ").replace(char::is_control, " ")
}
