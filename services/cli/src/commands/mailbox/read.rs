//! `qmesh mailbox receive`, `fetch`, `peek` and `dead`: print messages.

use std::{collections::BTreeMap, pin::pin, time::Duration};

use anyhow::Context as _;
use clap::ValueEnum;
use qmesh::{Caller, Credentials};
use qmesh_services::{
    Content,
    mailbox::{Assembler, Dead, Ending, Envelope, Lease, Leased, MailboxError, Receive, Settlement},
};
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::{
    Named,
    counter::{Counter, problem},
};
use crate::{
    exit::Problem,
    output::{self, OutputFormat, Printer, faint},
    parse::durations,
    payload::one_line,
};

/// How long one call waits for messages.
const WAIT: Duration = Duration::from_secs(30);
/// How many messages `receive` holds at a time.
const PREFETCH: u32 = 16;
/// The pause before `receive` asks again for a mailbox that is away.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A mailbox, and how to print its messages.
#[derive(Debug, clap::Args)]
struct Reading {
    /// Print only the payloads, byte for byte, with nothing between them.
    #[arg(long)]
    raw: bool,
    #[command(flatten)]
    named: Named,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ReceiveArgs {
    /// End after this many messages.
    #[arg(long, value_name = "NUMBER")]
    count: Option<u32>,
    #[command(flatten)]
    reading: Reading,
}

#[derive(Debug, clap::Args)]
pub(crate) struct FetchArgs {
    /// The most messages.
    #[arg(long, value_name = "NUMBER", default_value = "16", value_parser = clap::value_parser!(u32).range(1..=4096))]
    max: u32,
    /// How long to wait for the first message.
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = durations::parse_seconds)]
    wait: Duration,
    /// What becomes of the messages after they are printed.
    #[arg(long, value_enum, default_value = "ack", value_name = "ENDING", ignore_case = true)]
    then: Then,
    #[command(flatten)]
    reading: Reading,
}

#[derive(Debug, clap::Args)]
pub(crate) struct PeekArgs {
    /// The most messages.
    #[arg(long, value_name = "NUMBER", default_value = "100")]
    max: u32,
    #[command(flatten)]
    reading: Reading,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Then {
    /// They are deleted.
    Ack,
    /// They come again, and the attempt does not count.
    Release,
    /// They come again after a pause, and the attempt counts.
    Fail,
    /// They are dead letters.
    Reject,
}

/// A message as JSON.
#[derive(Serialize)]
struct Shown<'a> {
    id: &'a str,
    sender: &'a str,
    recipient: &'a str,
    unix_ms: u64,
    attempts: u32,
    key: Option<&'a str>,
    content_type: Option<&'a str>,
    headers: &'a BTreeMap<String, String>,
    payload: Content,
    /// Who has signed the message, as this command has verified it.
    signer: Option<String>,
    dead: Option<&'a Dead>,
}

/// Reads one mailbox.
struct Reader {
    counter: Counter,
    mailbox: String,
    screen: Screen,
}

/// Prints messages.
struct Screen {
    credentials: Credentials,
    printer: Printer,
    output: OutputFormat,
    is_raw: bool,
    /// Whether nobody reads the output any more.
    is_closed: bool,
}

pub(super) async fn receive(args: ReceiveArgs, output: OutputFormat) -> anyhow::Result<()> {
    let (mut reader, mut left) = (Reader::open(args.reading, output).await?, args.count);
    let mut has_begun = false;
    while left != Some(0) && !reader.screen.is_closed {
        let wait = if has_begun { WAIT } else { Duration::ZERO };
        match reader.batch(left.map_or(PREFETCH, |left| left.min(PREFETCH)), wait, &Ending::Ack).await {
            Ok(count) => left = left.map(|left| left.saturating_sub(count)),
            Err(error)
                if has_begun
                    && !error.is::<std::io::Error>()
                    && !error.downcast_ref().is_some_and(Problem::is_lasting) =>
            {
                output::notice(&format!("{error}; waiting for the mailbox"), output);
                sleep(RETRY_PAUSE).await;
                while reader.counter.reopen().await.is_err() {
                    sleep(RETRY_PAUSE).await;
                }
            }
            Err(error) => return Err(error),
        }
        has_begun = true;
    }
    reader.counter.close().await;
    Ok(())
}

pub(super) async fn fetch(args: FetchArgs, output: OutputFormat) -> anyhow::Result<()> {
    let by = || "by `qmesh mailbox fetch`".to_owned();
    let ending = match args.then {
        Then::Ack => Ending::Ack,
        Then::Release => Ending::Release,
        Then::Fail => Ending::Fail(by()),
        Then::Reject => Ending::Reject(by()),
    };
    let (mut reader, until) = (Reader::open(args.reading, output).await?, Instant::now() + args.wait);
    // A call also ends when its mailbox moves.
    while reader.batch(args.max, until.saturating_duration_since(Instant::now()).min(WAIT), &ending).await?
        == 0
    {
        if Instant::now() >= until || reader.screen.is_closed {
            output::notice_on_terminal("no message is ready", output);
            break;
        }
    }
    reader.counter.close().await;
    Ok(())
}

pub(super) async fn peek(args: PeekArgs, suffix: &str, output: OutputFormat) -> anyhow::Result<()> {
    let Reader { mut counter, mailbox, mut screen } = Reader::open(args.reading, output).await?;
    let mailbox = format!("{}{suffix}", mailbox.strip_suffix(suffix).unwrap_or(&mailbox));
    let mut parts = counter.download("peek", &json!({ "mailbox": mailbox, "max": args.max })).await?;
    let (mut assembler, mut is_empty) = (Assembler::default(), true);
    while !screen.is_closed
        && let Some(part) = parts.recv().await.map_err(Problem::from)?
    {
        if let Some(Leased { envelope, .. }) = assembler.take(serde_json::from_value(part)?)? {
            is_empty = false;
            screen.print(&envelope).await?;
        }
    }
    if is_empty {
        output::notice_on_terminal(&format!("{mailbox} is empty"), output);
    }
    drop(parts);
    counter.close().await;
    Ok(())
}

impl Reader {
    async fn open(Reading { raw, named }: Reading, output: OutputFormat) -> anyhow::Result<Self> {
        let counter = Box::pin(Counter::open(named.target)).await?;
        let screen = Screen {
            credentials: counter.credentials()?,
            printer: Printer::new(),
            output,
            is_raw: raw,
            is_closed: false,
        };
        Ok(Self { counter, mailbox: named.mailbox, screen })
    }

    /// Leases a batch, prints it, and ends its leases. Returns how many messages it has printed.
    async fn batch(&mut self, max: u32, wait: Duration, ending: &Ending) -> anyhow::Result<u32> {
        let request = Receive::of(&self.mailbox).prefetch(max);
        let arguments =
            json!({ "request": request, "receiver": rand::random::<u64>(), "wait_ms": wait.as_millis() });
        let (mut parts, mut assembler) =
            (self.counter.download("fetch", &arguments).await?, Assembler::default());
        let mut batch = Vec::new();
        while let Some(part) = parts.recv().await.map_err(Problem::from)? {
            batch.extend(assembler.take(serde_json::from_value(part)?)?);
        }
        let (mut endings, mut printed) = (vec![Ending::Release; batch.len()], 0);
        let is_live = !self.mailbox.ends_with(".dead");
        let Self { counter, mailbox, screen } = self;
        let leases: Vec<_> = batch.iter().filter_map(|leased| leased.lease).collect();
        let result = {
            let mut printing = pin!(async {
                for (Leased { envelope, .. }, end) in batch.iter().zip(&mut endings) {
                    if let Some(why) = envelope.verify(&screen.credentials).err().filter(|_| is_live) {
                        output::notice(&format!("{} is rejected: {why}", envelope.id), screen.output);
                        *end = Ending::Reject(why);
                    } else if screen.print(envelope).await? {
                        (*end, printed) = (ending.clone(), printed + 1);
                    }
                }
                anyhow::Ok(())
            });
            loop {
                match timeout(request.renewal_period(), &mut printing).await {
                    Ok(result) => break result,
                    Err(_slow) => {
                        settle(counter, mailbox, &leases, vec![Ending::Renew; leases.len()]).await?
                    }
                }
            }
        };
        settle(counter, mailbox, &leases, endings).await?;
        result.map(|()| printed).context("the output cannot be written; the messages stay in the mailbox")
    }
}

async fn settle(
    counter: &mut Counter,
    mailbox: &str,
    leases: &[Lease],
    endings: Vec<Ending>,
) -> anyhow::Result<()> {
    let settlements: Vec<_> =
        leases.iter().zip(endings).map(|(lease, ending)| Settlement { lease: *lease, ending }).collect();
    if settlements.is_empty() {
        return Ok(());
    }
    let valid: Vec<bool> =
        counter.call("settle", &json!({ "mailbox": mailbox, "settlements": settlements })).await?;
    if valid.contains(&false) { Err(problem(MailboxError::LeaseLost).into()) } else { Ok(()) }
}

impl Screen {
    /// Prints a message. Returns whether somebody still reads.
    async fn print(&mut self, envelope: &Envelope) -> std::io::Result<bool> {
        let signer = envelope
            .verify(&self.credentials)
            .unwrap_or_default()
            .map(|signer| Caller::from(signer).to_string());
        let shown = Shown {
            id: &envelope.id,
            sender: &envelope.sender,
            recipient: &envelope.recipient,
            unix_ms: envelope.unix_ms,
            attempts: envelope.attempts,
            key: envelope.key.as_deref(),
            content_type: envelope.content_type.as_deref(),
            headers: &envelope.headers,
            payload: Content::of(&envelope.payload),
            signer,
            dead: envelope.dead.as_ref(),
        };
        let is_read = match self.output {
            _ if self.is_closed => false,
            _ if self.is_raw => self.printer.bytes(&envelope.payload).await?,
            OutputFormat::Json => self.printer.json(&shown).await?,
            OutputFormat::Table => {
                self.printer
                    .line(&format!("{}\n  {}", faint(&heading(&shown)), one_line(&shown.payload)))
                    .await?
            }
        };
        self.is_closed = !is_read;
        Ok(is_read)
    }
}

/// All but the payload, on one line.
fn heading(shown: &Shown<'_>) -> String {
    let mut facts = vec![format!("{} from {}", shown.id, shown.sender)];
    facts.extend(shown.signer.as_ref().map(|_| "signed".to_owned()));
    facts.extend(shown.key.map(|key| format!("key {key}")));
    facts.extend((shown.attempts > 1).then(|| format!("attempt {}", shown.attempts)));
    facts.extend(shown.headers.iter().map(|(name, value)| format!("{name}={value}")));
    facts.extend(shown.dead.map(ToString::to_string));
    facts.join(", ").replace(char::is_control, " ")
}
