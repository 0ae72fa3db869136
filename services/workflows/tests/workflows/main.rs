//! Workflows in simulated meshes.

#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod branches;
mod changes;
mod clock_steps;
mod compensation;
mod faults;
mod fixture;
mod operations;
mod order;
mod trigger;
