//! Two versions of a contract work together in all methods that they have in common.

use std::sync::atomic::Ordering::Relaxed;

use qmesh::{CallError, Failure, Outcome, Reason};
use qmesh_tests::{TestMesh, expect_panics, secs, watch};

/// The old version of the contract.
mod old {
    use qmesh::prelude::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    pub(crate) struct Item {
        pub(crate) name: String,
    }

    #[qmesh::service(name = "tests.Shop")]
    pub(crate) trait Shop {
        async fn find(&self, name: String) -> Item;
        async fn store(&mut self, item: Item) -> u64;
        async fn price(&self, name: String) -> u32;
        async fn close(&mut self) -> bool;
    }

    #[derive(Default)]
    pub(crate) struct ShopService(u64);

    impl Shop for ShopService {
        async fn find(&self, name: String) -> Item {
            Item { name }
        }

        async fn store(&mut self, item: Item) -> u64 {
            self.0 += item.name.len() as u64;
            self.0
        }

        async fn price(&self, _name: String) -> u32 {
            7
        }

        async fn close(&mut self) -> bool {
            true
        }
    }
}

/// The new version of the contract: `Item` has one more field, `rename` is new, `price` needs a
/// currency, `close` is gone.
mod new {
    use qmesh::prelude::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    pub(crate) struct Item {
        pub(crate) name: String,
        #[serde(default)]
        pub(crate) weight: u32,
    }

    #[qmesh::service(name = "tests.Shop")]
    pub(crate) trait Shop {
        async fn rename(&mut self, from: String, to: String) -> bool;
        async fn find(&self, name: String) -> Item;
        async fn store(&mut self, item: Item) -> u64;
        async fn price(&self, name: String, currency: String) -> u32;
    }

    #[derive(Default)]
    pub(crate) struct ShopService(u64);

    impl Shop for ShopService {
        async fn rename(&mut self, _from: String, _to: String) -> bool {
            true
        }

        async fn find(&self, name: String) -> Item {
            Item { name, weight: 3 }
        }

        async fn store(&mut self, item: Item) -> u64 {
            self.0 += item.name.len() as u64 + u64::from(item.weight);
            self.0
        }

        async fn price(&self, _name: String, _currency: String) -> u32 {
            8
        }
    }
}

fn assert_not_executed(failure: &Failure, reason: Reason, expected_parts: &[&str]) {
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotExecuted, reason), "{failure}");
    for part in expected_parts {
        assert!(failure.detail().contains(part), "`{part}` is not in: {failure}");
    }
}

const OLD_PRICE: &str = "price(name: String) -> u32";
const NEW_PRICE: &str = "price(name: String, currency: String) -> u32";

#[tokio::test(start_paused = true)]
async fn an_old_client_calls_the_compatible_methods_of_a_new_service() {
    let mesh = TestMesh::new();
    // `host_and_guest` starts the serving node `node-0` and the calling node `guest`.
    let nodes = mesh.host_and_guest(|host| host.serve(new::ShopServer::new(new::ShopService::default))).await;
    let shop = nodes[1].client::<old::ShopClient>();
    assert_eq!(shop.find("tea").await.unwrap(), old::Item { name: "tea".into() });
    assert_eq!(shop.store(old::Item { name: "tea".into() }).await.unwrap(), 3);
    let failure = shop.price("tea").timeout(secs(2)).await.unwrap_err();
    assert_not_executed(&failure, Reason::Incompatible, &[OLD_PRICE, NEW_PRICE]);
    let failure = shop.close().timeout(secs(2)).await.unwrap_err();
    assert_not_executed(&failure, Reason::UnknownMethod, &["close", "rename, find, store, price"]);
    assert_eq!(shop.find("tea").await.unwrap(), old::Item { name: "tea".into() });
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_client_calls_the_compatible_methods_of_an_old_service() {
    let mesh = TestMesh::new();
    let nodes = mesh.host_and_guest(|host| host.serve(old::ShopServer::new(old::ShopService::default))).await;
    let shop = nodes[1].client::<new::ShopClient>();
    assert_eq!(shop.find("tea").await.unwrap(), new::Item { name: "tea".into(), weight: 0 });
    assert_eq!(shop.store(new::Item { name: "tea".into(), weight: 9 }).await.unwrap(), 3);
    let failure = shop.price("tea", "EUR").timeout(secs(2)).await.unwrap_err();
    assert_not_executed(&failure, Reason::Incompatible, &[OLD_PRICE, NEW_PRICE]);
    let failure = shop.rename("tea", "coffee").timeout(secs(2)).await.unwrap_err();
    assert_not_executed(&failure, Reason::UnknownMethod, &["rename", "find, store, price, close"]);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn in_a_mixed_mesh_a_call_goes_to_a_compatible_instance() {
    let mesh = TestMesh::new();
    let [host, guest] =
        mesh.host_and_guest(|host| host.serve(old::ShopServer::new(old::ShopService::default))).await;
    let newer =
        mesh.node("newer").serve(new::ShopServer::new(new::ShopService::default)).start().await.unwrap();
    watch::endpoints(&guest, "tests.Shop", 2).await;
    let (old_shop, new_shop) = (guest.client::<old::ShopClient>(), guest.client::<new::ShopClient>());
    for _ in 0..10 {
        assert_eq!(old_shop.price("tea").await.unwrap(), 7);
        assert_eq!(new_shop.price("tea", "EUR").await.unwrap(), 8);
    }
    TestMesh::shut_down([host, guest, newer]).await;
}

#[tokio::test(start_paused = true)]
async fn a_call_skips_an_incompatible_local_instance() {
    let mesh = TestMesh::new();
    let older =
        mesh.node("node-0").serve(old::ShopServer::new(old::ShopService::default)).start().await.unwrap();
    let failure = older.client::<new::ShopClient>().price("tea", "EUR").await.unwrap_err();
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotSent, Reason::Incompatible), "{failure}");
    let newer =
        mesh.node("newer").serve(new::ShopServer::new(new::ShopService::default)).start().await.unwrap();
    let nodes = [older, newer];
    watch::converged(&nodes, secs(10)).await;
    assert_eq!(nodes[0].client::<new::ShopClient>().price("tea", "EUR").await.unwrap(), 8);
    assert_eq!(nodes[1].client::<old::ShopClient>().price("tea").await.unwrap(), 7);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_json_call_with_wrong_arguments_gets_the_decoding_error() {
    let mesh = TestMesh::new();
    let nodes = mesh.host_and_guest(|host| host.serve(old::ShopServer::new(old::ShopService::default))).await;
    let wrong = serde_json::json!({"name": 7});
    let CallError::Failed(failure) =
        nodes[1].call_json("tests.Shop", "find", &wrong, secs(2)).await.unwrap_err()
    else {
        panic!("expected a failure, not a service error")
    };
    assert_not_executed(&failure, Reason::BadArguments, &["invalid type"]);
    TestMesh::shut_down(nodes).await;
}

/// `careless` and `careful` declare the same signatures, but only `careless` marks the method as idempotent.
mod careless {
    #[qmesh::service(name = "tests.Till")]
    pub(crate) trait Till {
        #[idempotent]
        async fn charge(&self, cents: u64) -> u64;
    }
}

mod careful {
    use std::sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    };

    use qmesh_tests::EXPECTED_PANIC;

    #[qmesh::service(name = "tests.Till")]
    pub(crate) trait Till {
        async fn charge(&self, cents: u64) -> u64;
    }

    #[derive(Clone, Default)]
    pub(crate) struct TillService(pub(crate) Arc<AtomicU64>);

    impl Till for TillService {
        async fn charge(&self, cents: u64) -> u64 {
            self.0.fetch_add(cents, Relaxed);
            panic!("{EXPECTED_PANIC}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_runs_twice_only_if_both_sides_allow_it() {
    expect_panics();
    let (mesh, till_service) = (TestMesh::new(), careful::TillService::default());
    let serve = |name: &str| {
        let till_service = till_service.clone();
        mesh.node(name).serve(careful::TillServer::new(move || till_service.clone())).start()
    };
    let nodes = [
        serve("node-0").await.unwrap(),
        serve("two").await.unwrap(),
        mesh.node("guest").start().await.unwrap(),
    ];
    watch::converged(&nodes, secs(10)).await;
    let careless = nodes[2].client::<careless::TillClient>();
    let failure = careless.charge(100).timeout(secs(3)).await.unwrap_err();
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::Unknown, Reason::Panicked), "{failure}");
    assert_eq!(till_service.0.load(Relaxed), 100, "charged once");
    TestMesh::shut_down(nodes).await;
}
