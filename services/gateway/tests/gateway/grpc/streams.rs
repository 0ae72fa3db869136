//! Streams, deadlines and cancellation.

use qmesh::{Code, Receiver};
use qmesh_gateway::Limits;
use serde_json::json;

use super::{
    client::{Call, frame, framed, gzipped},
    probe::EventLog,
};
use crate::fixture::{Fixture, open_gateway};

/// A method that counts the items of an upload. It records the event `complete` when the upload finishes, or
/// `cut` when the upload fails.
const TALLY: &str = "/test.Probe/Tally";

#[tokio::test]
async fn a_bidirectional_stream_starts_with_its_arguments_and_responds_to_each_item() {
    let fixture = Fixture::cart().await;
    let (prices, body) = qmesh::stream(1);
    prices.send(frame(&json!({"arguments": {"percent": 50}}))).await.unwrap();
    let mut call = Call::open(&fixture, "/shop.Cart/Discount", &[], body).await;
    for (price, discounted) in [("200", "100"), ("1000", "500")] {
        prices.send(frame(&json!({"item": price}))).await.unwrap();
        assert_eq!(call.next().await, Some(json!({"value": discounted})));
    }
    prices.finish();
    assert!(call.rest().await.is_empty());

    for messages in [vec![], vec![frame(&json!({"item": "1"}))]] {
        let refused =
            Call::open(&fixture, "/shop.Cart/Discount", &[], Receiver::of(messages)).await.error().await;
        assert_eq!(refused.code_and_outcome(), (Code::InvalidArgument, "NOT_SENT"), "{refused:?}");
    }
}

#[tokio::test]
async fn a_deadline_cancels_the_handler_and_reports_the_outcome() {
    let (fixture, events) = EventLog::start().await;
    let late =
        Call::with(&fixture, "/test.Probe/Hang", &[("grpc-timeout", "2S")], json!({})).await.error().await;
    assert_eq!(late.code_and_outcome(), (Code::DeadlineExceeded, "UNKNOWN"));
    events.wait_for("dropped").await;
}

#[tokio::test]
async fn a_deadline_covers_a_whole_stream_in_either_direction() {
    let (fixture, events) = EventLog::start().await;
    // `Drip` sends one item and then stays open.
    let mut call = Call::with(&fixture, "/test.Probe/Drip", &[("grpc-timeout", "1S")], json!({})).await;
    call.next().await.unwrap();
    assert_eq!(call.error().await.code, Code::DeadlineExceeded);
    events.wait_for("dropped").await;

    let (_texts, body) = qmesh::stream(1);
    let late = Call::open(&fixture, TALLY, &[("grpc-timeout", "500m")], body).await.error().await;
    assert_eq!(late.code, Code::DeadlineExceeded);
    assert!(!events.all().contains(&"complete"));
}

#[tokio::test]
async fn a_client_disconnect_cancels_the_handler() {
    let (fixture, events) = EventLog::start().await;
    tokio::select! {
        _ = Call::with(&fixture, "/test.Probe/Hang", &[("grpc-timeout", "5M")], json!({})) => {
            panic!("the hanging call returned")
        }
        () = events.wait_for("began") => events.wait_for("dropped").await,
    }
    let (fixture, events) = EventLog::start().await;
    Call::with(&fixture, "/test.Probe/Drip", &[], json!({})).await.next().await.unwrap();
    events.wait_for("dropped").await;
}

#[tokio::test]
async fn an_upload_that_the_client_resets_never_looks_complete() {
    let (fixture, events) = EventLog::start().await;
    let (texts, body) = qmesh::stream(1);
    texts.send(frame(&json!({"value": "a"}))).await.unwrap();
    tokio::select! {
        _ = Call::open(&fixture, TALLY, &[], body) => panic!("the call returned before its upload ended"),
        () = events.wait_for("text") => drop(texts),
    }
    events.wait_for("dropped").await;
    assert!(!events.all().contains(&"complete"));
}

#[tokio::test]
async fn an_upload_that_breaks_never_looks_complete() {
    let mut limits = Limits::default();
    limits.message_bytes_max = 1000;
    let (fixture, events) = EventLog::with_gateway(open_gateway().limits(limits)).await;
    let (good, long) = (frame(&json!({"value": "a"})), json!({"value": "a".repeat(2000)}));
    let invalid_frames = [
        (frame(&long), Code::ResourceExhausted),
        (gzipped(&long), Code::ResourceExhausted),
        (framed(1, b"no gzip"), Code::InvalidArgument),
        (frame(&json!({"value": []})), Code::InvalidArgument),
        (good.slice(..8), Code::InvalidArgument),
    ];
    for (bad, code) in invalid_frames {
        let body = Receiver::of([good.clone(), bad]);
        let broken = Call::open(&fixture, TALLY, &[("grpc-encoding", "gzip")], body).await.error().await;
        assert_eq!(broken.code_and_outcome(), (code, "UNKNOWN"), "{broken:?}");
    }
    events.wait_for("cut").await;
    assert!(!events.all().contains(&"complete"));

    let whole = Call::open(&fixture, TALLY, &[], Receiver::of([good.clone(), good])).await.rest().await;
    assert_eq!(whole, [json!({"value": 2})]);
    events.wait_for("complete").await;
}
