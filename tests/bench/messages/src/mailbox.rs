//! The mailbox comparison: the loads, and the traits that a system implements for them.

mod disk;
mod jetstream;
mod qmesh;
mod redis;

use std::{
    path::{Path, PathBuf},
    rc::Rc,
    time::Duration,
};

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use qmesh_bench_harness::usage::Process;
use tokio::{
    task::JoinSet,
    time::{Instant, interval},
    try_join,
};

pub(crate) use self::{qmesh::serve, redis::PROGRAM as REDIS};
use crate::{
    compare::Trial,
    figures::{self, Figure, Figures},
    payload::{self, Header, LARGE_BYTES, Payload, now_ns},
};

/// The name of the mailbox or stream.
const NAME: &str = "bench";
/// Maximum number of unacknowledged deliveries.
const PREFETCH: u32 = 256;
/// The interval between sends in the latency measurement.
const PERIOD: Duration = Duration::from_millis(4);
/// Number of connections that take turns in the latency measurement, for systems that allow one message in
/// flight per connection.
const PACED_SENDERS: usize = 16;
/// The time that senders run before they are measured.
const WARM_UP: Duration = Duration::from_millis(100);

/// A load on one mailbox.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Load {
    /// Full speed: each sender sends its next message as soon as it has a receipt. There is no receiver.
    FullSpeed { senders: usize, bytes: usize },
    /// One message is sent per [`PERIOD`], and one receiver acknowledges every message.
    Paced { bytes: usize },
}

/// A delivered message.
struct Delivered {
    payload: Bytes,
    /// Acknowledges and deletes the message.
    ack: LocalBoxFuture<'static, Result<()>>,
}

/// A running server with one mailbox.
trait System: Sized {
    type Sender: Sender;

    async fn start(trial: Trial<'_>) -> Result<Self>;
    /// Returns a handle for reading the server's CPU time and memory use.
    fn usage(&self) -> Process;
    async fn sender(&self) -> Result<Self::Sender>;
    async fn receiver(&self) -> Result<impl Receiver>;
    /// Returns the number of stored messages, as reported by the server.
    async fn stored(&self) -> Result<u64>;
}

trait Sender: 'static {
    /// Sends a message, and waits until the server confirms that it is synced to disk.
    async fn send(&self, payload: Bytes) -> Result<()>;
}

trait Receiver {
    async fn next(&mut self) -> Result<Delivered>;
}

pub(crate) fn loads() -> impl Iterator<Item = Load> {
    let sizes = [100, LARGE_BYTES].into_iter();
    let full_speed =
        sizes.clone().flat_map(|bytes| [1, 64, 256].map(|senders| Load::FullSpeed { senders, bytes }));
    full_speed.chain(sizes.map(|bytes| Load::Paced { bytes }))
}

pub(crate) async fn measure(load: Load, trial: Trial<'_>) -> Result<Figures> {
    match (trial.system, load) {
        ("disk", Load::FullSpeed { senders, bytes }) => disk::measure(senders, bytes, trial),
        ("nats", _) => Box::pin(run::<jetstream::JetStream>(load, trial)).await,
        ("redis", _) => Box::pin(run::<redis::Redis>(load, trial)).await,
        _ => Box::pin(run::<qmesh::Qmesh>(load, trial)).await,
    }
}

async fn run<S: System>(load: Load, trial: Trial<'_>) -> Result<Figures> {
    let system = S::start(trial).await?;
    match load {
        Load::FullSpeed { senders, bytes } => {
            full_speed(&system, &connect(&system, senders).await?, bytes, trial).await
        }
        Load::Paced { bytes } => paced(&system, bytes, trial.time).await,
    }
}

async fn connect<S: System>(system: &S, count: usize) -> Result<Vec<Rc<S::Sender>>> {
    let mut senders = Vec::new();
    for _ in 0..count {
        senders.push(Rc::new(system.sender().await?));
    }
    Ok(senders)
}

async fn full_speed<S: System>(
    system: &S,
    senders: &[Rc<S::Sender>],
    bytes: usize,
    trial: Trial<'_>,
) -> Result<Figures> {
    let payload = Bytes::copy_from_slice(Payload::new(bytes).with(Header::default()));
    let warm_up_sent = send_for(WARM_UP, senders, &payload).await?;
    let (begin, cpu) = (Instant::now(), system.usage().cpu()?);
    let sent = send_for(trial.time, senders, &payload).await?;
    let (time, cpu) = (begin.elapsed(), system.usage().cpu()? - cpu);
    let (stored, disk) = (system.stored().await?, figures::disk_bytes(&data(trial.folder)));
    ensure!(
        stored == warm_up_sent + sent,
        "{} receipts, but the server holds {stored} messages",
        warm_up_sent + sent
    );
    ensure!(disk >= stored * bytes as u64, "{stored} messages cannot fit in {disk} bytes of files");
    Ok(Figures::from([
        (Figure::SyncedPerS, figures::per_second(sent, time)),
        (Figure::ServerCpuUs, figures::micros_each(sent, cpu)),
        (Figure::RssMb, system.usage().peak_resident_bytes()? as f64 / 1e6),
        (Figure::DiskBytesPerMessage, disk as f64 / stored as f64),
    ]))
}

/// Sends from all senders for `time`, waits for the last receipt, and returns the number of receipts.
async fn send_for(time: Duration, senders: &[Rc<impl Sender>], payload: &Bytes) -> Result<u64> {
    let (deadline, mut tasks) = (Instant::now() + time, JoinSet::new());
    for sender in senders {
        let (sender, payload) = (Rc::clone(sender), payload.clone());
        tasks.spawn_local(async move {
            let mut sent = 0;
            while Instant::now() < deadline {
                sender.send(payload.clone()).await?;
                sent += 1;
            }
            anyhow::Ok(sent)
        });
    }
    tasks.join_all().await.into_iter().sum::<Result<u64>>()
}

async fn paced(system: &impl System, bytes: usize, time: Duration) -> Result<Figures> {
    let (senders, mut receiver) = (connect(system, PACED_SENDERS).await?, system.receiver().await?);
    let periods = |time: Duration| u64::try_from(time.as_micros() / PERIOD.as_micros());
    let (untimed, count) = (periods(WARM_UP)?, periods(WARM_UP + time)?);
    let send = async {
        let (mut ticks, mut payload, mut sends) = (interval(PERIOD), Payload::new(bytes), JoinSet::new());
        for (number, sender) in (0..count).zip(senders.iter().cycle().cloned()) {
            ticks.tick().await;
            let header = Header { sender: 0, number, sent_ns: if number < untimed { 0 } else { now_ns() } };
            let payload = Bytes::copy_from_slice(payload.with(header));
            // No send waits for an earlier one, so a slow server cannot slow the load.
            sends.spawn_local(async move { sender.send(payload).await });
        }
        sends.join_all().await.into_iter().collect::<Result<()>>()
    };
    let receive = async {
        let (mut missing, mut times_ns, mut acks) = (Vec::from_iter(0..count), Vec::new(), JoinSet::new());
        while !missing.is_empty() {
            let Delivered { payload, ack } = receiver.next().await?;
            let header = Header::of(&payload, bytes)?;
            times_ns.extend(header.age_ns());
            let Ok(at) = missing.binary_search(&header.number) else {
                bail!("message {} was delivered twice", header.number)
            };
            missing.remove(at);
            acks.spawn_local(ack);
        }
        acks.join_all().await.into_iter().collect::<Result<()>>().map(|()| times_ns)
    };
    figures::latencies(try_join!(send, receive)?.1)
}

/// Returns the directory where a server stores its messages.
fn data(folder: &Path) -> PathBuf {
    folder.join("data")
}

// === impl Load ===

impl Load {
    pub(crate) fn name(self) -> String {
        match self {
            Self::FullSpeed { senders: 1, bytes } => format!("1 sender, {}", payload::size(bytes)),
            Self::FullSpeed { senders, bytes } => format!("{senders} senders, {}", payload::size(bytes)),
            Self::Paced { bytes } => {
                format!("{} a second, {}", 1000 / PERIOD.as_millis(), payload::size(bytes))
            }
        }
    }

    pub(crate) const fn systems(self) -> &'static [&'static str] {
        match self {
            Self::FullSpeed { .. } => &["qmesh", "qmesh-unix", "nats", "redis", "disk"],
            Self::Paced { .. } => &["qmesh", "qmesh-unix", "nats", "redis"],
        }
    }
}
