//! A worker of the demo: a process with a node that counts words until its standard input ends.
//!
//! The worker prints its address and each batch that it starts to standard output, so that the demo knows
//! which calls were in flight at a kill. Any byte on standard input makes the worker unhealthy.

use std::{
    fmt,
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::ExitCode,
    str::FromStr,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::Context as _;
use qmesh::{Telemetry, prelude::*};
use tokio::{io::AsyncReadExt as _, time::sleep};
use tracing::{info, instrument};

use crate::{
    record::Record,
    words::{self, CountError, Counted, Counter, CounterServer, Counts},
};

/// The arguments of a worker.
#[derive(Debug, clap::Args)]
pub struct WorkerArgs {
    /// The node's name.
    #[arg(long)]
    pub(crate) name: String,
    /// The demo's data directory.
    #[arg(long)]
    pub(crate) data: PathBuf,
    /// The node through which it joins the mesh.
    #[arg(long)]
    pub(crate) seed: Option<Address>,
    /// How long a call takes on average, in milliseconds.
    #[arg(long)]
    pub(crate) pace: u64,
}

/// A line on a worker's standard output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Message {
    /// The worker listens at this address.
    Listening(Address),
    /// The worker has started this batch.
    Started(u64),
    /// The worker holds a call, and will never answer it.
    Holding,
}

/// A byte on a worker's standard input.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub(crate) enum Fault {
    /// Answer no further call. The kill that follows then hits a call, however long the signal takes.
    Hold = b'h',
    /// Stay in the mesh, and fail every call immediately.
    Fail = b'\n',
}

/// The implementation of the `Counter` service.
#[derive(Clone, Debug)]
struct Worker {
    name: String,
    record: Arc<Record>,
    /// The average duration of a call.
    pace: Duration,
    /// The last [`Fault`] that the demo has sent, or 0.
    fault: Arc<AtomicU8>,
}

/// Runs a worker until its standard input ends, which also happens when the demo is gone.
///
/// # Errors
/// The worker's file or its node cannot be created.
pub async fn work(args: WorkerArgs, telemetry: Telemetry) -> anyhow::Result<ExitCode> {
    let record = Arc::new(Record::create(&args.data, &args.name)?);
    let (name, pace) = (args.name.clone(), Duration::from_millis(args.pace));
    let fault = Arc::new(AtomicU8::new(0));
    let worker = Worker { name, record, pace, fault: Arc::clone(&fault) };
    let server = CounterServer::new(move || worker.clone());
    let mut builder = node(&args.name, &args.data)?.telemetry(telemetry).serve(server);
    if let Some(seed) = args.seed {
        builder = builder.seed(seed);
    }
    let node = builder.start().await?;
    let address = node.addresses().into_iter().next().context("the node has no listen address")?;
    send(&Message::Listening(address));
    let mut input = tokio::io::stdin();
    while let Ok(byte) = input.read_u8().await {
        fault.store(byte, Relaxed);
    }
    node.shutdown().await;
    Ok(ExitCode::SUCCESS)
}

/// A node of the demo. Each has a data directory of its own, so that nodes find each other only
/// through the seed.
pub(crate) fn node(name: &str, data: &Path) -> anyhow::Result<qmesh::NodeBuilder> {
    let mut config = Config::default();
    config.drain_timeout = Duration::from_secs(2);
    let identity = Identity::dev(data)?;
    Ok(Node::builder(name).identity(identity).data_dir(data.join(name)).config(config))
}

/// Returns a call duration between 0.5 and 1.5 times the average, `pace`, so that calls do not finish
/// together.
fn call_time(pace: Duration, batch: u64) -> Duration {
    pace.mul_f64(0.5 + (batch * 37 % 101) as f64 / 100.0)
}

/// Counts the words of a batch after a delay. This is a span below the handler in the call's trace.
#[instrument(skip_all, fields(lines = lines.len()))]
async fn count_words(lines: &[String], delay: Duration) -> Counts {
    sleep(delay).await;
    words::count(lines)
}

/// Sends a message to the demo. A write error is ignored: if the demo is gone, standard input ends too, which
/// stops the worker.
fn send(message: &Message) {
    writeln!(io::stdout(), "{message}").ok();
}

// === impl Worker ===

impl Worker {
    fn has(&self, fault: Fault) -> bool {
        self.fault.load(Relaxed) == fault as u8
    }

    /// Records a batch as counted. This is a span below the handler in the call's trace.
    #[instrument(skip(self, delay), err)]
    async fn record_batch(&self, batch: u64, delay: Duration) -> Result<(), CountError> {
        self.record.append(batch).map_err(|error| CountError::NotRecorded {
            by: self.name.clone(),
            batch,
            problem: error.to_string(),
        })?;
        sleep(delay).await;
        Ok(())
    }
}

impl Counter for Worker {
    /// Sleeps for half of the call's duration before recording the batch and for half afterwards, so that a
    /// kill can come before or after the batch is recorded.
    async fn count(&self, batch: u64, lines: Vec<String>) -> Result<Counted, CountError> {
        if self.has(Fault::Fail) {
            return Err(CountError::Unavailable { by: self.name.clone() });
        }
        if lines.is_empty() {
            return Ok(Counted { by: self.name.clone(), counts: words::count(&lines) });
        }
        send(&Message::Started(batch));
        let time = call_time(self.pace, batch);
        let counts = count_words(&lines, time / 2).await;
        self.record_batch(batch, time / 2).await?;
        info!(batch, "the batch is counted");
        if self.has(Fault::Hold) {
            send(&Message::Holding);
            std::future::pending::<()>().await;
        }
        Ok(Counted { by: self.name.clone(), counts })
    }
}

// === impl Message ===

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Listening(address) => write!(f, "listens {address}"),
            Self::Started(batch) => write!(f, "begins {batch}"),
            Self::Holding => f.write_str("holds"),
        }
    }
}

impl FromStr for Message {
    type Err = anyhow::Error;

    fn from_str(line: &str) -> Result<Self, Self::Err> {
        match line.split_once(' ') {
            Some(("listens", address)) => Ok(Self::Listening(address.parse()?)),
            Some(("begins", batch)) => Ok(Self::Started(batch.parse()?)),
            None if line == "holds" => Ok(Self::Holding),
            _ => anyhow::bail!("`{line}` is not a message of a worker"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_take_the_configured_time_on_average() {
        let pace = Duration::from_millis(100);
        let sum: Duration = (0..101).map(|batch| call_time(pace, batch)).sum();
        assert_eq!(sum, pace * 101);
        assert_eq!(call_time(Duration::ZERO, 7), Duration::ZERO);
    }

    #[test]
    fn worker_messages_round_trip() {
        for message in [
            Message::Listening("quic://127.0.0.1:4433".parse().unwrap()),
            Message::Started(7),
            Message::Holding,
        ] {
            assert_eq!(message.to_string().parse::<Message>().unwrap(), message);
        }
        assert!("begins soon".parse::<Message>().is_err());
        assert!("hello".parse::<Message>().is_err());
    }
}
