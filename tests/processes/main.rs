//! Tests with nodes in separate processes.

#![cfg(unix)]

mod child;
mod kills;
mod programs;
mod stalls;
mod turnover;

/// The test program. [`qmesh_tests::ROLE`] selects what it does.
const BINARY: &str = env!("CARGO_BIN_EXE_qmesh-tests-node");
