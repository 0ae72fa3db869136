//! Makes random transfers in the example bank, and checks that each took effect once.

use std::time::Duration;

use qmesh::prelude::*;
use qmesh_durable_tests::{
    account::{AccountClient, Ledger},
    teller::TellerClient,
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

const ACCOUNTS: usize = 32;
const OPENING: Ledger = Ledger { cents: 1_000_000_000, bookings: 1 };
const TIMEOUT: Duration = Duration::from_secs(120);

fn account(node: &Node, number: usize) -> AccountClient {
    node.client::<AccountClient>().by_key(&number.to_string())
}

/// Makes `count` transfers from 64 concurrent callers on these nodes, and returns the expected ledgers. Every
/// third transfer is made by an entity.
pub(crate) async fn make(nodes: Vec<Node>, seed: u64, count: usize, pause: Duration) -> Vec<Ledger> {
    for number in 0..ACCOUNTS {
        // The faults have already begun.
        let (account, deadline) = (account(&nodes[0], number), Instant::now() + TIMEOUT);
        while let Err(error) = account.deposit(OPENING.cents).idempotency_key("open").await {
            assert!(Instant::now() < deadline, "{error}");
            sleep(Duration::from_millis(100)).await;
        }
    }
    let (mut rng, mut expected) = (StdRng::seed_from_u64(seed), vec![OPENING; ACCOUNTS]);
    let mut running = JoinSet::new();
    for id in 0..count {
        let ([from, to], cents) =
            ([(); 2].map(|()| rng.random_range(0..ACCOUNTS)), rng.random_range(1..1000));
        expected[from].cents -= cents;
        expected[to].cents += cents;
        expected[from].bookings += 1;
        expected[to].bookings += 1;
        let node = &nodes[id % nodes.len()];
        let (sender, teller) =
            (account(node, from), node.client::<TellerClient>().by_key(&(id % 256).to_string()));
        running.spawn(async move {
            let deadline = Instant::now() + TIMEOUT;
            while let Err(error) = if id % 3 == 0 {
                let order = teller.order(from.to_string(), to.to_string(), cents);
                order.idempotency_key(id.to_string()).await.map_err(CallError::Failed)
            } else {
                sender.transfer(to.to_string(), cents).idempotency_key(id.to_string()).await.map(drop)
            } {
                assert!(matches!(error, CallError::Failed(_)) && Instant::now() < deadline, "{error}");
                sleep(Duration::from_millis(100)).await;
            }
            sleep(pause).await;
        });
        if running.len() == 64 {
            running.join_next().await.unwrap().unwrap();
        }
    }
    running.join_all().await;
    expected
}

/// Waits until the outboxes have delivered everything, and compares all ledgers.
pub(crate) async fn check(node: &Node, expected: &[Ledger]) {
    let deadline = Instant::now() + TIMEOUT;
    let mut matches = 0;
    // The later rounds would see a late duplicate.
    while matches < 3 {
        let mut found = Vec::new();
        for number in 0..ACCOUNTS {
            found.push(account(node, number).statement().timeout(TIMEOUT).await.unwrap());
        }
        if found == expected || matches > 0 || Instant::now() > deadline {
            assert_eq!(found, expected);
            assert_eq!(found.iter().map(|it| it.cents).sum::<u64>(), OPENING.cents * ACCOUNTS as u64);
            matches += 1;
        }
        sleep(Duration::from_secs(1)).await;
    }
}
