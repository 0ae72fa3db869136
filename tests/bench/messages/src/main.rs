//! Compares mailboxes and topics with NATS and Redis, and redb with fjall.
//!
//! - [`args`], [`compare`], [`report`]: the command line, the rounds, and the tables;
//! - [`mailbox`], [`topics`], [`stores`]: the three comparisons, each with a file for each system;
//! - [`child`], [`server`]: child processes of this program, and third-party servers;
//! - [`node`], [`nats`]: the settings of qmesh and of NATS;
//! - [`payload`], [`figures`]: the messages and the measured figures.

mod args;
mod child;
mod compare;
mod figures;
mod mailbox;
mod nats;
mod node;
mod payload;
mod report;
mod server;
mod stores;
mod topics;

use anyhow::Result;
use clap::Parser;
use tokio::{runtime::Builder, task::LocalSet};

fn main() -> Result<()> {
    let args = args::Args::parse();
    match &args.role {
        Some(role) => child::run_role(serde_json::from_str(role)?),
        None => compare::run(&args),
    }
}

/// Runs a future on a new single-threaded runtime. Its tasks are dropped when it completes.
fn block_on<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    LocalSet::new().block_on(&Builder::new_current_thread().enable_all().build()?, Box::pin(future))
}
