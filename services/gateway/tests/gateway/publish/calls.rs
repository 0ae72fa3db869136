//! Every kind of client calls a published peer.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use qmesh::{CallError, Failure, Outcome, Reason, prelude::*};
use qmesh_qtalk::{Call, Codec, FrameError, Handlers};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::{
    sync::{Semaphore, mpsc},
    time::timeout,
};

use super::harness::{CODECS, Harness, Listeners, text};
use crate::fixture::{Fixture, STEP_TIMEOUT, drain_at, eventually, open_gateway, with_default_drain};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Parcel {
    id: u64,
    weight: f64,
    content: Vec<u8>,
    note: Option<String>,
    state: State,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum State {
    Packed,
    Sent { to: String },
}

#[qmesh::service(name = "peer.Tools")]
pub(super) trait Tools {
    async fn upper(&self, text: String) -> String;
    async fn subtract(&self, from: i64, amount: i64) -> i64;
    async fn same(&self, parcels: Vec<Parcel>, raw: Bytes) -> (Vec<Parcel>, Value);
    async fn nothing(&self);
    async fn divide(&self, a: u32, b: u32) -> Result<(u32, u32), String>;
    async fn fail(&self) -> u8;
    async fn count(&self, until: u32) -> Receiver<u32>;
    async fn sum(&self, start: u32, numbers: Receiver<u32>) -> u32;
    async fn double(&self, numbers: Receiver<u32>) -> Receiver<u32>;
    async fn wait(&self);
}

#[qmesh::service(name = "peer.Tools")]
pub(super) trait Swapped {
    async fn subtract(&self, amount: i64, from: i64) -> i64;
    async fn count(&self, until: u32) -> u32;
}

fn methods() -> Value {
    json!([
        "svc.Upper", "Same", "Nothing", "Divide", "Fail", "Wait",
        {"name": "subtract", "selector": "math.Minus", "params": ["from", "amount"]},
        {"name": "count", "stream": "download"},
        {"name": "sum", "params": ["start"], "stream": "upload"},
        {"name": "double", "stream": "both"},
    ])
}

fn functions() -> Handlers {
    Handlers::new()
        .function("svc.Upper", |_, (text,): (String,)| async move { Ok(text.to_uppercase()) })
        .function("math.Minus", |_, (from, amount): (i64, i64)| async move { Ok(from - amount) })
        .function(
            "Same",
            |_, (parcels, raw): (Vec<Parcel>, Bytes)| async move { Ok((parcels, raw.to_vec())) },
        )
        .function("Nothing", |_, _: [u8; 0]| async { Ok(()) })
        .function("Fail", |_, _: [u8; 0]| async { Err::<(), _>("boom".into()) })
        .raw("Divide", |call: Call| async move {
            let ((a, b), codec): ((u32, u32), _) = (call.decode()?, call.codec());
            let quotient = a.checked_div(b).ok_or("division by zero")?;
            Ok(call.answer_frames(&[codec.encode(&quotient)?, codec.encode(&(a % b))?]).await?)
        })
        .raw("count", |call: Call| async move {
            let ((until,), null): ((u32,), _) = (call.decode()?, call.codec().null());
            // `proceed` responds with qtalk's `Continue` flag, which keeps the channel open for a stream.
            let (_reader, mut writer) = call.proceed(null).await?;
            for number in 0..until {
                writer.send_value(&number).await?;
            }
            Ok(())
        })
        .raw("double", |call: Call| async move {
            let null = call.codec().null();
            let (mut reader, mut writer) = call.proceed(null).await?;
            while let Some(number) = reader.receive_value::<u32>().await? {
                writer.send_value(&(2 * number)).await?;
            }
            Ok(())
        })
}

/// Adds the handler `sum`, which sends the error to `events_tx` if its input stream fails. For an item that
/// is zero, it sends `FrameError::Missing` as a signal to the test that the call has started.
fn with_sum(handlers: Handlers, events_tx: mpsc::Sender<FrameError>) -> Handlers {
    handlers.raw("sum", move |call: Call| {
        let events_tx = events_tx.clone();
        async move {
            let ((mut sum,), null): ((u32,), _) = (call.decode()?, call.codec().null());
            let (mut reader, mut writer) = call.proceed(null).await?;
            loop {
                match reader.receive().await {
                    Ok(Some(frame)) if *frame == [0] => {
                        events_tx.send(FrameError::Missing("a summand")).await?
                    }
                    Ok(Some(frame)) => sum += Codec::Cbor.decode::<u32>(&frame)?,
                    Ok(None) => return Ok(writer.send_value(&sum).await?),
                    Err(error) => {
                        events_tx.send(error).await?;
                        writer.closed().await;
                        return Ok(());
                    }
                }
            }
        }
    })
}

fn outcome_and_reason(failure: &Failure) -> (Outcome, Reason) {
    (failure.outcome(), failure.reason())
}

#[tokio::test]
async fn a_typed_client_calls_a_peer_from_any_node_in_both_codecs() {
    for codec in CODECS {
        let harness = Harness::start().await;
        let _peer = harness.published(codec, functions(), "peer.Tools", methods()).await;
        for node in [&harness.mesh.front, &harness.mesh.back] {
            let tools: ToolsClient = node.client();
            assert_eq!(tools.upper("hi").await.unwrap(), "HI");
            assert_eq!(tools.subtract(2, 9).await.unwrap(), -7);
            tools.nothing().await.unwrap();
            let parcel =
                Parcel { id: u64::MAX, weight: 2.0, content: vec![1, 255], note: None, state: State::Packed };
            let sent =
                Parcel { note: Some("ü".into()), state: State::Sent { to: "Ada".into() }, ..parcel.clone() };
            let parcels = vec![parcel, sent];
            assert_eq!(
                tools.same(parcels.clone(), Bytes::from_static(&[0, 200])).await.unwrap(),
                (parcels, json!([0, 200]))
            );

            assert_eq!(tools.divide(7, 2).await.unwrap(), (3, 1));
            assert_eq!(
                tools.divide(7, 0).await.unwrap_err(),
                CallError::Service("division by zero".to_owned())
            );
            let undeclared = tools.fail().await.unwrap_err();
            assert!(
                undeclared.outcome() == Outcome::Unknown && undeclared.detail().contains("boom"),
                "{undeclared}"
            );

            let swapped: SwappedClient = node.client();
            let other_order = swapped.subtract(9, 2).await.unwrap_err();
            assert_eq!(
                outcome_and_reason(&other_order),
                (Outcome::NotExecuted, Reason::Incompatible),
                "{other_order}"
            );
            assert_eq!(swapped.count(1).await.unwrap_err().reason(), Reason::Incompatible);
        }
    }
}

#[tokio::test]
async fn clients_without_a_contract_call_a_peer() {
    for (codec, other_codec) in [(Codec::Json, Codec::Cbor), (Codec::Cbor, Codec::Json)] {
        let harness = Harness::start().await;
        let _peer = harness.published(codec, functions(), "peer.Tools", methods()).await;

        let tools = harness.mesh.back.dynamic("peer.Tools");
        for arguments in [json!({"args": ["hi"]}), json!(["hi"]), json!({"text": "hi"})] {
            assert_eq!(tools.call("upper", &arguments).await.unwrap(), "HI");
        }
        assert_eq!(tools.call("subtract", &json!({"amount": 9, "from": 2})).await.unwrap(), -7);
        for (method, arguments) in [("divide", json!({"b": 7, "a": 2})), ("subtract", json!({"from": 2}))] {
            let refused = tools.call(method, &arguments).await.unwrap_err();
            assert_eq!(
                outcome_and_reason(refused.failure().unwrap()),
                (Outcome::NotExecuted, Reason::BadArguments)
            );
        }

        assert_eq!(harness.mesh.post("/peer.Tools/Upper", r#"{"args":["hi"]}"#).await.json(), "HI");
        assert_eq!(harness.mesh.post("/peer.Tools/Subtract", r#"{"amount":9,"from":2}"#).await.json(), -7);
        assert_eq!(harness.mesh.post("/peer.Tools/Nothing", "{}").await.json(), Value::Null);
        let failed = harness.mesh.post("/peer.Tools/Fail", "").await;
        assert!(!failed.status.is_success() && failed.text().contains("boom"), "{failed:?}");

        let other = harness.listeners.dial(other_codec, Handlers::new()).await;
        assert_eq!(other.call::<String>("peer.Tools.Upper", &("hi",)).await.unwrap(), "HI");
        assert_eq!(other.call::<i64>("peer.Tools.Subtract", &(2, 9)).await.unwrap(), -7);
        assert_eq!(other.call::<(u32, u32)>("peer.Tools.Divide", &(7, 2)).await.unwrap(), (3, 1));
        assert_eq!(
            text(other.call::<()>("peer.Tools.Divide", &(7, 0)).await.unwrap_err()),
            "division by zero"
        );
        // The gateway forwards a null unchecked, and the peer rejects it because it expects a number.
        let null = text(other.call::<i64>("peer.Tools.Subtract", &(2, ())).await.unwrap_err());
        assert!(null.contains("i64"), "{null}");
    }
}

#[tokio::test]
async fn only_members_read_the_panic_of_a_peer() {
    let harness = Harness::start().await;
    let handlers = Handlers::new().function::<[u8; 0], (), _>("Fail", |_, _| async { panic!("a secret") });
    let _peer = harness.published(Codec::Json, handlers, "peer.Tools", methods()).await;
    let tools: ToolsClient = harness.mesh.back.client();
    assert!(tools.fail().await.unwrap_err().detail().contains("a secret"));
    let failed = harness.mesh.post("/peer.Tools/Fail", "").await;
    assert!(failed.text().contains("(error id ") && !failed.text().contains("secret"), "{failed:?}");
}

#[tokio::test]
async fn streams_are_frames_after_continue_and_an_aborted_stream_is_never_complete() {
    let (harness, (events_tx, mut events)) = (Harness::start().await, mpsc::channel(1));
    let peer =
        harness.published(Codec::Cbor, with_sum(functions(), events_tx), "peer.Tools", methods()).await;
    let mut open = Vec::new();
    for node in [&harness.mesh.front, &harness.mesh.back] {
        let tools: ToolsClient = node.client();
        let counted: Vec<_> = tools.count(1000).await.unwrap().try_collect().await.unwrap();
        assert_eq!(counted, Vec::from_iter(0..1000));
        assert_eq!(tools.sum(5, Receiver::of(1..=100)).await.unwrap(), 5055);

        let aborted_upload = [Ok(1), Err(Failure::new(Outcome::Unknown, Reason::Other, "the disk broke"))];
        let failure = tools
            .sum(0, Receiver::from_stream(futures_util::stream::iter(aborted_upload)))
            .await
            .unwrap_err();
        assert_eq!(failure.outcome(), Outcome::Unknown);
        let reported = timeout(STEP_TIMEOUT, events.recv()).await.unwrap().unwrap();
        assert!(matches!(&reported, FrameError::Failed(why) if why.contains("the disk broke")), "{reported}");

        // Cancel the call while its stream is open.
        let (_numbers, upload) = qmesh::stream::<u32>(1);
        let upload = Receiver::from_stream(futures_util::StreamExt::chain(Receiver::of([0]), upload));
        tokio::select! {
            sum = tools.sum(0, upload) => panic!("{sum:?}"),
            begun = events.recv() => assert!(matches!(begun, Some(FrameError::Missing(_)))),
        }
        let reported = timeout(STEP_TIMEOUT, events.recv()).await.unwrap().unwrap();
        assert!(
            matches!(reported, FrameError::Failed(_)),
            "expected an error frame after the cancellation, got {reported}"
        );

        let (numbers, upload) = qmesh::stream(1);
        let mut doubled = tools.double(upload).await.unwrap();
        for number in [1, 4] {
            numbers.send(number).await.unwrap();
            assert_eq!(doubled.recv().await.unwrap(), Some(2 * number));
        }
        open.push((numbers, doubled));
    }
    peer.session().close();
    for (_numbers, mut doubled) in open {
        let failure = timeout(STEP_TIMEOUT, doubled.recv()).await.unwrap().unwrap_err();
        assert_eq!(outcome_and_reason(&failure), (Outcome::Unknown, Reason::ConnectionLost));
    }
}

#[tokio::test]
async fn a_deadline_and_a_cancel_close_the_channel() {
    qmesh_test_support::clock::run_while_idle(1);
    let (harness, begun, closed) =
        (Harness::start().await, Arc::new(Semaphore::new(0)), Arc::new(Semaphore::new(0)));
    let signals = (Arc::clone(&begun), Arc::clone(&closed));
    let handlers = functions().raw("Wait", move |call: Call| {
        let (begun, closed) = signals.clone();
        async move {
            begun.add_permits(1);
            call.cancelled().await;
            closed.add_permits(1);
            Ok(())
        }
    });
    let _peer = harness.published(Codec::Json, handlers, "peer.Tools", methods()).await;
    let next =
        async |signal: &Semaphore| timeout(STEP_TIMEOUT, signal.acquire()).await.unwrap().unwrap().forget();
    for node in [&harness.mesh.front, &harness.mesh.back] {
        let tools: ToolsClient = node.client();
        tokio::select! {
            answer = tools.wait().timeout(2 * STEP_TIMEOUT) => panic!("{answer:?}"),
            () = next(&begun) => next(&closed).await,
        }
        let late = tools.wait().timeout(Duration::from_millis(200)).await.unwrap_err();
        assert_eq!((late.reason(), late.outcome()), (Reason::DeadlineExceeded, Outcome::Unknown));
        next(&begun).await;
        next(&closed).await;
        assert_eq!(tools.upper("on").await.unwrap(), "ON");
    }
}

#[tokio::test]
async fn the_call_of_a_peer_has_a_span_in_the_trace_of_its_caller() {
    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
    let harness = Harness::start().await;
    let _peer = harness.published(Codec::Json, functions(), "peer.Tools", methods()).await;
    let tools: ToolsClient = harness.mesh.back.client();
    tools.divide(1, 0).traceparent(&format!("00-{TRACE}-00f067aa0ba902b7-01")).await.unwrap_err();
    eventually("the peer's node retains the span", async || {
        let spans = harness.mesh.front.trace(TRACE);
        spans.iter().any(|span| {
            (&*span.name, &*span.kind, &*span.status) == ("peer.Tools/divide", "server", "service_error")
        })
    })
    .await;
}

#[tokio::test]
async fn a_drain_fails_a_stream_of_a_peer_that_is_older_than_its_timeout() {
    let mesh = Box::pin(Fixture::start_with(open_gateway(), with_default_drain, |back| back)).await;
    let harness = Harness { listeners: Listeners::open(open_gateway(), &mesh.front).await, mesh };
    let _peer = harness.published(Codec::Cbor, functions(), "peer.Tools", methods()).await;
    let (_numbers, upload) = qmesh::stream(1);
    let mut doubled = harness.mesh.back.client::<ToolsClient>().double(upload).await.unwrap();
    let failure = drain_at(&harness.mesh.front, Duration::from_secs(26), doubled.recv()).await.unwrap_err();
    assert_eq!(outcome_and_reason(&failure), (Outcome::Unknown, Reason::Unavailable));
}
