//! Services that are added, changed and removed.

use http::StatusCode;
use qmesh_schema::Lock;
use serde_json::json;

use crate::fixture::{Fixture, eventually, open_gateway, with_cart};

/// Defines one version of a contract. Versions differ in the fields of `Profile`, but not in their
/// signatures.
macro_rules! version {
    ($module:ident, $($field:ident),*) => {
        mod $module {
            use qmesh::prelude::*;

            #[qmesh::service(name = "tests.Profiles")]
            pub(crate) trait Profiles {
                async fn profile(&self) -> Profile;
            }

            #[derive(Debug, Default, Serialize, Deserialize, Describe)]
            pub(crate) struct Profile {
                $(#[serde(default)] $field: u32),*
            }

            struct Empty;

            impl Profiles for Empty {
                async fn profile(&self) -> Profile {
                    Profile::default()
                }
            }

            pub(super) fn serve(node: qmesh::NodeBuilder) -> qmesh::NodeBuilder {
                node.serve(ProfilesServer::new(|| Empty))
            }
        }
    };
}

version!(old, age);
version!(new, age, visits);

async fn openapi_contains(mesh: &Fixture, text: &str) -> bool {
    mesh.get("/openapi.json", &[]).await.text().contains(text)
}

#[tokio::test]
async fn a_service_is_unknown_then_served_then_unavailable_then_served_again() {
    let mesh = Fixture::start(open_gateway(), |node| node).await;
    let total = async || mesh.post("/shop.Cart/Total", "{}").await;
    eventually("the service is unknown", async || total().await.json()["reason"] == "unknown_service").await;
    assert_eq!(total().await.status, StatusCode::NOT_FOUND);

    let shop = mesh.join("shop", with_cart).await;
    // Calls must succeed as soon as the service is in the directory.
    eventually("the service is in the directory", async || {
        !mesh.front.directory().snapshot().endpoints("shop.Cart").is_empty()
    })
    .await;
    assert_eq!(total().await.status, StatusCode::OK);

    shop.shutdown().await;
    eventually("the service is no longer described", async || !openapi_contains(&mesh, "shop.Cart").await)
        .await;
    let gone = total().await;
    assert_eq!((gone.status, gone.header("retry-after")), (StatusCode::SERVICE_UNAVAILABLE, "1"));
    assert_eq!([&gone.json()["code"], &gone.json()["outcome"]], ["UNAVAILABLE", "not_sent"]);
    let findings = mesh.front.diagnose().await.findings;
    assert!(
        findings.iter().any(|finding| finding.what.contains("shop.Cart, which no node serves")),
        "{findings:?}"
    );

    let _shop = mesh.join("shop-2", with_cart).await;
    eventually("the service is available again", async || total().await.status == StatusCode::OK).await;
}

#[tokio::test]
async fn the_contract_follows_an_upgrade_and_its_rollback_and_no_call_fails() {
    let mesh = Fixture::start(open_gateway(), old::serve).await;
    let profile = async || {
        let response = mesh.post("/tests.Profiles/Profile", "{}").await;
        assert_eq!(response.status, StatusCode::OK, "{response:?}");
        response.json()
    };
    assert_eq!(profile().await, json!({ "age": 0 }));
    let upgraded = mesh.join("upgraded", new::serve).await;
    eventually("responses have the new field", async || profile().await.get("visits").is_some()).await;
    eventually("the new field is described", async || openapi_contains(&mesh, "visits").await).await;
    // Both versions serve calls now.
    for _ in 0..20 {
        assert_eq!(profile().await["age"], 0);
    }
    upgraded.shutdown().await;
    eventually("the new field is no longer described", async || !openapi_contains(&mesh, "visits").await)
        .await;
    assert_eq!(profile().await, json!({ "age": 0 }));
}

#[tokio::test]
async fn a_lock_file_fixes_the_field_numbers_of_arguments_and_answers() {
    let numbers = json!({
        "Item": { "used": { "id": 1, "name": 2 } },
        "add_item()": { "used": { "item": 3 } },
        "remove_item()": { "used": { "id": 7 } },
    });
    let file = json!({ "version": 1, "numbers": { "shop.Cart": numbers }, "contracts": {} });
    let lock = Lock::parse(&file.to_string()).unwrap();
    // A Protobuf `Item` whose id is 42 and whose name is `x`.
    let (item, protobuf) = ("\x08\x2a\x12\x01x", [("content-type", "application/proto")]);
    let add = format!("\x1a\x05{item}");

    let mesh = Fixture::start(open_gateway().contracts(lock), with_cart).await;
    assert_eq!(mesh.post_with("/shop.Cart/AddItem", &protobuf, &add).await.status, StatusCode::OK);
    assert_eq!(mesh.post("/shop.Cart/Item", r#"{"id":42}"#).await.json()["name"], "x");
    let removed = mesh.post_with("/shop.Cart/RemoveItem", &protobuf, "\x38\x2a").await;
    assert!(removed.body.windows(item.len()).any(|bytes| bytes == item.as_bytes()), "{removed:?}");

    let without_file = Fixture::cart().await;
    assert_ne!(without_file.post_with("/shop.Cart/AddItem", &protobuf, &add).await.status, StatusCode::OK);
}

#[tokio::test]
async fn a_client_learns_that_a_service_cannot_start_but_not_the_error() {
    let cart = crate::contract::CartServer::new(crate::basket::Basket::default);
    let cart = cart.ready_when(|_| async { Err("db.internal is down") });
    let mesh = Fixture::start(open_gateway(), |node| node).await;
    let _shop = mesh.join("shop", |node| node.serve(cart)).await;
    let total = async || mesh.post("/shop.Cart/Total", "{}").await;
    let expected = "shop.Cart cannot start; `qmesh doctor` says why";
    eventually("the gateway knows", async || total().await.text().contains(expected)).await;
    let refused = total().await;
    assert_eq!(refused.status, StatusCode::SERVICE_UNAVAILABLE);
    assert!(!refused.text().contains("db.internal"), "{refused:?}");
}
