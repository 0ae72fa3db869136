//! Runs the whole shop in one process, to test which orders it rejects and that none are lost under faults.

use std::{env, path::Path, time::Duration};

use contracts::{Article, Basket, CustomerClient, ShopError, StockClient};
use qmesh::{
    prelude::*,
    testing::{FaultPlan, MemoryStore, Mesh, each_seed, seeds},
};
use tokio::{task::JoinSet, time::sleep};

const RESERVATION: Duration = Duration::from_secs(15 * 60);

/// Nodes 0 to 2 host the customers, and node 3 the stock. The test calls from node 4.
async fn open(seed: u64, folder: &Path, reserve: Duration) -> Mesh {
    let store = MemoryStore::new();
    let stock = stock::Settings { database: folder.join("stock.db"), reserve };
    // `furnish` configures each node. `site.number()` is the index of that node.
    let mesh = Mesh::builder().nodes(5).seed(seed).furnish(move |site, node| match site.number() {
        0..=2 => node.serve(orders::server(store.clone())),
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

async fn lamps_left(mesh: &Mesh) -> u32 {
    mesh.client::<StockClient>(4).articles().await.unwrap()[0].pieces
}

#[tokio::test(start_paused = true)]
async fn an_order_that_is_sent_twice_is_one_order() {
    let folder = tempfile::tempdir().unwrap();
    let mesh = open(0, folder.path(), RESERVATION).await;
    let ada = customer(&mesh, "ada");
    ada.put("lamp", 2).await.unwrap();
    let order = ada.order(1).await.unwrap();
    assert_eq!((order.cents, order.paid), (9800, false));
    assert_eq!(ada.order(1).await.unwrap(), order);
    assert_eq!(ada.basket().await.unwrap(), Basket::new());
    assert_eq!(lamps_left(&mesh).await, 98);
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn the_shop_sells_only_what_it_has() {
    let folder = tempfile::tempdir().unwrap();
    let mesh = open(0, folder.path(), RESERVATION).await;
    let ada = customer(&mesh, "ada");
    for (article, pieces, number, refusal) in [
        ("lamp", 101, 1, ShopError::TooFew { article: "lamp".to_owned(), left: 100 }),
        ("chair", 1, 1, ShopError::NoArticle("chair".to_owned())),
    ] {
        ada.put(article, pieces).await.unwrap();
        let refused = ada.order(number).await.unwrap_err().flatten();
        assert_eq!(refused, CallError::Service(refusal));
        ada.put(article, 0).await.unwrap();
    }
    assert_eq!(lamps_left(&mesh).await, 100);
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn unpaid_reservations_expire() {
    let folder = tempfile::tempdir().unwrap();
    let mesh = open(0, folder.path(), Duration::ZERO).await;
    let ada = customer(&mesh, "ada");
    for number in [1, 2] {
        ada.put("lamp", number).await.unwrap();
        ada.order(number).await.unwrap();
    }
    assert!(ada.pay(1).await.unwrap().paid);
    sleep(Duration::from_secs(61)).await;
    assert_eq!(lamps_left(&mesh).await, 99);
    let refused = ada.pay(2).await.unwrap_err().flatten();
    assert_eq!(refused, CallError::Service(ShopError::Expired("ada/2".to_owned())));
    mesh.shutdown().await;
}

#[test]
fn no_order_is_lost_under_faults() {
    each_seed(seeds((0..10).chain([41]), env::var("QMESH_SEED").ok()), |seed| async move {
        let folder = tempfile::tempdir().unwrap();
        let mesh = open(seed, folder.path(), RESERVATION).await;
        let mut customers = JoinSet::new();
        for name in ["ada", "bob", "eve", "joe", "zoe"] {
            let customer = customer(&mesh, name);
            customers.spawn(async move {
                let limit = Duration::from_secs(60);
                for number in 1..=10 {
                    customer.put("lamp", 1).timeout(limit).await.unwrap();
                    customer.order(number).timeout(limit).await.unwrap();
                    assert!(customer.pay(number).timeout(limit).await.unwrap().paid);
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
        assert!(customer(&mesh, "eve").find(10).await.unwrap().paid);
        mesh.shutdown().await;
    });
}
