//! Loads a mailbox at full speed for longer than its deduplication window, then restarts it and hands it over.
//!
//! Usage: `sustained DIRECTORY [SECONDS]`. The limits are the defaults, and any rejected send is a failure.

use std::{
    collections::BTreeSet,
    fs,
    io::{Write as _, stdout},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use futures_util::{TryStreamExt as _, stream};
use parking_lot::Mutex;
use qmesh::{Config, Identity, Node, NodeBuilder};
use qmesh_services::mailbox::{Embedded, MailboxService, Mailboxes, Message, Receive};
use qmesh_tests::resident_bytes;
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, sleep},
};

/// The client's node, and its mailbox.
const NAME: &str = "orders";
const SENDERS: usize = 256;
/// Senders wait while this many messages are unacknowledged.
const BACKLOG_MAX: u32 = 4096;
/// The number of rows in the report.
const PERIODS: u32 = 12;
/// The time that a restart or a handover may take.
const OUTAGE_MAX: Duration = Duration::from_mins(9);

/// The messages that are sent, and not yet acknowledged.
struct Backlog {
    room: Semaphore,
    next_number: AtomicU64,
    numbers: Mutex<BTreeSet<u64>>,
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut args = std::env::args().skip(1);
    let directory = tempfile::tempdir_in(args.next().context("usage: sustained DIRECTORY [SECONDS]")?)?;
    let seconds = args.next().map_or(Ok(720), |text| text.parse()).context("SECONDS is not a number")?;
    let (folder, file) = (directory.path(), directory.path().join("post-1.db"));
    let first = serve("post-1", folder).await?;
    let client = builder(NAME, folder)?.start().await?;
    let mailboxes = Mailboxes::new(&client);
    let backlog = Arc::new(Backlog {
        room: Semaphore::new(BACKLOG_MAX as usize),
        next_number: 0.into(),
        numbers: Mutex::default(),
    });
    tokio::select! {
        sent = report(&mailboxes, &backlog, Duration::from_secs(seconds), &file) => sent?,
        received = Box::pin(receive(&mailboxes, &backlog)) => received.context("the receiver")?,
    }

    let restart = async {
        first.shutdown().await;
        serve("post-1", folder).await
    };
    let first = measure_outage("restart", &mailboxes, "post-1", restart).await?;
    let handover = async {
        let second = serve("post-2", folder).await?;
        // A stopping instance hands over only to members that it knows.
        sleep(Duration::from_secs(2)).await;
        first.shutdown().await;
        Ok(second)
    };
    measure_outage("handover", &mailboxes, "post-2", handover).await?.shutdown().await;
    Ok(())
}

fn builder(name: &str, folder: &Path) -> Result<NodeBuilder> {
    let mut config = Config::lan();
    config.drain_timeout = OUTAGE_MAX;
    Ok(Node::builder(name).identity(Identity::dev(folder.join("qmesh"))?).config(config))
}

async fn serve(name: &str, folder: &Path) -> Result<Node> {
    let service = MailboxService::new(Embedded::file(folder.join(format!("{name}.db"))));
    Ok(Box::pin(builder(name, folder)?.serve(service.server()).start()).await?)
}

fn message(number: u64) -> Message {
    Message::to(NAME, [&number.to_le_bytes()[..], &[0; 92]].concat())
}

/// Sends for `time`, prints a row for each period, and waits until every message is acknowledged.
async fn report(mailboxes: &Mailboxes, backlog: &Arc<Backlog>, time: Duration, file: &Path) -> Result<()> {
    writeln!(stdout(), "seconds  sends/s  slowest ms  memory MB  file MB")?;
    let (began, period) = (Instant::now(), time / PERIODS);
    for number in 1..=PERIODS {
        let send = |_| send_until(began + period * number, mailboxes.clone(), Arc::clone(backlog));
        let (mut sent, mut slowest) = (0, Duration::ZERO);
        for result in (0..SENDERS).map(send).collect::<JoinSet<_>>().join_all().await {
            let (count, latency) = result?;
            (sent, slowest) = (sent + count, slowest.max(latency));
        }
        writeln!(
            stdout(),
            "{:7}  {:7.0}  {:10}  {:9}  {:7}",
            began.elapsed().as_secs(),
            f64::from(sent) / period.as_secs_f64(),
            slowest.as_millis(),
            resident_bytes()? / 1_000_000,
            fs::metadata(file)?.len() / 1_000_000
        )?;
    }
    let all = tokio::time::timeout(Duration::from_mins(1), backlog.room.acquire_many(BACKLOG_MAX)).await;
    let _all = all.context("a confirmed message was not delivered")??;
    Ok(())
}

/// Returns the number of sends, and the latency of the slowest.
async fn send_until(end: Instant, mailboxes: Mailboxes, backlog: Arc<Backlog>) -> Result<(u32, Duration)> {
    let (mut sent, mut slowest) = (0, Duration::ZERO);
    while let Ok(permit) = tokio::time::timeout_at(end, backlog.room.acquire()).await
        && let began = Instant::now()
        && began < end
    {
        permit?.forget();
        let number = backlog.next_number.fetch_add(1, Relaxed);
        backlog.numbers.lock().insert(number);
        mailboxes.send(message(number)).await.context("a send")?;
        (sent, slowest) = (sent + 1, slowest.max(began.elapsed()));
    }
    Ok((sent, slowest))
}

/// Acknowledges messages until one fails.
async fn receive(mailboxes: &Mailboxes, backlog: &Backlog) -> Result<()> {
    let deliveries = mailboxes.receive(Receive::of(NAME).prefetch(BACKLOG_MAX)).await?;
    stream::try_unfold(deliveries, |mut rest| async move { Ok(Some((rest.next().await?, rest))) })
        .try_for_each_concurrent(None, |delivery| async move {
            let number = u64::from_le_bytes(*delivery.payload.first_chunk().context("a short payload")?);
            ensure!(backlog.numbers.lock().remove(&number), "message {number} was delivered twice");
            delivery.ack().await?;
            backlog.room.add_permits(1);
            Ok(())
        })
        .await
}

/// Prints the time from the start of `change` until `owner` recognises an id from before it.
async fn measure_outage(
    name: &str,
    mailboxes: &Mailboxes,
    owner: &str,
    change: impl Future<Output = Result<Node>>,
) -> Result<Node> {
    mailboxes.send(message(0).id(name)).await?;
    // Only the id remains.
    mailboxes.purge(NAME).await?;
    let began = Instant::now();
    let node = Box::pin(change).await?;
    let receipt = loop {
        match mailboxes.send(message(0).id(name)).await {
            Err(_) if began.elapsed() < OUTAGE_MAX => sleep(Duration::from_millis(100)).await,
            result => break result.with_context(|| format!("after the {name}"))?,
        }
    };
    ensure!(receipt.is_repeat && receipt.node == owner, "after the {name}: {receipt:?}");
    writeln!(stdout(), "{name}: {:.1?}", began.elapsed())?;
    Ok(node)
}
