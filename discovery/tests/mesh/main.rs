//! A mesh of many nodes in one thread and in virtual time. Nodes join, leave, die, come back and
//! send false reports.

#![expect(clippy::unwrap_used, reason = "a failing helper should fail the test")]
#![expect(clippy::print_stdout, reason = "prints measured times")]

mod attacks;
mod churn;
mod costs;
mod forge;
mod lifecycle;
mod network;
mod partition;
