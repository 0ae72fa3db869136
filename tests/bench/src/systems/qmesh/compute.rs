//! Handlers that compute, on one thread and on the default runtime: `&self` calls of one service, and calls
//! of one entity per caller.

use std::{
    future::pending,
    hint::black_box,
    marker::PhantomData,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use qmesh::{Node, ServiceClient as _};
use qmesh_bench_harness::{
    host::Host,
    system::{Client, System, Target, Threads},
};
use tokio::time::Instant;

use super::{node, placement::Placement};

/// The CPU time of a call.
const WORK: Duration = Duration::from_micros(100);
/// The scenario in which each caller has its own entity.
const WITH_ENTITIES: &str = "compute-entities";

/// qmesh with a handler that computes.
pub(crate) struct Computing<P>(PhantomData<P>);

/// A client of the service. With entities, each clone calls another one.
pub(crate) struct Caller {
    node: Node,
    worker: WorkerClient,
    has_entities: bool,
}

#[qmesh::service(name = "bench.Worker")]
trait Worker {
    /// Computes for [`WORK`], and returns the payload.
    async fn work(&self, payload: Bytes) -> Bytes;
}

struct Service {
    rounds: u64,
}

fn compute(rounds: u64) {
    (0..rounds).fold(1_u64, |state, round| black_box(state.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ round));
}

/// The rounds that take [`WORK`] on this machine. A handler that watched the clock instead would count the
/// time in which it is preempted as work.
fn rounds_per_call() -> Result<u64> {
    const ROUNDS: u64 = 100_000;
    let time = |_| {
        let began = Instant::now();
        compute(ROUNDS);
        began.elapsed()
    };
    let fastest = (0..200).map(time).min().context("no measurement")?;
    Ok(u64::try_from(u128::from(ROUNDS) * WORK.as_nanos() / fastest.as_nanos().max(1))?)
}

impl Worker for Service {
    async fn work(&self, payload: Bytes) -> Bytes {
        compute(self.rounds);
        payload
    }
}

impl<P: Placement> System for Computing<P> {
    const NAME: &'static str = match P::THREADS {
        Threads::One => "qmesh-compute",
        Threads::PerCore => "qmesh-compute-workers",
    };
    const THREADS: Threads = P::THREADS;
    const SCENARIOS: &'static [&'static str] = &["compute", WITH_ENTITIES];
    type Client = Caller;

    async fn serve(host: Host) -> Result<()> {
        let rounds = rounds_per_call()?;
        let server = match host.scenario.id {
            WITH_ENTITIES => WorkerServer::per_key(move |_key| Service { rounds }),
            _ => WorkerServer::new(move || Service { rounds }),
        };
        let builder =
            node::member::<P>("server", host.scenario).identity(node::identity(&host.certificates)?);
        let node = builder.serve(server).start().await?;
        let port = node.addresses().iter().find_map(|address| Some(address.host_and_port()?.1));
        host.ready(port.context("the node has no address with a port")?)?;
        pending().await
    }

    async fn connect(target: Target) -> Result<Caller> {
        let builder =
            node::member::<P>("client", target.scenario).identity(node::identity(&target.certificates)?);
        let node = builder.seeds(node::seeds(&target)).start().await?;
        node::wait_for(&node, "bench.Worker", 1).await?;
        Ok(Caller { worker: node.client(), node, has_entities: target.scenario.id == WITH_ENTITIES })
    }
}

impl Clone for Caller {
    fn clone(&self) -> Self {
        static KEYS: AtomicU64 = AtomicU64::new(0);
        let worker = if self.has_entities {
            self.worker.by_key(&KEYS.fetch_add(1, Relaxed).to_string())
        } else {
            self.worker.clone()
        };
        Self { node: self.node.clone(), worker, has_entities: self.has_entities }
    }
}

impl Client for Caller {
    async fn call(&mut self, payload: Bytes) -> Result<Bytes> {
        Ok(self.worker.work(payload).await?)
    }
}
