//! The threads and the transport that qmesh runs on. Each combination, called a placement, is measured as a
//! separate system.

use qmesh_bench_harness::{scenarios::OVER_A_NETWORK, system::Threads};

use super::tracing::Tracing;

/// A kind of runtime, and the number of shards of the node.
pub(crate) trait Placement: Send + Sync + 'static {
    const NAME: &'static str;
    const THREADS: Threads;
    const SHARDS: usize;
    /// The path of the sessions, as `qmesh nodes` names it.
    const PATH: &'static str = "quic";
    /// Whether each node's traffic report is read every second, as `qmesh top` does.
    const IS_WATCHED: bool = false;
    const SCENARIOS: &'static [&'static str];
    const MORE_SCENARIOS: &'static [&'static str] = &[];
    /// Which calls are traced.
    const TRACING: Tracing = Tracing::ByDefault;
}

/// Everything on one thread, which suits a process that does little else.
pub(crate) enum OneThread {}

/// Like [`OneThread`], over the default path between two processes on one host.
pub(crate) enum Unix {}

/// Like [`OneThread`], over the fallback path for hosts that cannot use UDP.
pub(crate) enum Tcp {}

/// A runtime with one worker per core, as `#[tokio::main]` creates, and no shard.
pub(crate) enum Workers {}

/// Like [`Workers`], over the default path between two processes on one host.
pub(crate) enum UnixWorkers {}

/// Like [`Workers`], with one shard that runs the services and their callers.
pub(crate) enum Shard {}

/// Like [`OneThread`], while the traffic of each node is read once a second, as `qmesh top` and the
/// console do.
pub(crate) enum Watched {}

/// The scenarios that show how placements differ.
const PLACEMENT_SCENARIOS: &[&str] = &[
    "latency",
    "calls64",
    "calls256",
    "oneway",
    "items",
    "bulk",
    "mixed-alone",
    "mixed",
    "oneway8",
    "balanced",
];

impl Placement for OneThread {
    const NAME: &'static str = "qmesh";
    const THREADS: Threads = Threads::One;
    const SHARDS: usize = 0;
    const SCENARIOS: &'static [&'static str] = OVER_A_NETWORK;
    const MORE_SCENARIOS: &'static [&'static str] =
        &["bulk-auto", "local", "local-oneway", "local-start", "idle-channel", "idle-service"];
}

impl Placement for Unix {
    const NAME: &'static str = "qmesh-unix";
    const THREADS: Threads = Threads::One;
    const SHARDS: usize = 0;
    const PATH: &'static str = "unix";
    const SCENARIOS: &'static [&'static str] = &[
        "latency",
        "calls64",
        "calls256",
        "calls16k",
        "oneway",
        "items",
        "bulk",
        "mixed-alone",
        "mixed",
        "oneway8",
        "balanced",
        "flood",
    ];
}

impl Placement for Tcp {
    const NAME: &'static str = "qmesh-tcp";
    const THREADS: Threads = Threads::One;
    const SHARDS: usize = 0;
    const PATH: &'static str = "tcp";
    const SCENARIOS: &'static [&'static str] = &["latency", "calls64", "calls256", "bulk"];
}

impl Placement for Watched {
    const NAME: &'static str = "qmesh-watched";
    const THREADS: Threads = Threads::One;
    const SHARDS: usize = 0;
    const IS_WATCHED: bool = true;
    const SCENARIOS: &'static [&'static str] = &["latency", "calls64", "calls256", "oneway"];
}

impl Placement for Workers {
    const NAME: &'static str = "qmesh-workers";
    const THREADS: Threads = Threads::PerCore;
    const SHARDS: usize = 0;
    const SCENARIOS: &'static [&'static str] = PLACEMENT_SCENARIOS;
}

impl Placement for UnixWorkers {
    const NAME: &'static str = "qmesh-unix-workers";
    const THREADS: Threads = Threads::PerCore;
    const SHARDS: usize = 0;
    const PATH: &'static str = "unix";
    const SCENARIOS: &'static [&'static str] = PLACEMENT_SCENARIOS;
}

impl Placement for Shard {
    const NAME: &'static str = "qmesh-shard";
    const THREADS: Threads = Threads::PerCore;
    const SHARDS: usize = 1;
    const SCENARIOS: &'static [&'static str] = PLACEMENT_SCENARIOS;
}
