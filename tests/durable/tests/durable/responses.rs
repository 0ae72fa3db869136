//! Responses that are not stored, or that count only within a scope.

use std::time::Duration;

use futures_util::future::join_all;
use qmesh::{durable::Store, prelude::*, testing::MemoryStore};
use qmesh_store::{Embedded, Postgres};
use qmesh_test_support::postgres;
use tokio::time::sleep;

#[qmesh::service(name = "test.Table")]
trait Table {
    async fn seat(&mut self, guest: Option<String>);
    /// Returns the dishes of all guests, or `None` if the table is empty.
    async fn order(&mut self, cx: &Context, dishes: u64) -> Option<u64>;
    async fn order_unscoped(&mut self) -> u64;
}

#[derive(Default, Serialize, Deserialize, Describe)]
struct Seating {
    guest: Option<String>,
    dishes: u64,
}

impl Table for Seating {
    async fn seat(&mut self, guest: Option<String>) {
        self.guest = guest;
    }

    async fn order(&mut self, cx: &Context, dishes: u64) -> Option<u64> {
        let Some(guest) = &self.guest else {
            cx.forget_response();
            return None;
        };
        cx.scope_response(guest);
        self.dishes += dishes;
        Some(self.dishes)
    }

    async fn order_unscoped(&mut self) -> u64 {
        self.dishes += 1;
        self.dishes
    }
}

async fn start(store: impl Store) -> TableClient {
    let server = TableServer::per_key(|_| Seating::default())
        .durable(store)
        .response_scope(|seating| seating.guest.clone());
    TableClient::local(server).await.unwrap().by_key("7")
}

async fn check_scopes(table: &TableClient) {
    let order = |dishes| table.order(dishes).idempotency_key("k");
    let order_unscoped = || table.order_unscoped().idempotency_key("unscoped");
    assert_eq!(order(1).await, Ok(None));
    table.seat(Some("ada".to_owned())).await.unwrap();
    assert_eq!(order(1).await, Ok(Some(1)), "the rejection was forgotten");
    assert_eq!(order(1).await, Ok(Some(1)));
    assert!(order(10).await.unwrap_err().is_key_reused());
    assert_eq!(order_unscoped().await, Ok(2));

    table.seat(None).await.unwrap();
    assert_eq!(order(1).await, Ok(Some(1)), "a state without a scope frees no key");

    table.seat(Some("bob".to_owned())).await.unwrap();
    assert_eq!(order(10).await, Ok(Some(12)));
    assert_eq!(order(10).await, Ok(Some(12)), "the new response has replaced the old one");
    assert_eq!(order_unscoped().await, Ok(2));

    // These turns share their commits.
    let visits = (0..20).map(|guest: u32| async move {
        let seated = table.seat(Some(guest.to_string())).into_future();
        let (seated, first, repeat) = tokio::join!(seated, order(1).into_future(), order(1).into_future());
        seated.and(first).and(repeat).unwrap()
    });
    let last = join_all(visits).await.into_iter().max().unwrap();
    assert_eq!(order(1).await, Ok(last));
}

#[tokio::test(start_paused = true)]
async fn a_key_is_free_after_a_forgotten_response_and_in_another_scope() {
    check_scopes(&start(MemoryStore::new()).await).await;
}

#[tokio::test(start_paused = true)]
async fn a_response_counts_while_the_store_still_has_the_one_that_it_replaces() {
    let store = MemoryStore::new();
    let table = &start(store.clone()).await;
    // Commits are slow, and lookups overtake them.
    store.set_operation_time(Duration::from_millis(100));
    for repeat_ms in (30..250).step_by(20) {
        let order_after = |delay_ms| async move {
            sleep(Duration::from_millis(delay_ms)).await;
            table.order(1).idempotency_key(format!("k{repeat_ms}")).await.unwrap()
        };
        let seat_bob = async {
            sleep(Duration::from_millis(10)).await;
            table.seat(Some("bob".to_owned())).await.unwrap();
        };
        table.seat(Some("ada".to_owned())).await.unwrap();
        let (of_ada, (), of_bob, repeat) =
            tokio::join!(order_after(0), seat_bob, order_after(20), order_after(repeat_ms));
        assert_eq!(of_bob, of_ada.map(|dishes| dishes + 1));
        assert_eq!(repeat, of_bob, "after {repeat_ms} ms");
    }
}

#[tokio::test]
async fn a_file_replaces_a_response() {
    let directory = tempfile::tempdir().unwrap();
    check_scopes(&start(Embedded::file(directory.path().join("state"))).await).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn a_response_is_replaced_on_postgres() {
    let server = postgres::Server::start();
    check_scopes(&start(Postgres::at(&server.url()).unwrap()).await).await;
}
