//! Kills a process (SIGKILL) in the middle of a call of each shape, over QUIC, TCP and a Unix socket. The
//! surviving side must soon report the most precise outcome that it can know.

use anyhow::{Context, Result};
use qmesh::{Outcome, Reason, calls::EndReason, diagnostics::Certainty, prelude::*, stream};
use qmesh_tests::{
    Over, Process, Stalls, millis, secs,
    shapes::{self, HandlerEvent, ShapesClient, Witness},
    watch,
};
use tokio::time::{Instant, timeout};

use crate::BINARY;

/// How long the surviving side may take to report the outcome. The OS closes the byte streams of a killed
/// process, whereas a QUIC session has to time out.
fn outcome_max(over: Over) -> std::time::Duration {
    let quic = Config::default().quic;
    match over {
        Over::Quic => quic.idle_timeout + quic.keep_alive + millis(700),
        Over::Tcp | Over::Unix => secs(2),
    }
}

/// The result of a call whose server was killed.
type OutcomeAndReason = (Outcome, Reason);

const LOST: OutcomeAndReason = (Outcome::Unknown, Reason::ConnectionLost);

/// A process that serves, and a client of it.
struct Server {
    over: Over,
    process: Process,
    client: Node,
    shapes: ShapesClient,
    _data_dir: tempfile::TempDir,
}

impl Server {
    /// Starts the server process and a client, which connect by the transport `over`.
    async fn start(over: Over) -> Result<Self> {
        let data_dir = tempfile::tempdir()?;
        let process = Process::start_over(BINARY, data_dir.path(), "server", over).await?;
        let identity = Identity::dev(data_dir.path())?;
        let client = Node::builder("client").identity(identity);
        let client = client.listen(over.address(data_dir.path(), "client").parse()?).start().await?;
        watch::endpoints(&client, "tests.Shapes", 1).await;
        watch::session_settled(&client, "server").await;
        let session = client
            .nodes()
            .into_iter()
            .find(|node| node.name == "server")
            .context("the server is not in the directory")?;
        assert_eq!(session.path, Some(format!("{over:?}").to_lowercase()));
        let shapes = client.client();
        Ok(Self { over, process, client, shapes, _data_dir: data_dir })
    }

    /// Kills the server, and waits for `outcome`, the result of the call named `what`. Time during which the
    /// machine was paused, as measured by `Stalls`, does not count towards `outcome_max`.
    async fn kill<T>(self, what: &str, outcome: impl Future<Output = T>) -> Result<T> {
        let (stalls, killed_at) = (Stalls::watch(), Instant::now());
        self.process.kill().await;
        let outcome = timeout(secs(20), outcome).await.with_context(|| format!("{what}: no outcome"))?;
        let (took, paused) = (killed_at.elapsed(), stalls.total());
        assert!(
            took < outcome_max(self.over) + paused,
            "{what}: the outcome was reported after {took:?}, of which the machine paused for {paused:?}"
        );

        // After the kill, a new call must fail as not sent.
        let failure = self.shapes.ask().timeout(millis(300)).await.expect_err("no node serves");
        assert_eq!(failure.outcome(), Outcome::NotSent, "{what}: {failure}");
        self.client.shutdown().await;
        Ok(outcome)
    }
}

fn outcome_and_reason(failure: &Failure) -> OutcomeAndReason {
    (failure.outcome(), failure.reason())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_server_leaves_every_call_with_an_outcome() -> Result<()> {
    Box::pin(kill_each_server(Over::Unix)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn slow_a_killed_server_leaves_every_call_with_an_outcome_over_the_network() -> Result<()> {
    Box::pin(kill_each_server(Over::Quic)).await.context("over QUIC")?;
    Box::pin(kill_each_server(Over::Tcp)).await.context("over TCP")
}

async fn kill_each_server(over: Over) -> Result<()> {
    tokio::try_join!(
        kill_during_unary(over),
        kill_during_one_way(over),
        kill_during_upload(over),
        kill_during_download(over),
        kill_during_bidirectional(over)
    )?;
    Ok(())
}

async fn kill_during_unary(over: Over) -> Result<()> {
    let server = Server::start(over).await?;
    let call = server.shapes.ask();
    tokio::pin!(call);
    timeout(millis(300), &mut call).await.expect_err("the call never completes");
    let failure = server.kill("ask", call).await?.expect_err("its server was killed");
    assert_eq!(outcome_and_reason(&failure), LOST, "{failure}");
    Ok(())
}

/// Sends until the flow-control credit that the server granted is exhausted. The send that then blocks must
/// fail as not sent.
async fn kill_during_one_way(over: Over) -> Result<()> {
    let server = Server::start(over).await?;
    let shapes = server.shapes.clone();
    let mut sent = 0_u64;
    while timeout(secs(2), shapes.tell(sent)).await.is_ok_and(|sent| sent.is_ok()) {
        sent += 1;
        // A send that has credit does not yield, and the other cases measure time in this task.
        tokio::task::yield_now().await;
    }
    assert!(sent > 8000, "only {sent} sends were accepted");
    let waiting = shapes.tell(sent).timeout(outcome_max(over) - millis(500));
    let failure = server.kill("tell", waiting).await?.expect_err("its server was killed");
    assert_eq!(failure.outcome(), Outcome::NotSent, "{failure}");
    Ok(())
}

async fn kill_during_upload(over: Over) -> Result<()> {
    let server = Server::start(over).await?;
    let (upload_sender, upload_items) = stream(4);
    let response = server.shapes.upload(upload_items);
    let sending = async {
        for number in 0.. {
            if let Err(failure) = upload_sender.send(number).await {
                return failure;
            }
        }
        unreachable!("numbers have no end");
    };
    let both = futures_util::future::join(response, sending);
    tokio::pin!(both);
    timeout(millis(300), &mut both).await.expect_err("the upload continues");
    let (response, sender) = server.kill("upload", both).await?;
    assert_eq!(outcome_and_reason(&response.expect_err("its server was killed")), LOST);
    assert_eq!(outcome_and_reason(&sender), LOST, "{sender}");
    Ok(())
}

async fn kill_during_download(over: Over) -> Result<()> {
    let server = Server::start(over).await?;
    let mut received_items = server.shapes.download().await?;
    for number in 0..20 {
        assert_eq!(received_items.recv().await, Ok(Some(number)));
    }
    let rest = async {
        loop {
            match received_items.recv().await {
                Ok(Some(_)) => {}
                other => return other,
            }
        }
    };
    let failure = server.kill("download", rest).await?.expect_err("an aborted stream never looks complete");
    assert_eq!(outcome_and_reason(&failure), LOST, "{failure}");
    Ok(())
}

async fn kill_during_bidirectional(over: Over) -> Result<()> {
    let server = Server::start(over).await?;
    let (upload_sender, upload_items) = stream(4);
    let mut received_items = server.shapes.both(upload_items).await?;
    for number in 0..20 {
        upload_sender.send(number).await?;
        assert_eq!(received_items.recv().await, Ok(Some(number)));
    }
    let (received, sent) = server
        .kill("both", async {
            let received = received_items.recv().await;
            upload_sender.closed().await;
            (received, upload_sender.send(1).await)
        })
        .await?;
    assert_eq!(outcome_and_reason(&received.expect_err("its server was killed")), LOST);
    assert_eq!(outcome_and_reason(&sent.expect_err("its server was killed")), LOST);
    Ok(())
}

/// How long a monitor may take to detect an unresponsive node. A monitor relies on gossip, which detects the
/// failure later than a call does, and not during the first 8 s of a node.
const DETECTION_MAX: std::time::Duration = secs(15);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_monitor_reports_that_its_process_is_presumed_dead() -> Result<()> {
    Box::pin(kill_monitored(Over::Unix)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn slow_a_monitor_reports_that_its_process_is_presumed_dead_over_the_network() -> Result<()> {
    Box::pin(kill_monitored(Over::Quic)).await.context("over QUIC")?;
    Box::pin(kill_monitored(Over::Tcp)).await.context("over TCP")
}

async fn kill_monitored(over: Over) -> Result<()> {
    let server = Server::start(over).await?;
    let (mut instance, mut service) = (server.shapes.at("server").monitor(), server.shapes.monitor());
    instance.ready().await;
    service.ready().await;
    let (stalls, killed_at) = (Stalls::watch(), Instant::now());
    server.process.kill().await;
    for monitor in [instance, service] {
        let ended = timeout(secs(30), monitor).await.context("the termination was not reported")?;
        assert_eq!((&ended.why, ended.certainty), (&EndReason::Silent, Certainty::Presumed), "{ended}");
    }
    let took = killed_at.elapsed();
    assert!(took < DETECTION_MAX + stalls.total(), "the termination was reported after {took:?}");
    server.client.shutdown().await;
    Ok(())
}

/// Starts a process that makes a call of the given `shape`. Kills it once the events that the handlers
/// recorded satisfy `has_started`, and waits until they satisfy `has_ended`.
async fn kill_caller(
    over: Over,
    shape: &str,
    has_started: impl Fn(&[HandlerEvent]) -> bool,
    has_ended: impl Fn(&[HandlerEvent]) -> bool,
) -> Result<Vec<HandlerEvent>> {
    let data_dir = tempfile::tempdir()?;
    // The `Witness` records the events that the handlers observe.
    let (identity, witness) = (Identity::dev(data_dir.path())?, Witness::default());
    let server = Node::builder("server").identity(identity);
    let server = server.listen(over.address(data_dir.path(), "server").parse()?);
    let server = server.serve(shapes::server(witness.clone())).start().await?;
    let caller = Process::call(BINARY, data_dir.path(), "caller", shape, over).await?;
    let begun = timeout(secs(20), witness.until(has_started)).await;
    begun.with_context(|| format!("{shape} did not start: {:?}", witness.events()))?;
    tokio::time::sleep(millis(200)).await;

    let (stalls, killed_at) = (Stalls::watch(), Instant::now());
    caller.kill().await;
    let known = timeout(secs(20), witness.until(has_ended)).await;
    known.with_context(|| {
        format!("{shape}: the handlers did not notice the kill; last events: {:?}", last_events(&witness))
    })?;
    let (took, paused) = (killed_at.elapsed(), stalls.total());
    assert!(
        took < outcome_max(over) + paused,
        "{shape}: the handlers noticed the kill after {took:?}, of which the machine paused for {paused:?}"
    );
    // Give any remaining events time to reach the handlers.
    tokio::time::sleep(millis(200)).await;
    // Drop the server without a drain, because one-way sends may remain in its queue.
    drop(server);
    let events = witness.events();
    assert!(!events.contains(&HandlerEvent::UploadFinished), "{shape}: an aborted stream looks complete");
    Ok(events)
}

fn last_events(witness: &Witness) -> Vec<HandlerEvent> {
    let events = witness.events();
    events[events.len().saturating_sub(5)..].to_vec()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_handler_notices_a_killed_caller() -> Result<()> {
    Box::pin(kill_each_caller(Over::Unix)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn slow_every_handler_notices_a_killed_caller_over_the_network() -> Result<()> {
    Box::pin(kill_each_caller(Over::Quic)).await.context("over QUIC")?;
    Box::pin(kill_each_caller(Over::Tcp)).await.context("over TCP")
}

async fn kill_each_caller(over: Over) -> Result<()> {
    const UPLOAD_ABORTED: HandlerEvent = HandlerEvent::UploadAborted(Reason::ConnectionLost);
    const DOWNLOAD_ABANDONED: HandlerEvent = HandlerEvent::DownloadAbandoned(Reason::ConnectionLost);
    let count = |events: &[HandlerEvent], what| events.iter().filter(|events| **events == what).count();
    let has = |what: HandlerEvent| move |events: &[HandlerEvent]| events.contains(&what);
    let items = move |events: &[HandlerEvent]| count(events, HandlerEvent::Item) > 100;

    let unary = kill_caller(over, "ask", has(HandlerEvent::Started), has(HandlerEvent::Dropped));
    let exclusive = kill_caller(over, "alter", has(HandlerEvent::Started), has(HandlerEvent::Cancelled));
    let one_way = kill_caller(over, "tell", |events| events.len() > 20, |_| true);
    let uploading = kill_caller(over, "upload", items, has(UPLOAD_ABORTED));
    let downloading = kill_caller(over, "download", has(HandlerEvent::Started), has(DOWNLOAD_ABANDONED));
    let both = kill_caller(over, "both", items, move |events| {
        events.contains(&UPLOAD_ABORTED) && events.contains(&DOWNLOAD_ABANDONED)
    });
    let (_, exclusive, one_way, ..) =
        tokio::try_join!(unary, exclusive, one_way, uploading, downloading, both)?;

    assert_eq!(exclusive, [HandlerEvent::Started, HandlerEvent::Cancelled], "queued calls never started");
    let in_order =
        (0..).map(HandlerEvent::OneWay).zip(&one_way).all(|(expected, events)| expected == *events);
    assert!(in_order, "sends must arrive once and in order: {one_way:?}");
    Ok(())
}
