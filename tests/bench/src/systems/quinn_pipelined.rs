//! The QUIC baseline: quinn with nothing but framing on top. Calls are handled in the task that reads them.

use anyhow::Result;
use qmesh_bench_harness::{
    host::Host,
    scenarios::OVER_A_NETWORK,
    system::{System, Target, Threads},
};

use super::{
    pipeline::{Handling, Pipelines},
    quinn::{self, AckPolicy, Link},
};

/// quinn, with pipelined calls.
pub(super) struct QuinnPipelined;

impl System for QuinnPipelined {
    const NAME: &'static str = "quinn-pipelined";
    // The driver, reader and writer of a connection constantly wake each other. A single thread avoids
    // cross-core wakeups.
    const THREADS: Threads = Threads::One;
    const SCENARIOS: &'static [&'static str] = OVER_A_NETWORK;
    const MORE_SCENARIOS: &'static [&'static str] = &["idle-channel"];
    type Client = Pipelines<Link>;

    async fn serve(host: Host) -> Result<()> {
        quinn::serve(host, Handling::InReader, AckPolicy::QuinnDefault).await
    }

    async fn connect(target: Target) -> Result<Pipelines<Link>> {
        quinn::connect(target, AckPolicy::QuinnDefault).await
    }
}
