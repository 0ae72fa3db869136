//! The marks of a user's contract, as gateways, schemas and lock files follow them.

use http::StatusCode;
use qmesh::{description::Description, prelude::*};
use qmesh_schema::{Client, Contract, Lock};
use serde_json::json;

use crate::fixture::{Fixture, open_gateway};

#[qmesh::service(name = "tests.Prices", advice = "call Set", changes_with = "tests.Cellar")]
trait Prices {
    #[writes]
    async fn set(&self);
    #[writes(keep_query)]
    async fn add(&self);
    async fn dump(&self) -> Undescribed;
    #[internal]
    #[advice = "ask an operator"]
    async fn wipe(&self);
}

#[qmesh::service(name = "tests.Cellar", internal)]
trait Cellar {
    async fn sweep(&self);
}

#[derive(Debug, Serialize, Deserialize)]
struct Undescribed;

struct Idle;

impl Prices for Idle {
    async fn set(&self) {}
    async fn add(&self) {}
    async fn dump(&self) -> Undescribed {
        Undescribed
    }
    async fn wipe(&self) {}
}

impl Cellar for Idle {
    async fn sweep(&self) {}
}

async fn start() -> Fixture {
    Fixture::start(open_gateway(), |node| {
        node.serve(PricesServer::new(|| Idle)).serve(CellarServer::new(|| Idle))
    })
    .await
}

#[tokio::test]
async fn unavailable_methods_give_advice_and_internal_ones_are_not_listed() {
    let mesh = start().await;
    for (path, advice) in [
        ("/tests.Prices/Dump", "call Set"),
        ("/tests.Prices/Wipe", "ask an operator"),
        ("/tests.Cellar/Sweep", "is internal"),
    ] {
        let response = mesh.post(path, "{}").await;
        assert!(response.status == StatusCode::NOT_FOUND && response.text().contains(advice), "{response:?}");
    }
    let listed = mesh.get("/openapi.json", &[]).await.text().to_lowercase();
    assert!(
        listed.contains("tests.prices/set") && !listed.contains("wipe") && !listed.contains("cellar"),
        "{listed}"
    );
    mesh.front.client::<CellarClient>().sweep().await.unwrap();
}

#[tokio::test]
async fn a_write_is_a_mutation_that_no_get_runs() {
    let mesh = start().await;
    assert!(mesh.post("/tests.Prices/Set", "{}").await.status.is_success());
    for (kind, method, is_valid) in
        [("mutation", "set", true), ("query", "set", false), ("query", "add", true)]
    {
        let request = json!({ "query": format!("{kind} {{ testsPrices_{method} }}") });
        let response = mesh.post("/graphql", &request.to_string()).await;
        assert_eq!(response.json()["errors"].is_null(), is_valid, "{response:?}");
    }
    let by_get = mesh.get("/graphql?query=%7BtestsPrices_add%7D", &[]).await;
    assert_eq!(by_get.status, StatusCode::METHOD_NOT_ALLOWED);
}

#[test]
fn a_lock_file_keeps_the_marks_and_internal_methods() {
    let mut lock = Lock::default();
    lock.update(&[Description::of::<PricesContract>()]).unwrap();
    let stored = Lock::parse(&lock.to_string()).unwrap().description("tests.Prices").unwrap().clone();
    assert_eq!(Vec::from_iter(stored.methods.iter().map(|it| &*it.name)), ["set", "add", "dump", "wipe"]);
    assert_eq!(stored.definitions["qmesh.Marks"]["x-qmesh-marks"]["writes/add"], "keep_query");
    assert_eq!(Contract::new(stored, &lock).unwrap().changes_with(), "tests.Cellar");
}

#[test]
fn an_internal_contract_is_lost_to_external_clients_and_still_checked_for_rust() {
    let internal = Description::of::<CellarContract>();
    let emptied = Description { methods: Vec::new(), ..internal.clone() };
    let [public, internal, emptied] = [internal.clone().with_marks(&[]), internal, emptied].map(|it| {
        let mut lock = Lock::default();
        lock.update(&[it]).unwrap();
        lock
    });
    let check = |old: &Lock, new: &Lock| {
        Vec::from_iter(
            qmesh_schema::check(old, new).unwrap().into_iter().map(|it| (it.change, it.old_callers)),
        )
    };
    let external = vec![Client::Grpc, Client::Json, Client::GraphQl, Client::TypeScript];
    assert_eq!(check(&public, &internal), [("is internal now".to_owned(), external)]);
    assert!(check(&internal, &internal).is_empty());
    assert_eq!(check(&internal, &emptied), [("is removed".to_owned(), vec![Client::Rust])]);
}

#[test]
fn the_maps_of_an_old_lock_file_are_read_as_if_they_had_their_marks() {
    let marked = Description::of::<qmesh_replicas::front::MapsContract>();
    let older = marked.clone().with_marks(&[]);
    for description in [older, Description { service: "other.Name".to_owned(), ..marked }] {
        let contract = Contract::new(description, &Lock::default()).unwrap();
        let writes = contract.methods().iter().filter(|it| it.is_shared_write).map(|it| &*it.name);
        assert_eq!(Vec::from_iter(writes), ["set", "add", "delete"]);
        assert_eq!(contract.changes_with(), "replica.MapOwner");
    }
}
