//! Two mesh services with the same Protobuf name.

use qmesh::{Code, Node, Rules};
use qmesh_gateway::{Callers, Gateway};
use serde_json::{Value, json};

use super::client::Call;
use crate::fixture::{Fixture, eventually};

/// The Protobuf name of both services. A segment of a Protobuf name cannot start with a digit, so it gets a
/// `_`.
const SHARED_NAME: &str = "test._1._2";
const ADA: &str = "Bearer 0123456789abcdef";
const BOB: &str = "Bearer 1123456789abcdef";
const EVE: &str = "Bearer 2123456789abcdef";

#[qmesh::service(name = "test.1._2")]
trait First {
    async fn which(&self) -> String;
}

#[qmesh::service(name = "test._1.2")]
trait Last {
    async fn which(&self) -> String;
}

struct Both;

impl First for Both {
    async fn which(&self) -> String {
        "first".to_owned()
    }
}

impl Last for Both {
    async fn which(&self) -> String {
        "last".to_owned()
    }
}

/// Ada may call both services, Bob only `Last`, and Eve neither. The returned node serves `Last`.
async fn start() -> (Fixture, Node) {
    let tokens = "ada 0123456789abcdef\nbob 1123456789abcdef\neve 2123456789abcdef";
    let rules = Rules::new().allow(["client/ada"], ["test.1._2/which"]).unwrap();
    let rules = rules.allow(["client/ada", "client/bob"], ["test._1.2/which"]).unwrap();
    let gateway = Gateway::new(Callers::new().tokens(tokens).unwrap()).authorize_by(rules);
    let fixture = Box::pin(Fixture::start(gateway, |node| node.serve(FirstServer::new(|| Both)))).await;
    let node = fixture.join("more", |node| node.serve(LastServer::new(|| Both))).await;
    for service in ["test.1._2", "test._1.2"] {
        eventually(service, async || health(&fixture, ADA, service).await == "SERVING").await;
    }
    (fixture, node)
}

async fn which(fixture: &Fixture, token: &str, service: &str) -> Call {
    Call::with(fixture, &format!("/{service}/Which"), &[("authorization", token)], json!({})).await
}

async fn health(fixture: &Fixture, token: &str, service: &str) -> Value {
    let (path, request) = ("/grpc.health.v1.Health/Check", json!({"service": service}));
    let response = Call::with(fixture, path, &[("authorization", token)], request).await.next().await;
    response.unwrap_or_default()["status"].clone()
}

#[tokio::test]
async fn a_shared_name_resolves_only_if_one_service_is_allowed_and_served() {
    let (fixture, last) = start().await;
    let refused = which(&fixture, ADA, SHARED_NAME).await.error().await;
    assert_eq!(refused.code_and_outcome(), (Code::FailedPrecondition, "NOT_SENT"));
    assert!(refused.text.contains("test.1._2 and test._1.2"), "{refused:?}");
    assert_eq!(health(&fixture, ADA, SHARED_NAME).await, "NOT_SERVING");
    assert_eq!(which(&fixture, ADA, "test.1._2").await.rest().await, [json!({"value": "first"})]);

    assert_eq!(which(&fixture, BOB, SHARED_NAME).await.rest().await, [json!({"value": "last"})]);
    assert_eq!(health(&fixture, BOB, SHARED_NAME).await, "SERVING");
    let hidden = which(&fixture, EVE, SHARED_NAME).await.error().await;
    assert_eq!(hidden.code, Code::PermissionDenied);
    assert!(!hidden.text.contains("test.1") && !hidden.text.contains("_1.2"), "{hidden:?}");

    last.shutdown().await;
    eventually("one service is left", async || health(&fixture, ADA, SHARED_NAME).await == "SERVING").await;
    assert_eq!(which(&fixture, ADA, SHARED_NAME).await.rest().await, [json!({"value": "first"})]);
    assert_eq!(health(&fixture, BOB, SHARED_NAME).await, "NOT_SERVING");
}
