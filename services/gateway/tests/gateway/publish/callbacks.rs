//! A peer passes its functions to a service, which calls them through `Remote`.

use std::sync::Arc;

use futures_util::TryStreamExt as _;
use parking_lot::Mutex;
use qmesh::{CallError, Describe, Outcome, Reason, Remote, prelude::*};
use qmesh_qtalk::{Call, Codec, Handlers};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::{sync::mpsc, time::timeout};

use super::harness::{CODECS, Harness, endpoints, text};
use crate::fixture::{STEP_TIMEOUT, eventually, open_gateway};

#[qmesh::service(name = "tests.Adder")]
pub(super) trait Adder {
    async fn add(&self, a: u32, b: u32) -> Result<u32, String>;
}

#[qmesh::service(name = "tests.Watcher")]
pub(super) trait Watcher {
    async fn seen(&self, what: String);
    #[oneway]
    async fn note(&self, what: String);
    async fn history(&self) -> Receiver<String>;
}

#[derive(Debug, Serialize, Deserialize, Describe)]
pub(super) struct Job {
    name: String,
    adders: Vec<Option<Remote<AdderClient>>>,
}

#[qmesh::service(name = "tests.Desk")]
pub(super) trait Desk {
    /// Calls the adder while the call is open.
    async fn sum(&self, cx: &Context, numbers: Vec<u32>, adder: Remote<AdderClient>) -> Result<u32, String>;
    async fn keep(&self, job: Job);
    async fn watch(&self, cx: &Context, watcher: Remote<WatcherClient>) -> Vec<String>;
}

/// Stores the callbacks that `keep` receives, so that the test can call them later.
#[derive(Clone, Default)]
struct DeskService(Arc<Mutex<Vec<Remote<AdderClient>>>>);

impl Desk for DeskService {
    async fn sum(&self, cx: &Context, numbers: Vec<u32>, adder: Remote<AdderClient>) -> Result<u32, String> {
        let (adder, mut sum) = (adder.client(cx), 0);
        for number in numbers {
            sum = adder.add(sum, number).await.map_err(|error| match error {
                CallError::Service(text) => format!("the adder says: {text}"),
                CallError::Failed(failure) => failure.to_string(),
            })?;
        }
        Ok(sum)
    }

    async fn keep(&self, job: Job) {
        self.0.lock().extend(job.adders.into_iter().flatten());
    }

    async fn watch(&self, cx: &Context, watcher: Remote<WatcherClient>) -> Vec<String> {
        let watcher = watcher.client(cx);
        watcher.seen("a").await.unwrap();
        watcher.note("b").await.unwrap();
        watcher.history().await.unwrap().try_collect().await.unwrap()
    }
}

async fn harness() -> (Harness, DeskService) {
    let desk = DeskService::default();
    let served = desk.clone();
    (Harness::with(open_gateway(), |back| back.serve(DeskServer::new(move || served.clone()))).await, desk)
}

/// Handlers that add two numbers, for any selector.
fn adders() -> Handlers {
    Handlers::new().function("", |_, (a, b): (u32, u32)| async move { Ok(a + b) })
}

/// The arguments of `Keep`: a `Job` with one callback for each id. `$fnptr` is qtalk's marker for a callback.
fn job(ids: impl IntoIterator<Item = usize>) -> Value {
    let adders: Vec<_> = ids.into_iter().map(|id| json!({"$fnptr": format!("f{id}")})).collect();
    json!([{"name": "$fnptr", "adders": adders}])
}

#[tokio::test]
async fn a_service_on_another_node_calls_back_while_the_first_call_is_open() {
    let (harness, _) = harness().await;
    for codec in CODECS {
        let peer = harness.listeners.dial(codec, Handlers::new()).await;
        let add =
            peer.callback(|_, (a, b): (u32, u32)| async move { Ok(a.checked_add(b).ok_or("too large")?) });
        assert_eq!(peer.call::<u32>("tests.Desk.Sum", &([1, 2, 3], &add)).await.unwrap(), 6);
        let failed = peer.call::<u32>("tests.Desk.Sum", &([1, u32::MAX], &add)).await.unwrap_err();
        assert_eq!(text(failed), "the adder says: too large");
    }
}

#[tokio::test]
async fn a_callback_works_from_a_third_node_until_its_session_ends() {
    let (harness, desk) = harness().await;
    let third = harness.mesh.join("third", |node| node).await;
    let peer = harness.listeners.dial(Codec::Json, adders()).await;
    peer.call::<()>("tests.Desk.Keep", &job([1, 2, 1])).await.unwrap();
    let stored = desk.0.lock().clone();
    assert!(stored[0] == stored[2] && stored[0] != stored[1]);
    let adders = [&harness.mesh.front, &harness.mesh.back, &third].map(|node| stored[0].client(node));
    for adder in &adders {
        assert_eq!(adder.add(2, 3).await.unwrap(), 5);
    }
    assert_eq!(
        endpoints(&harness.mesh.front, "tests.Adder"),
        0,
        "a callback must not appear in the directory"
    );

    peer.session().close();
    let has_callbacks = || harness.mesh.front.tree().iter().any(|actor| actor.path.contains("tests.Adder"));
    eventually("the callbacks end", async || !has_callbacks()).await;
    for adder in &adders {
        let gone =
            timeout(STEP_TIMEOUT, adder.add(2, 3).timeout(2 * STEP_TIMEOUT)).await.unwrap().unwrap_err();
        let gone = gone.failure().unwrap();
        assert_eq!((gone.outcome(), gone.reason()), (Outcome::NotExecuted, Reason::Stale), "{gone}");
    }
}

#[tokio::test]
async fn a_callback_with_several_methods_uses_id_dot_method_as_the_selector() {
    let ((harness, _), (calls_tx, mut calls_rx)) = (harness().await, mpsc::channel(2));
    let handlers = Handlers::new().raw("w1/", move |call: Call| {
        let calls_tx = calls_tx.clone();
        async move {
            if call.selector() == "/w1/history" {
                let first = call.codec().encode("old")?;
                return Ok(call.proceed(first).await?.1.send_value("new").await?);
            }
            calls_tx.send((call.spelling().to_owned(), call.decode::<Value>()?)).await?;
            // Return a value, which the gateway must discard because the contract returns `()`.
            Ok(call.answer(&7).await?)
        }
    });
    let peer = harness.listeners.dial(Codec::Cbor, handlers).await;
    let history: Vec<String> = peer.call("tests.Desk.Watch", &json!([{"$fnptr": "w1"}])).await.unwrap();
    assert_eq!(history, ["old", "new"]);
    for (selector, what) in [("w1.seen", "a"), ("w1.note", "b")] {
        assert_eq!(
            timeout(STEP_TIMEOUT, calls_rx.recv()).await.unwrap().unwrap(),
            (selector.to_owned(), json!([what]))
        );
    }
}

#[tokio::test]
async fn callbacks_per_session_are_limited_and_can_be_released() {
    let (harness, desk) = harness().await;
    let peer = harness.listeners.dial(Codec::Json, adders()).await;
    let keep = async |job: Value| peer.call::<()>("tests.Desk.Keep", &job).await.map_err(text);
    keep(job(0..127)).await.unwrap();
    let refused = keep(job(127..129)).await.unwrap_err();
    assert!(refused.contains("at most 128 callbacks") && desk.0.lock().len() == 127, "{refused}");
    // This call needs only the last free slot, for function 200. The rejected call leaked no slot, and
    // function 0 already has a slot.
    keep(job([200, 0])).await.unwrap();

    let other = harness.listeners.dial(Codec::Json, adders()).await;
    other.call::<()>("tests.Desk.Keep", &job([0])).await.unwrap();
    peer.call::<()>("qmesh.Release", &json!(["f0", {"$fnptr": "f1"}])).await.unwrap();
    let stored = desk.0.lock().clone();
    let released = stored[0].client(&harness.mesh.back).add(1, 1).await.unwrap_err();
    assert_eq!(released.failure().unwrap().outcome(), Outcome::NotExecuted);
    assert_eq!(stored.last().unwrap().client(&harness.mesh.back).add(1, 1).await.unwrap(), 2);

    for (pointer, expected_text) in [(json!("x".repeat(129)), "1 to 128 bytes"), (json!(7), "adders[0]")] {
        let refused = keep(json!([{"name": "", "adders": [{"$fnptr": pointer}]}])).await.unwrap_err();
        assert!(refused.contains(expected_text), "{refused}");
    }
    keep(job(300..302)).await.unwrap();
}

#[tokio::test]
async fn one_caller_cannot_use_all_callback_slots() {
    let ((harness, _desk), mut peers, mut results) = (harness().await, Vec::new(), Vec::new());
    for _ in 0..5 {
        let peer = harness.listeners.dial(Codec::Json, adders()).await;
        results.push(peer.call::<()>("tests.Desk.Keep", &job(0..128)).await.map_err(text));
        peers.push(peer);
    }
    assert!(results.pop().unwrap().unwrap_err().contains("its share"));
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}
