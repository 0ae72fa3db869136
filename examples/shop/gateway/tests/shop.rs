//! Runs the whole shop in one process, to test which orders it rejects and that none are lost under faults.

use std::{env, path::Path, time::Duration};

use contracts::{Article, Basket, CHECKOUT, CustomerClient, Order, StockClient};
use qmesh::{
    prelude::*,
    testing::{FaultPlan, MemoryStore, Mesh, each_seed, seeds},
};
use qmesh_workflows::Run;
use tokio::{task::JoinSet, time::sleep};

/// Nodes 0 to 2 host the customers and checkouts, and node 3 the stock. The test calls from node 4.
async fn open(seed: u64, folder: &Path, store: MemoryStore) -> Mesh {
    let stock = stock::Settings { database: folder.join("stock.db") };
    // `furnish` configures each node. `site.number()` is the index of that node.
    let mesh = Mesh::builder().nodes(5).seed(seed).furnish(move |site, node| match site.number() {
        0..=2 => orders::serve(node, store.clone()),
        3 => node.serve(stock::server(stock.clone())),
        _ => node,
    });
    let mesh = mesh.build().await;
    let lamps = Article { name: "lamp".to_owned(), cents: 4900, pieces: 100 };
    mesh.client::<StockClient>(4).count(lamps).await.unwrap();
    mesh
}

fn customer(mesh: &Mesh, name: &str) -> CustomerClient {
    mesh.client::<CustomerClient>(4).by_key(name)
}

async fn order(mesh: &Mesh, name: &str, number: u32) -> Run<Order> {
    CHECKOUT.start(&mesh.node(4), &format!("{name}/{number}"), &name.to_owned()).await.unwrap()
}

async fn lamps_left(mesh: &Mesh) -> u32 {
    mesh.client::<StockClient>(4).articles().await.unwrap()[0].pieces
}

#[tokio::test(start_paused = true)]
async fn an_order_that_is_sent_twice_is_one_order() {
    let folder = tempfile::tempdir().unwrap();
    let mesh = open(0, folder.path(), MemoryStore::new()).await;
    let ada = customer(&mesh, "ada");
    ada.put("lamp", 2).await.unwrap();
    let first: Order = order(&mesh, "ada", 1).await.progress().await.unwrap();
    assert_eq!((first.cents, first.paid), (9800, false));
    assert_eq!(order(&mesh, "ada", 1).await.progress::<Order>().await.unwrap(), first);
    assert_eq!(ada.basket().await.unwrap(), Basket::new());
    assert_eq!(lamps_left(&mesh).await, 98);
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn the_shop_sells_only_what_it_has() {
    let folder = tempfile::tempdir().unwrap();
    let mesh = open(0, folder.path(), MemoryStore::new()).await;
    let ada = customer(&mesh, "ada");
    for (article, pieces, number, refusal) in [
        ("lamp", 101, 1, "only 100 of lamp are left"),
        ("chair", 1, 2, "there is no article chair"),
        ("lamp", 0, 3, "the basket is empty"),
    ] {
        let basket = ada.put(article, pieces).await.unwrap();
        let refused = order(&mesh, "ada", number).await.result().await.unwrap_err();
        assert_eq!(refused.to_string(), refusal);
        assert_eq!(ada.basket().await.unwrap(), basket);
        ada.put(article, 0).await.unwrap();
    }
    assert_eq!(lamps_left(&mesh).await, 100);
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn unpaid_reservations_expire() {
    let folder = tempfile::tempdir().unwrap();
    let store = MemoryStore::new();
    let mesh = open(0, folder.path(), store.clone()).await;
    let ada = customer(&mesh, "ada");
    for number in [1, 2] {
        ada.put("lamp", number).await.unwrap();
        order(&mesh, "ada", number).await.progress::<Order>().await.unwrap();
    }
    let [paid, unpaid] = ["ada/1", "ada/2"].map(|id| CHECKOUT.run(&mesh.node(4), id));
    paid.signal("payment", &()).await.unwrap();
    assert_eq!(lamps_left(&mesh).await, 97);
    mesh.fast_forward(&store, orders::RESERVATION).await;
    assert!(paid.result().await.unwrap().paid);
    assert_eq!(unpaid.result().await.unwrap_err().to_string(), "signal `payment` timed out");
    assert_eq!(lamps_left(&mesh).await, 99);
    assert_eq!(ada.basket().await.unwrap()["lamp"], 2);
    mesh.shutdown().await;
}

#[test]
fn no_order_is_lost_under_faults() {
    each_seed(seeds((0..10).chain([41]), env::var("QMESH_SEED").ok()), |seed| async move {
        let folder = tempfile::tempdir().unwrap();
        let mesh = open(seed, folder.path(), MemoryStore::new()).await;
        let mut customers = JoinSet::new();
        for name in ["ada", "bob", "eve", "joe", "zoe"] {
            let (customer, node) = (customer(&mesh, name), mesh.node(4));
            customers.spawn(async move {
                let limit = Duration::from_secs(60);
                for number in 1..=10 {
                    customer.put("lamp", 1).timeout(limit).await.unwrap();
                    let run = CHECKOUT.run(&node, &format!("{name}/{number}"));
                    run.client().start(Some(name.into())).timeout(limit).await.unwrap();
                    let payment = run.client().signal("payment", None);
                    payment.idempotency_key("pay").timeout(limit).await.unwrap();
                    assert!(run.result().await.unwrap().paid);
                    sleep(Duration::from_secs(1)).await;
                }
            });
        }
        // Run a random fault plan, in which nodes 0 to 3 are killed, stopped, partitioned and slowed down.
        mesh.play(&FaultPlan::draw(seed, 4, 10, Duration::from_secs(10))).await;
        // Undo all faults.
        mesh.mend().await;
        customers.join_all().await;
        assert_eq!(lamps_left(&mesh).await, 50);
        assert!(CHECKOUT.run(&mesh.node(4), "eve/10").result().await.unwrap().paid);
        mesh.shutdown().await;
    });
}
