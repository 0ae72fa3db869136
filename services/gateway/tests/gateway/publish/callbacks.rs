//! A peer passes its functions to a service, which calls them through `Remote`.

use std::sync::Arc;

use futures_util::TryStreamExt as _;
use parking_lot::Mutex;
use qmesh::{CallError, Describe, Outcome, Reason, Remote, prelude::*};
use qmesh_qtalk::{Call, Codec, Handlers};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::{sync::mpsc, time::timeout};

use super::stage::{CODECS, Stage, endpoints, text};
use crate::fixture::{PATIENCE, eventually, open_gateway};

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

#[derive(Clone, Default)]
struct Clerk(Arc<Mutex<Vec<Remote<AdderClient>>>>);

impl Desk for Clerk {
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

async fn stage() -> (Stage, Clerk) {
    let clerk = Clerk::default();
    let served = clerk.clone();
    (Stage::with(open_gateway(), |back| back.serve(DeskServer::new(move || served.clone()))).await, clerk)
}

/// Every selector adds.
fn adders() -> Handlers {
    Handlers::new().function("", |_, (a, b): (u32, u32)| async move { Ok(a + b) })
}

fn job(ids: impl IntoIterator<Item = usize>) -> Value {
    let adders: Vec<_> = ids.into_iter().map(|id| json!({"$fnptr": format!("f{id}")})).collect();
    json!([{"name": "$fnptr", "adders": adders}])
}

#[tokio::test]
async fn a_service_on_another_node_calls_back_while_the_first_call_is_open() {
    let (stage, _) = stage().await;
    for codec in CODECS {
        let peer = stage.listeners.dial(codec, Handlers::new()).await;
        let add =
            peer.callback(|_, (a, b): (u32, u32)| async move { Ok(a.checked_add(b).ok_or("too large")?) });
        assert_eq!(peer.call::<u32>("tests.Desk.Sum", &([1, 2, 3], &add)).await.unwrap(), 6);
        let failed = peer.call::<u32>("tests.Desk.Sum", &([1, u32::MAX], &add)).await.unwrap_err();
        assert_eq!(text(failed), "the adder says: too large");
    }
}

#[tokio::test]
async fn a_callback_works_from_a_third_node_until_its_session_ends() {
    let (stage, clerk) = stage().await;
    let third = stage.mesh.join("third", |node| node).await;
    let peer = stage.listeners.dial(Codec::Json, adders()).await;
    peer.call::<()>("tests.Desk.Keep", &job([1, 2, 1])).await.unwrap();
    let kept = clerk.0.lock().clone();
    assert!(kept[0] == kept[2] && kept[0] != kept[1]);
    let adders = [&stage.mesh.front, &stage.mesh.back, &third].map(|node| kept[0].client(node));
    for adder in &adders {
        assert_eq!(adder.add(2, 3).await.unwrap(), 5);
    }
    assert_eq!(endpoints(&stage.mesh.front, "tests.Adder"), 0, "a callback is in no directory");

    peer.session().close();
    let has_callbacks = || stage.mesh.front.tree().iter().any(|actor| actor.path.contains("tests.Adder"));
    eventually("the callbacks end", async || !has_callbacks()).await;
    for adder in &adders {
        let gone = timeout(PATIENCE, adder.add(2, 3).timeout(2 * PATIENCE)).await.unwrap().unwrap_err();
        let gone = gone.failure().unwrap();
        assert_eq!((gone.outcome(), gone.reason()), (Outcome::NotExecuted, Reason::Stale), "{gone}");
    }
}

#[tokio::test]
async fn the_selectors_of_a_larger_contract_append_the_method_to_the_id() {
    let ((stage, _), (tell, mut told)) = (stage().await, mpsc::channel(2));
    let handlers = Handlers::new().raw("w1/", move |call: Call| {
        let tell = tell.clone();
        async move {
            if call.selector() == "/w1/history" {
                let first = call.codec().encode("old")?;
                return Ok(call.proceed(first).await?.1.send_value("new").await?);
            }
            tell.send((call.spelling().to_owned(), call.decode::<Value>()?)).await?;
            // The contract has no use for this value.
            Ok(call.answer(&7).await?)
        }
    });
    let peer = stage.listeners.dial(Codec::Cbor, handlers).await;
    let history: Vec<String> = peer.call("tests.Desk.Watch", &json!([{"$fnptr": "w1"}])).await.unwrap();
    assert_eq!(history, ["old", "new"]);
    for (selector, what) in [("w1.seen", "a"), ("w1.note", "b")] {
        assert_eq!(
            timeout(PATIENCE, told.recv()).await.unwrap().unwrap(),
            (selector.to_owned(), json!([what]))
        );
    }
}

#[tokio::test]
async fn a_session_has_a_bound_on_its_callbacks_and_can_release_them() {
    let (stage, clerk) = stage().await;
    let peer = stage.listeners.dial(Codec::Json, adders()).await;
    let keep = async |job: Value| peer.call::<()>("tests.Desk.Keep", &job).await.map_err(text);
    keep(job(0..127)).await.unwrap();
    let refused = keep(job(127..129)).await.unwrap_err();
    assert!(refused.contains("at most 128 callbacks") && clerk.0.lock().len() == 127, "{refused}");
    // The rejected call leaked nothing, and a known function does not count again.
    keep(job([200, 0])).await.unwrap();

    let other = stage.listeners.dial(Codec::Json, adders()).await;
    other.call::<()>("tests.Desk.Keep", &job([0])).await.unwrap();
    peer.call::<()>("qmesh.Release", &json!(["f0", {"$fnptr": "f1"}])).await.unwrap();
    let kept = clerk.0.lock().clone();
    let released = kept[0].client(&stage.mesh.back).add(1, 1).await.unwrap_err();
    assert_eq!(released.failure().unwrap().outcome(), Outcome::NotExecuted);
    assert_eq!(kept.last().unwrap().client(&stage.mesh.back).add(1, 1).await.unwrap(), 2);

    for (pointer, part) in [(json!("x".repeat(129)), "1 to 128 bytes"), (json!(7), "adders[0]")] {
        let refused = keep(json!([{"name": "", "adders": [{"$fnptr": pointer}]}])).await.unwrap_err();
        assert!(refused.contains(part), "{refused}");
    }
    keep(job(300..302)).await.unwrap();
}

#[tokio::test]
async fn one_caller_cannot_take_all_places_for_callbacks() {
    let ((stage, _clerk), mut peers, mut answers) = (stage().await, Vec::new(), Vec::new());
    for _ in 0..5 {
        let peer = stage.listeners.dial(Codec::Json, adders()).await;
        answers.push(peer.call::<()>("tests.Desk.Keep", &job(0..128)).await.map_err(text));
        peers.push(peer);
    }
    assert!(answers.pop().unwrap().unwrap_err().contains("its share"));
    assert!(answers.iter().all(Result::is_ok), "{answers:?}");
}
