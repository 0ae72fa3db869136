//! Three things go wrong in a small mesh. A control client connected to one node diagnoses each of them.
//!
//! One of two stock instances is slow, the billing and ledger services deadlock, and a node's simulated
//! network cable is unplugged. With `-- --stay`, the first two faults persist, so that you can inspect them
//! from another terminal with `qmesh top`, `qmesh trace`, `qmesh why` and the console.

#![expect(clippy::print_stdout, reason = "examples print their results")]

mod cables;
mod guest;
mod nodes;
mod shop;

use std::{collections::BTreeMap, env};

use anyhow::{Context as _, Result, ensure};
use qmesh::{
    diagnostics::{Console, ControlClient, MeshEvent},
    prelude::*,
};

use crate::{guest::Guest, nodes::Shop, shop::OrdersClient};

async fn find_slow_stock(shop: &mut Shop, guest: &mut Guest) -> Result<()> {
    shop.start_ordering();
    let (order, spans) = guest.slow_order().await?;
    println!("an order took {} ms, in trace {}:", order.duration_us / 1000, order.trace);
    let slowest = spans.iter().filter(|span| span.name == "handler").max_by_key(|span| span.unix_us);
    let slowest = slowest.context("the trace has no handler span")?;
    println!("  {} ms of that in a handler on {}", slowest.duration_us / 1000, slowest.node);
    ensure!(slowest.node == "cellar", "`cellar` should be the slow node: {slowest:?}");
    Ok(())
}

async fn find_deadlock(shop: &mut Shop, guest: &mut Guest) -> Result<()> {
    shop.start_paying();
    let found = guest.deadlock().await?;
    // `circle` lists the calls that wait for each other in a cycle.
    for (node, wait) in &found.circle {
        println!(
            "{}/{} on {node} waits for {}/{} on {}",
            wait.from, wait.handler, wait.service, wait.method, wait.node
        );
    }
    ensure!(found.circle.len() == 2, "billing and the ledger wait for each other: {found:?}");
    Ok(())
}

async fn find_partition(shop: &Shop, guest: &mut Guest) -> Result<()> {
    let mut after = BTreeMap::new();
    let is_cellar = |peer: &str| peer == "cellar";
    guest.skip_past_events(&mut after).await?;
    shop.cables.unplug(shop.cellar);
    let died = guest
        .event(
            "the cellar is declared dead",
            &mut after,
            |event| matches!(event, MeshEvent::Died { peer, .. } if is_cellar(peer)),
        )
        .await?;
    println!("the cable is unplugged: {}", died.event);
    let placed = shop.nodes[0].client::<OrdersClient>().place(1).await?;
    ensure!(placed == "storeroom", "the other stock instance should take over: {placed}");
    shop.cables.plug_in(shop.cellar);
    let joined = guest
        .event(
            "the cellar is back",
            &mut after,
            |event| matches!(event, MeshEvent::Joined { peer, .. } if is_cellar(peer)),
        )
        .await?;
    println!("the cable is plugged in again: {}", joined.event);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let keep_running = env::args().nth(1).as_deref() == Some("--stay");
    let directory = tempfile::tempdir()?;
    let home = if keep_running { ".qmesh".into() } else { directory.path().to_owned() };
    let identity = Identity::dev(home)?;
    let mut shop = Shop::open(&identity).await?;
    let front = shop.nodes[0].addresses();
    let front = front.first().context("`front` has no address")?;
    // `Guest` wraps a control client, which inspects the mesh without joining it.
    let mut guest = Guest(ControlClient::connect(front, &identity, "guest").await?);

    find_slow_stock(&mut shop, &mut guest).await?;
    find_deadlock(&mut shop, &mut guest).await?;
    find_partition(&shop, &mut guest).await?;
    if keep_running {
        let console = Console::at(([127, 0, 0, 1], 0).into()).serve(&shop.nodes[0])?;
        println!(
            "running until Ctrl-C: see {}, or try `qmesh top`, `qmesh trace`, `qmesh events`",
            console.url()
        );
        tokio::signal::ctrl_c().await?;
    }
    guest.0.close().await;
    shop.close().await;
    Ok(())
}
