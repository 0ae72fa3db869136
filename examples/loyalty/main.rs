//! Durable state across an upgrade and a restart: a migration, rows, an outbox, a singleton and a schedule.
//!
//! With flags, such as `--name cards`, it serves the first version until it is stopped.

#![expect(clippy::print_stdout, reason = "examples print their results")]

pub mod card;
pub mod first_card;
pub mod tally;

use std::{env, process::ExitCode, time::Duration};

use anyhow::Result;
use qmesh::prelude::*;
use qmesh_store::{Configured, Cron};
use tokio::time::{sleep, timeout};

use crate::{card::CardClient, tally::TallyClient};

fn main() -> Result<ExitCode> {
    if env::args_os().len() > 1 {
        return Ok(qmesh::run(|node| node.serve(first_card::server(Configured))));
    }
    upgrade_and_restart().map(|()| ExitCode::SUCCESS)
}

#[tokio::main]
async fn upgrade_and_restart() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let identity = Identity::dev(directory.path())?;

    let node = Node::builder("cards").identity(identity.clone());
    let node = node.serve(first_card::server(Configured)).start().await?;
    assert_eq!(node.client::<first_card::CardClient>().by_key("ada").earn(10).await?, 10);
    node.shutdown().await;

    let node = start_current_version(&identity).await?;
    let ada = node.client::<CardClient>().by_key("ada");
    assert_eq!(ada.earn(5).await?, 15);
    println!("the new version has migrated ada's points");
    ada.keep_receipt("r-1", "a lamp").await?;
    node.shutdown().await;

    let node = start_current_version(&identity).await?;
    let ada = node.client::<CardClient>().by_key("ada");
    assert_eq!(ada.receipts().await?, ["r-1"]);
    println!("her receipt has survived a restart");

    assert_eq!(timeout(Duration::from_secs(60), closed_points(node.client())).await??, 5);
    println!("the outbox has delivered her new points, and the schedule has closed their period");

    ada.close().await?;
    assert!(ada.receipts().await?.is_empty());
    assert_eq!(ada.earn(1).await?, 1);
    println!("her deleted card has started over");
    node.shutdown().await;
    Ok(())
}

async fn start_current_version(identity: &Identity) -> Result<Node> {
    let every_second = Cron::new("* * * * * *", "UTC")?;
    // A node finds its state files by its name.
    let node = Node::builder("cards").identity(identity.clone());
    Ok(node.serve(card::server(Configured)).serve(tally::server(Configured, every_second)).start().await?)
}

/// Waits until a period with points has been closed.
async fn closed_points(tally: TallyClient) -> Result<u64> {
    loop {
        match tally.closed().await? {
            0 => sleep(Duration::from_millis(50)).await,
            points => return Ok(points),
        }
    }
}
