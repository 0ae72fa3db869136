//! The comparison of topics: the loads, and the driver (the parent process), which publishes.

mod nats;
mod qmesh;
mod subscribers;
mod window;

use std::{cell::Cell, rc::Rc, time::Duration};

use anyhow::{Result, bail, ensure};
use futures_util::future::try_join_all;
use qmesh_bench_harness::usage::Process;
use serde::{Deserialize, Serialize};
use tokio::{
    task::JoinSet,
    time::{Instant, interval, sleep},
    try_join,
};

pub(crate) use self::subscribers::subscribe;
use self::{
    subscribers::{Report, Tally},
    window::Window,
};
use crate::{
    child::{Child, Role},
    compare::Trial,
    figures::{self, Figure, Figures},
    payload::{self, Header, LARGE_BYTES, Payload, now_ns},
};

pub(crate) const SYSTEMS: &[&str] = &["qmesh", "qmesh-unix", "nats"];
pub(crate) const LOADS: [Load; 6] = [
    Load { publishers: 1, processes: 1, subscribers_each: 1, bytes: 64, period_ms: 1 },
    Load { publishers: 1, processes: 4, subscribers_each: 25, bytes: 64, period_ms: 2 },
    Load { publishers: 100, processes: 1, subscribers_each: 1, bytes: 64, period_ms: 1 },
    Load { publishers: 1, processes: 1, subscribers_each: 1, bytes: LARGE_BYTES, period_ms: 1 },
    Load { publishers: 1, processes: 4, subscribers_each: 25, bytes: LARGE_BYTES, period_ms: 10 },
    Load { publishers: 100, processes: 1, subscribers_each: 1, bytes: LARGE_BYTES, period_ms: 1 },
];

const TOPIC: &str = "bench.messages";
/// The sender id that marks the last message of a measurement.
const LAST: u64 = u64::MAX;
/// How long messages are published before they are timed.
const WARM_UP: Duration = Duration::from_millis(50);

/// Publishers in the driver, and subscribers in other processes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Load {
    publishers: usize,
    processes: usize,
    /// The number of subscribers in each subscriber process.
    subscribers_each: usize,
    bytes: usize,
    /// The interval between messages, across all publishers, in the latency measurement.
    period_ms: u64,
}

/// The driver's node or connection.
trait Publisher: Sized + 'static {
    async fn start(trial: Trial<'_>) -> Result<Self>;
    /// Returns the port that subscribers connect to.
    fn port(&self) -> Result<u16>;
    /// Returns the broker's process, if the system has a broker.
    fn broker(&self) -> Option<Process>;
    /// Waits until the connections to all subscriber processes use the transport that `system` is meant to
    /// measure.
    async fn settle(&self, system: &str, processes: usize);
    async fn publish(&self, payload: &[u8]) -> Result<()>;
}

trait Subscription: 'static {
    /// Returns the header of the next message, and checks the message's size.
    async fn next(&mut self, bytes: usize) -> Result<Header>;
}

/// One of the load's publishers.
struct Source<P> {
    publisher: Rc<P>,
    /// The flow control window, which all publishers share.
    window: Rc<Window>,
    payload: Payload,
    /// The header of the next message to publish.
    next: Header,
}

/// The measurements of the full-speed phase, which follows the paced phase.
struct FullSpeedPhase {
    begin: Instant,
    cpu_before: Duration,
    /// The number of messages published earlier, in the paced phase.
    paced_messages: u64,
    messages: u64,
}

pub(crate) async fn measure(load: Load, trial: Trial<'_>) -> Result<Figures> {
    match trial.system {
        "nats" => Box::pin(run::<nats::Nats>(load, trial)).await,
        _ => Box::pin(run::<qmesh::Qmesh>(load, trial)).await,
    }
}

async fn run<P: Publisher>(load: Load, trial: Trial<'_>) -> Result<Figures> {
    let (publisher, window) = (Rc::new(P::start(trial).await?), Rc::new(Window::new(load)));
    let (system, folder) = (trial.system.into(), trial.folder.into());
    let role = Role::Subscribers { system, folder, load, port: publisher.port()? };
    let mut children = (0..load.processes).map(|_| Child::start(&role)).collect::<Result<Vec<_>>>()?;
    for child in &mut children {
        ensure!(matches!(child.receive_report().await?, Report::Ready), "the subscribers are not ready");
    }
    publisher.settle(trial.system, load.processes).await;

    let mut processes = vec![Process::new(std::process::id())?];
    processes.extend(children.iter().map(|child| child.usage).chain(publisher.broker()));
    let cpu = || processes.iter().map(Process::cpu).sum::<Result<Duration>>();
    let source = |sender| Source {
        publisher: Rc::clone(&publisher),
        window: Rc::clone(&window),
        payload: Payload::new(load.bytes),
        next: Header { sender, ..Header::default() },
    };
    let publish = async {
        let mut sources: Vec<_> = (0..load.publishers as u64).map(source).collect();
        let paced_messages = paced(&mut sources, Duration::from_millis(load.period_ms), trial.time).await?;
        let (begin, cpu_before) = (Instant::now(), cpu()?);
        let messages = full_speed(sources, trial.time).await? - paced_messages;
        source(LAST).publish(0).await?;
        Ok(FullSpeedPhase { begin, cpu_before, paced_messages, messages })
    };
    let collect_reports =
        try_join_all(children.iter_mut().enumerate().map(|(at, child)| collect_reports(child, at, &window)));
    let (phase, tallies) = try_join!(publish, collect_reports)?;
    let (time, cpu) = (phase.begin.elapsed(), cpu()? - phase.cpu_before);

    let published = phase.paced_messages + phase.messages;
    for Tally { received, .. } in tallies.iter().flatten() {
        ensure!(*received == published, "a subscriber got {received} of {published} messages");
    }
    let deliveries = phase.messages * (load.processes * load.subscribers_each) as u64;
    let mut figures =
        figures::latencies(tallies.into_iter().flatten().flat_map(|tally| tally.times_ns).collect())?;
    figures.insert(Figure::DeliveredPerS, figures::per_second(deliveries, time));
    figures.insert(Figure::CpuUs, figures::micros_each(deliveries, cpu));
    Ok(figures)
}

/// Lets the sources publish timed messages in turn, and returns the number of messages.
async fn paced(sources: &mut [Source<impl Publisher>], period: Duration, time: Duration) -> Result<u64> {
    let (begin, mut ticks, mut published) = (Instant::now(), interval(period), 0);
    for at in (0..sources.len()).cycle() {
        let since = ticks.tick().await.duration_since(begin);
        if since > WARM_UP + time {
            break;
        }
        sources[at].publish(if since < WARM_UP { 0 } else { now_ns() }).await?;
        published += 1;
    }
    Ok(published)
}

/// Publishes from every source at full speed, and returns the total message count, including earlier phases.
async fn full_speed(sources: Vec<Source<impl Publisher>>, time: Duration) -> Result<u64> {
    let (is_over, mut tasks) = (Rc::new(Cell::new(false)), JoinSet::new());
    for mut source in sources {
        let is_over = Rc::clone(&is_over);
        tasks.spawn_local(async move {
            while !is_over.get() {
                source.publish(0).await?;
            }
            anyhow::Ok(source.next.number)
        });
    }
    sleep(time).await;
    is_over.set(true);
    tasks.join_all().await.into_iter().sum::<Result<u64>>()
}

/// Advances the window as one process's subscribers make progress, until they receive the last message.
async fn collect_reports(child: &mut Child, process: usize, window: &Window) -> Result<Vec<Tally>> {
    loop {
        match child.receive_report().await? {
            Report::Steps(steps) => window.advance(process, steps),
            Report::Done(tallies) => return Ok(tallies),
            Report::Ready => bail!("the subscribers reported twice that they are ready"),
        }
    }
}

// === impl Load, Source ===

impl Load {
    pub(crate) fn name(self) -> String {
        let subscribers = self.processes * self.subscribers_each;
        format!("{} to {subscribers}, {}", self.publishers, payload::size(self.bytes))
    }
}

impl<P: Publisher> Source<P> {
    async fn publish(&mut self, sent_ns: u64) -> Result<()> {
        self.window.take().await?;
        self.publisher.publish(self.payload.with(Header { sent_ns, ..self.next })).await?;
        self.next.number += 1;
        Ok(())
    }
}
