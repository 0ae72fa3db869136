//! Unusual layers: they hold a call, pass it to another task, delay its response, or panic. The reported
//! outcome must still be correct.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use qmesh::{
    Failure, Outcome, Reason, ServiceClient,
    layer::{Next, Request, Response},
};
use qmesh_tests::{
    EXPECTED_PANIC, TestMesh, expect_panics, millis, secs, spawn,
    stranger::{self, Stranger, frame, kind, open_request, read_frame},
};
use tokio::time::{Instant, sleep, timeout};
use tower::{
    Service,
    layer::{layer_fn, util::Identity},
};

use crate::layers::fixture::{DeskClient, DeskService, nodes, outcome_and_reason, server};

type ResponseFuture = BoxFuture<'static, Result<Response, Failure>>;
type SharedNext = Arc<Mutex<Next>>;
type Handler = Arc<dyn Fn(SharedNext, Request) -> ResponseFuture + Send + Sync>;

/// A middleware service that passes each request to a function.
#[derive(Clone)]
struct FnService(SharedNext, Handler);

impl Service<Request> for FnService {
    type Response = Response;
    type Error = Failure;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, cx: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), Failure>> {
        self.0.lock().poll_ready(cx)
    }

    fn call(&mut self, request: Request) -> ResponseFuture {
        (self.1)(Arc::clone(&self.0), request)
    }
}

fn fn_layer(
    handler: impl Fn(SharedNext, Request) -> ResponseFuture + Send + Sync + 'static,
) -> impl tower::Layer<Next, Service = FnService> + Send + Sync {
    let handler: Handler = Arc::new(handler);
    layer_fn(move |next| FnService(Arc::new(Mutex::new(next)), Arc::clone(&handler)))
}

/// Delays each response by `delay_ms` milliseconds.
fn slow(delay_ms: u64) -> impl tower::Layer<Next, Service = FnService> + Send + Sync {
    fn_layer(move |next, request| {
        let response_future = next.lock().call(request);
        async move {
            let response = response_future.await;
            sleep(millis(delay_ms)).await;
            response
        }
        .boxed()
    })
}

#[tokio::test(start_paused = true)]
async fn a_broken_stream_frees_its_slot() {
    let (mesh, service_state) = (TestMesh::new(), DeskService::default());
    let [host, guest] = nodes(&mesh, server(&service_state).layer(Identity::new()).queue(4)).await;
    // A `Stranger` is a test peer that sends hand-written frames. `introduce` opens its session.
    let stranger = Stranger::in_memory(&mesh.network, &mesh.identity, "node-0").unwrap();
    let (session, _control) = stranger.introduce("tests").await.unwrap();
    for _ in 0..4 {
        let request = open_request("tests.Desk", "msgpack", &[("list", "list() -> Receiver<u64>")]);
        let mut channel = stranger::open(&*session, frame(kind::OPEN, &request)).await.unwrap();
        assert_eq!(read_frame(&mut channel).await.unwrap().unwrap().0, kind::OPENED);
        let bytes: Bytes = [frame(kind::STREAM, &[0, 0, 0x90]), frame(0xff, b"x")].concat().into();
        channel.writer.write_all(bytes).await.unwrap();
        drop(timeout(secs(1), channel.writer.stopped()).await.unwrap());
    }
    for node in [&host, &guest] {
        node.client::<DeskClient>().label().retries(0).await.unwrap();
    }
    TestMesh::shut_down([host, guest]).await;
}

#[tokio::test(start_paused = true)]
async fn a_nonblocking_send_succeeds_once_the_layer_forwards_it() {
    for at_the_client in [false, true] {
        let (mesh, service_state) = (TestMesh::new(), DeskService::default());
        let server =
            if at_the_client { server(&service_state) } else { server(&service_state).layer(slow(1)) };
        let nodes = nodes(&mesh, server).await;
        let plain = nodes[0].client::<DeskClient>();
        let desk = if at_the_client { plain.layer(slow(1)) } else { plain };
        desk.note(1).try_send().unwrap();
        // The layers delay only responses, and a one-way send has no response.
        desk.note(2).timeout(millis(0)).await.unwrap();
        sleep(secs(1)).await;
        assert_eq!(*service_state.notes.lock(), [1, 2]);
        TestMesh::shut_down(nodes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_send_that_a_layer_holds_times_out() {
    let (mesh, service_state) = (TestMesh::new(), DeskService::default());
    let never = fn_layer(|_next, request| {
        async move {
            let _held = request;
            std::future::pending().await
        }
        .boxed()
    });
    let nodes = nodes(&mesh, server(&service_state).layer(never)).await;
    for desk in [nodes[0].client::<DeskClient>(), nodes[0].client::<DeskClient>().pinned()] {
        let start = Instant::now();
        let failure = desk.note(1).timeout(millis(100)).await.unwrap_err();
        assert_eq!(outcome_and_reason(&failure), (Outcome::NotSent, Reason::DeadlineExceeded), "{failure}");
        assert_eq!(start.elapsed(), millis(100));
        assert_eq!(desk.note(1).try_send().unwrap_err().outcome(), Outcome::NotSent);
    }
    assert!(service_state.notes.lock().is_empty());
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_call_is_not_forwarded_later() {
    let forwards_late = || {
        fn_layer(|next, request| {
            let task = spawn(async move {
                sleep(millis(20)).await;
                let response_future = next.lock().call(request);
                response_future.await
            });
            async move {
                match timeout(millis(10), task).await {
                    Ok(response) => response.unwrap(),
                    Err(_) => Err(Failure::new(Outcome::Unknown, Reason::DeadlineExceeded, "slow")),
                }
            }
            .boxed()
        })
    };
    for at_the_client in [false, true] {
        let (mesh, service_state) = (TestMesh::new(), DeskService::default());
        let server = if at_the_client {
            server(&service_state)
        } else {
            server(&service_state).layer(forwards_late())
        };
        let nodes = nodes(&mesh, server).await;
        for node in &nodes {
            let plain = node.client::<DeskClient>();
            let desk = if at_the_client { plain.layer(forwards_late()) } else { plain };
            let failure = desk.wait(0).retries(0).await.unwrap_err();
            let outcome = if at_the_client { Outcome::NotSent } else { Outcome::NotExecuted };
            assert_eq!(failure.outcome(), outcome, "{failure}");
        }
        sleep(secs(1)).await;
        assert_eq!(service_state.completed_waits.load(Relaxed), 0, "the abandoned call was not executed");
        TestMesh::shut_down(nodes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_deadline_also_covers_time_spent_in_layers() {
    for at_the_client in [false, true] {
        let (mesh, service_state) = (TestMesh::new(), DeskService::default());
        let server =
            if at_the_client { server(&service_state) } else { server(&service_state).layer(slow(60_000)) };
        let nodes = nodes(&mesh, server).await;
        for node in &nodes {
            let plain = node.client::<DeskClient>();
            let desk = if at_the_client { plain.layer(slow(60_000)) } else { plain };
            let start = Instant::now();
            let failure = desk.label().timeout(millis(100)).await.unwrap_err();
            assert_eq!(
                outcome_and_reason(&failure),
                (Outcome::Unknown, Reason::DeadlineExceeded),
                "{failure}"
            );
            assert!((millis(100)..=millis(150)).contains(&start.elapsed()), "{:?}", start.elapsed());
        }
        TestMesh::shut_down(nodes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_a_layer_fails_only_its_call() {
    expect_panics();
    for before_waiting in [false, true] {
        let (mesh, service_state) = (TestMesh::new(), DeskService::default());
        let layer = fn_layer(move |next, request| {
            let panics = request.method() == "fail";
            let response_future = next.lock().call(request);
            async move {
                if panics {
                    if !before_waiting {
                        sleep(millis(1)).await;
                    }
                    panic!("{EXPECTED_PANIC}");
                }
                response_future.await
            }
            .boxed()
        });
        let nodes = nodes(&mesh, server(&service_state).layer(layer)).await;
        for node in &nodes {
            let desk = node.client::<DeskClient>();
            let other = spawn({
                let desk = desk.clone();
                async move { desk.wait(500).await }
            });
            sleep(millis(10)).await;
            let start = Instant::now();
            let failure = desk.fail().timeout(secs(5)).await.unwrap_err();
            let failure = failure.failure().expect("the call failed");
            assert_eq!(outcome_and_reason(failure), (Outcome::Unknown, Reason::Panicked), "{failure}");
            assert!(start.elapsed() < millis(100), "{:?}", start.elapsed());
            other.await.unwrap().unwrap();
        }
        TestMesh::shut_down(nodes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_drain_waits_for_responses_that_a_layer_delays() {
    let (mesh, service_state) = (TestMesh::new(), DeskService::default());
    let [host, guest] = nodes(&mesh, server(&service_state).layer(slow(3000))).await;
    let desk = guest.client::<DeskClient>();
    let call = spawn(async move { desk.wait(10).await });
    sleep(millis(100)).await;
    host.shutdown().await;
    assert_eq!(call.await.unwrap().unwrap(), 10);
    TestMesh::shut_down([guest]).await;
}
