//! Compares qmesh and tonic programs as a user would write them: default settings, ordinary tasks, and a
//! struct as the message.

mod grpc;
mod mesh;
mod order;

use anyhow::Result;
use qmesh_bench_harness::system::Entry;

static SYSTEMS: &[Entry] = &[
    Entry::of::<mesh::OneHost>(),
    Entry::of::<mesh::TwoHosts>(),
    Entry::of::<grpc::Tonic<false>>(),
    Entry::of::<grpc::Tonic<true>>(),
];

/// The scenarios of every system in this package.
const SCENARIOS: &[&str] = &[
    "orders-1",
    "orders-64",
    "orders-oneway",
    "orders-stream",
    "pinned-64",
    "pinned-oneway",
    "pinned-stream",
    "paced-10",
    "paced-50",
    "paced-80",
];

fn main() -> Result<()> {
    qmesh_bench_harness::run(SYSTEMS)
}
