//! Mailboxes, topics, tunnels and the other built-in services, as programs use them.

#![expect(clippy::unwrap_used, reason = "a test fails by it")]

mod access;
mod backlogs;
mod backups;
mod clock_steps;
mod dead_letters;
mod deliveries;
mod disk_faults;
mod drains;
mod entities;
mod hand_over;
mod inspection;
mod instances;
mod nats;
mod outside;
mod overlapping;
#[cfg(unix)]
mod postgres;
mod queue_groups;
mod scene;
#[cfg(unix)]
mod shared_store;
mod stock;
mod stored;
mod subscribing;
mod topic_faults;
mod topics;
mod trace_paths;
mod traces;
mod tunnels;
