//! A call's status indicates whether it may be retried.

use qmesh::{Code, Rules};
use qmesh_gateway::{Callers, Gateway, Limits};
use serde_json::{Value, json};

use super::{
    client::{Call, Error},
    probe::EventLog,
};
use crate::fixture::{Fixture, eventually, open_gateway};

async fn error(fixture: &Fixture, path: &str, message: Value) -> Error {
    Call::with(fixture, path, &[], message).await.error().await
}

#[tokio::test]
async fn a_service_error_has_its_declared_code_or_else_aborted() {
    let fixture = Fixture::cart().await;
    let nameless = error(&fixture, "/shop.Cart/AddItem", json!({"item": {"id": "1"}})).await;
    assert_eq!(nameless.code_and_outcome(), (Code::Aborted, "SERVICE_ERROR"));
    assert_eq!((&*nameless.text, &*nameless.info.domain), ("an item needs a name", "qmesh"));
    assert_eq!(nameless.info.metadata["error"], r#""Nameless""#);

    let missing = error(&fixture, "/shop.Cart/RemoveItem", json!({"id": "7"})).await;
    assert_eq!(missing.code_and_outcome(), (Code::NotFound, "SERVICE_ERROR"));
    assert_eq!(missing.text, "the cart has no item 7");
}

#[tokio::test]
async fn a_crash_makes_the_running_call_unknown_and_later_calls_unavailable() {
    // `events` records what the handlers of the `test.Probe` service do.
    let (fixture, events) = EventLog::start().await;
    let crash = async {
        events.wait_for("began").await;
        fixture.network.crash("back");
    };
    let (in_flight, ()) = tokio::join!(error(&fixture, "/test.Probe/Hang", json!({})), crash);
    assert_eq!(in_flight.code_and_outcome(), (Code::Unknown, "UNKNOWN"), "{in_flight:?}");

    let is_gone = async || fixture.front.directory().snapshot().endpoints("test.Probe").is_empty();
    eventually("the endpoint is gone", is_gone).await;
    let later = error(&fixture, "/test.Probe/Echo", json!({})).await;
    assert_eq!(later.code_and_outcome(), (Code::Unavailable, "NOT_SENT"));
    assert!(!events.all().contains(&"echo"), "a call that got UNAVAILABLE must not run");
}

#[tokio::test]
async fn a_stream_that_breaks_is_never_unavailable() {
    let (fixture, _) = EventLog::start().await;
    // `Snap` sends one item and then fails. `Drip` sends one item and then stays open.
    for (has_code, code_and_outcome) in
        [(true, (Code::NotFound, "SERVICE_ERROR")), (false, (Code::Unknown, "UNKNOWN"))]
    {
        let mut call = Call::with(&fixture, "/test.Probe/Snap", &[], json!({"hasCode": has_code})).await;
        assert_eq!(call.next().await, Some(json!({"value": 1})));
        assert_eq!(call.error().await.code_and_outcome(), code_and_outcome);
    }
    let mut call = Call::with(&fixture, "/test.Probe/Drip", &[], json!({})).await;
    call.next().await.unwrap();
    fixture.network.crash("back");
    assert_eq!(call.error().await.code_and_outcome(), (Code::Unknown, "UNKNOWN"));
}

#[tokio::test]
async fn a_panic_is_unknown_and_hides_its_message() {
    let (fixture, _) = EventLog::start().await;
    let panicked = error(&fixture, "/test.Probe/Panic", json!({})).await;
    assert_eq!(panicked.code_and_outcome(), (Code::Unknown, "UNKNOWN"));
    assert_eq!(panicked.info.metadata["reason"], "panicked");
    assert!(!panicked.text.contains("secret"), "{panicked:?}");
}

#[tokio::test]
async fn a_call_beyond_a_limit_gets_a_retryable_unavailable() {
    let mut limits = Limits::default();
    limits.calls = 1;
    let (fixture, events) = EventLog::with_gateway(open_gateway().limits(limits)).await;
    let second = async {
        events.wait_for("began").await;
        let mut call = Call::with(&fixture, "/test.Probe/Echo", &[], json!({})).await;
        assert_eq!(call.error().await.code_and_outcome(), (Code::Unavailable, "NOT_SENT"));
        assert!(call.trailers.is_empty(), "expected Trailers-Only: clients do not retry after headers");
        assert!(call.headers.contains_key("grpc-retry-pushback-ms"));
    };
    tokio::select! {
        _ = Call::with(&fixture, "/test.Probe/Hang", &[], json!({})) => panic!("the hanging call returned"),
        () = second => assert!(!events.all().contains(&"echo")),
    }
}

#[tokio::test]
async fn a_call_rejected_by_the_gateway_is_not_sent() {
    let callers = Callers::new().tokens("ada 0123456789abcdef").unwrap();
    let rules = Rules::new().allow(["client/ada"], ["shop.Cart/*"]).unwrap();
    let (fixture, events) = EventLog::with_gateway(Gateway::new(callers).authorize_by(rules)).await;
    let ada = ("authorization", "Bearer 0123456789abcdef");
    let refusals = [
        ("/shop.Cart/Total", vec![], json!({}), Code::Unauthenticated),
        ("/shop.Nothing/Total", vec![("authorization", "Bearer wrong")], json!({}), Code::Unauthenticated),
        ("/test.Probe/Echo", vec![ada], json!({}), Code::PermissionDenied),
        (
            "/shop.Cart/Total",
            vec![ada, ("origin", "https://other.example")],
            json!({}),
            Code::PermissionDenied,
        ),
        ("/shop.Cart/Nothing", vec![ada], json!({}), Code::Unimplemented),
        ("/shop.Cart/Audit", vec![ada], json!({}), Code::Unimplemented),
        ("/grpc.health.v1.Health/List", vec![ada], json!({}), Code::Unimplemented),
        ("/shop.Cart/Item", vec![ada], json!({"id": "minus one"}), Code::InvalidArgument),
    ];
    for (path, headers, message, code) in refusals {
        let refused = Call::with(&fixture, path, &headers, message).await.error().await;
        assert_eq!(refused.code_and_outcome(), (code, "NOT_SENT"), "{path}: {refused:?}");
    }
    assert!(events.all().is_empty());
    let identity = Call::with(&fixture, "/shop.Cart/Whoami", &[ada], json!({})).await.rest().await;
    assert_eq!(identity, [json!({"value": "client/ada"})]);
}

#[tokio::test]
async fn an_error_keeps_headers_and_trailers_apart_and_its_text_fits_into_trailers() {
    let (fixture, _) = EventLog::start().await;
    let request = json!({"code": 9, "text": format!(" {}", "ü".repeat(3000)), "hasHeader": true});
    let mut call = Call::with(&fixture, "/test.Probe/Fail", &[], request).await;
    let failed = call.error().await;
    assert_eq!((failed.code, failed.text), (Code::FailedPrecondition, "ü".repeat(511)));
    assert!(
        call.headers["shelf"] == "high" && !call.headers.contains_key("grpc-status"),
        "{:?}",
        call.headers
    );
    assert_eq!(call.trailers["hint"], "later");
    assert!(call.trailers.values().map(|value| value.len()).sum::<usize>() < 8 << 10);
}
