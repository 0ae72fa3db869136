//! Workflows: an order with an approval, a payment and compensation, a subscription that repeats it, and a campaign.
//!
//! With flags, such as `--name orders`, it serves orders and subscriptions until it is stopped.

#![expect(clippy::print_stdout, reason = "examples print their results")]

mod campaign;
mod order;
mod partners;
mod subscription;

use std::{env, process::ExitCode};

use anyhow::Result;
use qmesh::{
    NodeBuilder,
    durable::{Find as _, Store},
    prelude::*,
    testing::{MemoryStore, Mesh, simulate},
};
use qmesh_store::Configured;
use qmesh_workflows::{RunStatus, RunsClient, WorkflowError, testing::replay};

use crate::{
    order::{DAY, ORDER, Order, order},
    partners::{ShippingServer, StockClient, StockServer},
    subscription::{SUBSCRIPTION, subscription},
};

fn main() -> Result<ExitCode> {
    if env::args_os().len() > 1 {
        return Ok(qmesh::run(|node| serve(node, Configured)));
    }
    simulate(Box::pin(place_orders())).0?;
    simulate(Box::pin(campaign::mail_for_a_week())).0?;
    simulate(Box::pin(replay_old_runs())).0?;
    Ok(ExitCode::SUCCESS)
}

fn serve(node: NodeBuilder, store: impl Store + Clone) -> NodeBuilder {
    node.serve(ORDER.server(order).durable(store.clone()))
        .serve(SUBSCRIPTION.server(subscription).version(1).durable(store.clone()))
        .serve(StockServer::per_key(|_article| 100_u32).durable(store.clone()))
        .serve(ShippingServer::per_key(|_city| 0_u32).durable(store))
}

async fn place_orders() -> Result<()> {
    let store = MemoryStore::new();
    let shared = store.clone();
    let mesh = Mesh::builder().furnish(move |_, node| serve(node, shared.clone())).build().await;
    let node = mesh.node(0);
    let desk = Order { articles: vec!["desk".into()], cents: 25_000, city: "Oslo".into() };

    let run = ORDER.start(&node, "o-1", &desk).await?;
    run.signal("approved", &true).await?;
    assert_eq!(run.result().await?, "Oslo-1");
    println!("the approved order is shipped");

    let forgotten = ORDER.start(&node, "o-2", &desk).await?;
    mesh.fast_forward(&store, 3 * DAY).await;
    assert!(matches!(forgotten.result().await, Err(WorkflowError::Failed(_))));

    let unwanted = ORDER.start(&node, "o-3", &desk).await?;
    unwanted.cancel().await?;
    assert!(matches!(unwanted.result().await, Err(WorkflowError::Cancelled)));

    let lost = ORDER.start(&node, "o-4", &Order { cents: 900, city: "Atlantis".into(), ..desk }).await?;
    assert!(matches!(lost.result().await, Err(WorkflowError::Failed(_))));
    assert_eq!(node.client::<StockClient>().by_key("desk").left().await?, 99);
    println!("the forgotten, the cancelled and the undeliverable order have released their stock");

    let runs = node.client_named::<RunsClient>(ORDER.name());
    assert_eq!(runs.find("status", RunStatus::Failed).page(100).await?, ["o-2", "o-4"]);

    forgotten.resume(Some("articles")).await?;
    forgotten.signal("approved", &true).await?;
    assert_eq!(forgotten.result().await?, "Oslo-2");
    println!("the forgotten order is resumed, and shipped");

    let tea = Order { articles: vec!["tea".into()], cents: 900, city: "Rome".into() };
    let monthly = SUBSCRIPTION.start(&node, "ada", &tea).await?;
    mesh.fast_forward(&store, 80 * DAY).await;
    assert_eq!(monthly.progress::<String>().await?, "Rome-3");
    println!("the subscription has sent three parcels in 80 days");

    let eager = SUBSCRIPTION.signal_with_start(&node, "bob", &tea, "now", &()).await?;
    mesh.fast_forward(&store, DAY).await;
    assert_eq!(eager.progress::<String>().await?, "Rome-5");
    println!("a signal has started another, and has got its second parcel early");
    Ok(())
}

async fn replay_old_runs() -> Result<()> {
    let runs = replay(SUBSCRIPTION.server(subscription).version(2), include_str!("runs.jsonl")).await?;
    println!("runs of version 1 that match the code of version 2: {runs}");
    Ok(())
}
