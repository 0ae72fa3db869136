//! Compares qmesh with the systems that its users could choose instead. This package contains the systems;
//! the harness defines what is measured, and how.

mod systems;

use anyhow::Result;

fn main() -> Result<()> {
    qmesh_bench_harness::run(systems::SYSTEMS)
}
