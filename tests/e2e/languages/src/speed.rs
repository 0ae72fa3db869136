//! The benchmark's durable entity, and the load generator for that entity in all languages.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use qmesh::{ProgramResult, Status, prelude::*};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    task::JoinSet,
    time::Instant,
};

/// The calls of all runs so far. The next call's key follows from it.
static CALLS: AtomicU64 = AtomicU64::new(0);

#[qmesh::service(name = "speed.Ledger")]
pub(crate) trait Ledger {
    /// Books an order, and returns the number of orders.
    async fn book(&mut self, order: Order) -> Result<i32, Status>;
}

#[derive(Serialize, Deserialize, Describe)]
pub(crate) struct Order {
    id: i32,
    customer: String,
    items: Vec<Item>,
}

#[derive(Serialize, Deserialize, Describe)]
pub(crate) struct Item {
    sku: String,
    count: i32,
    cents: i32,
}

#[derive(Default, Serialize, Deserialize, Describe)]
pub(crate) struct Totals {
    orders: i32,
    cents: i32,
}

// === impl Totals ===

impl Ledger for Totals {
    async fn book(&mut self, order: Order) -> Result<i32, Status> {
        self.orders += 1;
        self.cents += order.items.iter().map(|item| item.count * item.cents).sum::<i32>();
        Ok(self.orders)
    }
}

/// Answers each line `CALLERS SECONDS KEYS` with a line `CALLS SECONDS P50_SECONDS`.
pub(crate) async fn generate_load(client: LedgerClient) -> ProgramResult {
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let words: Vec<&str> = line.split(' ').collect();
        let (callers, keys): (u32, u64) = (words[0].parse()?, words[2].parse()?);
        let start = Instant::now();
        let end = start + Duration::from_secs_f64(words[1].parse()?);
        let mut tasks: JoinSet<_> = (0..callers).map(|_| call_until(client.clone(), end, keys)).collect();
        let mut latencies = Vec::new();
        while let Some(result) = tasks.join_next().await {
            latencies.extend(result??);
        }
        let seconds = start.elapsed().as_secs_f64();
        latencies.sort_unstable();
        println!("{} {seconds} {}", latencies.len(), latencies[latencies.len() / 2].as_secs_f64());
    }
    Ok(())
}

/// The first run, which is the warm-up, also lasts until every key has had a call.
async fn call_until(
    client: LedgerClient,
    end: Instant,
    keys: u64,
) -> Result<Vec<Duration>, CallError<Status>> {
    let mut latencies = Vec::new();
    loop {
        let (number, start) = (CALLS.fetch_add(1, Ordering::Relaxed), Instant::now());
        let item = |sku: &str, count, cents| Item { sku: sku.into(), count, cents };
        let items = vec![item("pear", 2, 120), item("fig", 1, 80)];
        client
            .by_key(&(number % keys).to_string())
            .book(Order { id: 4711, customer: "ada".into(), items })
            .await?;
        let now = Instant::now();
        latencies.push(now - start);
        if now >= end && number >= keys {
            return Ok(latencies);
        }
    }
}
