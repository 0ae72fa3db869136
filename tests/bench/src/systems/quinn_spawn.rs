//! Like `quinn_pipelined`, with a task for each call. The difference between their results is the cost of
//! allowing handlers to await.

use anyhow::Result;
use qmesh_bench_harness::{
    host::Host,
    system::{System, Target, Threads},
};

use super::{
    pipeline::{Handling, Pipelines},
    quinn::{self, AckPolicy, Link},
};

/// quinn, with a task for each call.
pub(super) struct QuinnSpawn;

impl System for QuinnSpawn {
    const NAME: &'static str = "quinn-spawn";
    const THREADS: Threads = Threads::One;
    const SCENARIOS: &'static [&'static str] = &["latency", "calls64", "calls256", "calls16k"];
    type Client = Pipelines<Link>;

    async fn serve(host: Host) -> Result<()> {
        quinn::serve(host, Handling::InTask, AckPolicy::QuinnDefault).await
    }

    async fn connect(target: Target) -> Result<Pipelines<Link>> {
        quinn::connect(target, AckPolicy::QuinnDefault).await
    }
}
