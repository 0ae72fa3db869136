//! Tests with nodes in separate processes.

#![cfg(unix)]
#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod child;
mod kills;
mod programs;
mod turnover;

/// The test program. [`qmesh_tests::ROLE`] selects what it does.
const BINARY: &str = env!("CARGO_BIN_EXE_qmesh-tests-node");
