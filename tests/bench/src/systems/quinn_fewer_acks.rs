//! `quinn-pipelined` with the only QUIC setting that qmesh changes: fewer acknowledgements. It shows how much
//! of qmesh's rate comes from that setting.

use anyhow::Result;
use qmesh_bench_harness::{
    host::Host,
    system::{System, Target, Threads},
};

use super::{
    pipeline::{Handling, Pipelines},
    quinn::{self, AckPolicy, Link},
};

/// quinn, with pipelined calls and qmesh's acknowledgements.
pub(super) struct QuinnFewerAcks;

impl System for QuinnFewerAcks {
    const NAME: &'static str = "quinn-fewer-acks";
    const THREADS: Threads = Threads::One;
    const SCENARIOS: &'static [&'static str] = &[
        "latency",
        "calls64",
        "calls256",
        "calls16k",
        "oneway",
        "items",
        "bulk-6400",
        "oneway8",
        "balanced",
    ];
    type Client = Pipelines<Link>;

    async fn serve(host: Host) -> Result<()> {
        quinn::serve(host, Handling::InReader, AckPolicy::QmeshDefault).await
    }

    async fn connect(target: Target) -> Result<Pipelines<Link>> {
        quinn::connect(target, AckPolicy::QmeshDefault).await
    }
}
