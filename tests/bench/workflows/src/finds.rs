//! The backfill of an index, and the latency of its pages.

use std::time::Duration;

use anyhow::{Result, ensure};
use qmesh::{Code, Server, durable::Find as _, prelude::*};
use qmesh_store::Configured;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

const INDEX: &str = "label";
/// One entity in this many has the rare value.
const RARITY: usize = 1000;
const PAGE_KEYS: usize = 100;
/// The pages that are measured for each value.
const PAGES: usize = 2000;
const FILLERS: usize = 256;
const FILL_TIMEOUT: Duration = Duration::from_mins(2);
const BACKFILL_TIMEOUT: Duration = Duration::from_mins(30);

#[qmesh::service(name = "bench.Item")]
pub(crate) trait Item {
    #[idempotent]
    async fn set(&mut self, label: String);
}

#[derive(Default, Serialize, Deserialize, Describe)]
pub(crate) struct Label(String);

impl Item for Label {
    async fn set(&mut self, label: String) {
        self.0 = label;
    }
}

pub(crate) fn server() -> Server<ItemContract, Label> {
    ItemServer::per_key(|_| Label::default()).durable(Configured)
}

pub(crate) fn indexed_server() -> Server<ItemContract, Label> {
    server().index(INDEX, |label| label.0.clone())
}

pub(crate) async fn fill(node: &Node, entities: usize) -> Result<()> {
    let mut fillers = JoinSet::new();
    for first in 0..FILLERS {
        let items = node.client::<ItemClient>();
        fillers.spawn(async move {
            for number in (first..entities).step_by(FILLERS) {
                items.by_key(&key(number)).set(label(number)).timeout(FILL_TIMEOUT).await?;
            }
            Ok(())
        });
    }
    fillers.join_all().await.into_iter().collect()
}

/// Returns the cells of a row: the time of the backfill, and the latencies for each value.
pub(crate) async fn measure(node: &Node, entities: usize) -> Result<String> {
    let (items, start) = (node.client::<ItemClient>(), Instant::now());
    while let Err(error) = items.find(INDEX, "rare").page(1).await {
        let is_pending = matches!(&error, CallError::Service(status) if status.code == Code::Unavailable);
        ensure!(is_pending && start.elapsed() < BACKFILL_TIMEOUT, "the backfill has not ended: {error}");
        sleep(Duration::from_millis(100)).await;
    }
    let backfill = start.elapsed().as_secs_f64();
    let common = latencies(&items, "common", entities).await?;
    let rare = latencies(&items, "rare", entities).await?;
    Ok(format!("{backfill:.1} | {common} | {rare}"))
}

/// Requests pages at random cursors, one at a time, and checks their keys.
async fn latencies(items: &ItemClient, value: &str, entities: usize) -> Result<String> {
    let matching = Vec::from_iter((0..entities).filter(|&number| label(number) == value));
    // A later cursor would get a short page.
    let cursors = 0..matching.iter().nth_back(PAGE_KEYS - 1).map_or(entities, |&number| number.max(1));
    let mut times = Vec::new();
    for _ in 0..PAGES {
        let (after, start) = (rand::random_range(cursors.clone()), Instant::now());
        let page = items.find(INDEX, value).after(&key(after)).page(PAGE_KEYS).await?;
        times.push(start.elapsed());
        let following = &matching[matching.partition_point(|&number| number <= after)..];
        let expected = following.iter().copied().take(PAGE_KEYS).map(key);
        ensure!(expected.eq(page), "the page of {value:?} after {after} has other keys");
    }
    times.sort_unstable();
    let ranks = [PAGES / 2, PAGES * 99 / 100, PAGES - 1];
    Ok(ranks.map(|rank| format!("{:.2}", times[rank].as_secs_f64() * 1000.0)).join(" / "))
}

fn key(number: usize) -> String {
    format!("item-{number:010}")
}

const fn label(number: usize) -> &'static str {
    if number.is_multiple_of(RARITY) { "rare" } else { "common" }
}
