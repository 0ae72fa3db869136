//! The outcomes of failed calls, and the propagation of metadata and traces.

use http::StatusCode;
use serde_json::{Value, json};

use crate::{
    fixture::{Fixture, FullResponse, open_gateway},
    probe::Signals,
};

/// The HTTP status, the gRPC code and the outcome of an error response.
fn status_code_and_outcome(response: &FullResponse) -> Value {
    let problem = response.json();
    json!([response.status.as_u16(), problem["code"], problem["outcome"]])
}

#[tokio::test]
async fn a_crash_during_a_call_is_unknown_and_never_unavailable() {
    // `Signals` serves the `Probe` service, and lets the test observe and release its `Wait` calls.
    let signals = Signals::new();
    let mesh = Fixture::start(open_gateway(), signals.serve()).await;
    let crash = async {
        signals.begun().await;
        mesh.network.crash("back");
    };
    let (response, ()) = tokio::join!(mesh.post("/tests.Probe/Wait", "{}"), crash);
    assert_eq!(status_code_and_outcome(&response), json!([500, "UNKNOWN", "unknown"]));
    assert_eq!(response.header("retry-after"), "");
}

#[tokio::test]
async fn a_timeout_reports_deadline_exceeded_and_cancels_the_handler() {
    let signals = Signals::new();
    let mesh = Fixture::start(open_gateway(), signals.serve()).await;
    let late = mesh.post_with("/tests.Probe/Wait", &[("qmesh-timeout-ms", "500")], "{}").await;
    assert_eq!(status_code_and_outcome(&late), json!([504, "DEADLINE_EXCEEDED", "unknown"]));
    signals.dropped().await;
}

#[tokio::test]
async fn a_panic_is_unknown_and_hides_its_message() {
    let mesh = Fixture::start(open_gateway(), Signals::new().serve()).await;
    let response = mesh.post("/tests.Probe/Panic", "{}").await;
    assert_eq!(status_code_and_outcome(&response), json!([500, "UNKNOWN", "unknown"]));
    assert!(!response.text().contains("hunter2"), "{response:?}");
}

#[tokio::test]
async fn a_stream_that_has_begun_never_ends_as_unavailable() {
    let signals = Signals::new();
    // Serve on the gateway's own node, where the handler's failure arrives unchanged.
    let mesh = Fixture::start_with(open_gateway(), signals.serve(), |node| node).await;
    let response = mesh.post("/tests.Probe/Relay", "{}").await;
    let last: Value = serde_json::from_str(response.text().lines().nth(1).unwrap()).unwrap();
    assert_eq!([&last["error"]["code"], &last["error"]["outcome"]], ["UNKNOWN", "unknown"]);
}

#[tokio::test]
async fn metadata_and_the_trace_are_forwarded_but_secrets_are_not() {
    let mesh = Fixture::start(open_gateway(), Signals::new().serve()).await;
    let headers = [
        ("tenant", "blue"),
        ("tenant", "green"),
        ("cookie", "session=1"),
        ("authorization", "Basic YTpi"),
        ("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"),
    ];
    let response = mesh.post_with("/tests.Probe/Seen", &headers, "{}").await;
    assert_eq!(response.status, StatusCode::OK);
    assert_eq!(response.json(), json!(["tenant=blue,green", "0af7651916cd43dd8448eb211c80319c"]));
    let forwarded = ["served-by", "trailer-cost", "set-cookie"].map(|name| response.header(name));
    assert_eq!((forwarded, response.headers.get_all("content-type").iter().count()), (["probe", "3", ""], 1));
}
