//! Workflows in simulated meshes.

#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod branches;
mod changes;
mod clock_steps;
mod compensation;
mod crashes;
mod faults;
mod fixture;
mod formats;
mod identifiers;
mod limits;
mod mistakes;
mod operations;
mod order;
mod properties;
mod repairs;
mod replays;
mod resumed_children;
mod resumption;
mod schedules;
mod search;
mod signals;
mod trigger;
