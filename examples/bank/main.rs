//! Durable entities: transfers between accounts survive a restart, and each takes effect once.

#![expect(clippy::print_stdout, reason = "examples print their results")]

pub mod account;

use std::{path::Path, time::Duration};

use anyhow::Result;
use qmesh::prelude::*;
use qmesh_store::Configured;

use self::account::{AccountClient, Ledger};

/// Starts the bank. Without the setting `state_store`, its state is a file in the data directory.
async fn open(directory: &Path) -> Result<Node> {
    let node = Node::builder("bank").identity(Identity::dev(directory)?).data_dir(directory);
    Ok(node.serve(account::server(Configured)).start().await?)
}

#[tokio::main]
async fn main() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let account = |bank: &Node, owner| bank.client::<AccountClient>().by_key(owner);

    // The second round repeats all calls after a restart. Their idempotency keys make that harmless.
    for round in 1..=2 {
        let bank = open(directory.path()).await?;
        let (ada, bob) = (account(&bank, "ada"), account(&bank, "bob"));
        ada.deposit(1000).idempotency_key("salary").await?;
        for month in 1..=3 {
            let left = ada.transfer("bob", 100).idempotency_key(format!("rent-{month}")).await?;
            println!("round {round}, rent {month}: ada has {left} cents");
        }

        // The deposits leave ada's outbox after her commits.
        while bob.statement().await?.bookings < 3 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(ada.statement().await?, Ledger { cents: 700, bookings: 4 });
        assert_eq!(bob.statement().await?, Ledger { cents: 300, bookings: 3 });
        bank.shutdown().await;
    }
    Ok(())
}
