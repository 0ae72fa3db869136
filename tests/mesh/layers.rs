//! Tower layers in a client.

pub(crate) mod fixture;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context as TaskContext, Poll},
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use qmesh::{
    Failure, Node, Outcome, Reason, ServiceClient,
    layer::{Next, Request, Response},
};
use qmesh_tests::{TestMesh, millis, secs, spawn};
use tokio::time::{Instant, sleep};
use tower::{
    Service, ServiceBuilder,
    layer::{layer_fn, util::Identity},
    limit::{ConcurrencyLimitLayer, RateLimitLayer},
    load_shed::LoadShedLayer,
    timeout::TimeoutLayer,
    util::{MapRequestLayer, MapResultLayer},
};

use self::fixture::{DeskClient, DeskService, SHAPES, call_each_shape, outcome_and_reason, server};

/// The nodes of [`fixture::nodes`], after a first call from each, so that no test measures the time to open a
/// channel.
async fn nodes(mesh: &TestMesh, service_state: &DeskService) -> [Node; 2] {
    let nodes = fixture::nodes(mesh, server(service_state)).await;
    for node in &nodes {
        node.client::<DeskClient>().label().await.unwrap();
    }
    nodes
}

#[tokio::test(start_paused = true)]
async fn calls_of_every_shape_pass_through_client_layers_that_may_set_metadata() {
    let (mesh, service_state) = (TestMesh::new(), DeskService::default());
    let nodes = nodes(&mesh, &service_state).await;
    for node in &nodes {
        let (seen, results) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Mutex::new(Vec::new())));
        let (seen_by_layer, results_by_layer) = (Arc::clone(&seen), Arc::clone(&results));
        let label = MapRequestLayer::new(move |mut request: Request| {
            seen_by_layer.lock().push(format!("{}/{}", request.service(), request.method()));
            request.set_metadata("label", "blue");
            request
        });
        let record_result = MapResultLayer::new(move |result: Result<Response, Failure>| {
            results_by_layer
                .lock()
                .push(result.as_ref().map(Response::is_service_error).map_err(Failure::outcome));
            result
        });
        let desk = node.client::<DeskClient>().layer(label).layer(record_result);
        assert_eq!(desk.label().metadata("label", "red").await.unwrap(), "blue");
        call_each_shape(&desk).await;
        let failure = desk.wait(1000).timeout(millis(100)).await.unwrap_err();
        assert_eq!((failure.method(), failure.outcome()), ("wait", Outcome::Unknown), "{failure}");
        desk.pinned().label().await.unwrap();
        let shapes = SHAPES.map(|(method, is_error)| (method, Ok(is_error)));
        let before = [("label", Ok(false))];
        let after = [("wait", Err(Outcome::Unknown)), ("label", Ok(false))];
        let (methods, wanted): (Vec<_>, Vec<_>) = before.into_iter().chain(shapes).chain(after).unzip();
        let methods: Vec<_> = methods.iter().map(|method| format!("tests.Desk/{method}")).collect();
        assert_eq!(*seen.lock(), methods);
        assert_eq!(*results.lock(), wanted);
        assert_eq!(node.client::<DeskClient>().label().await.unwrap(), "", "other clients have no layer");
    }
    assert_eq!(*service_state.notes.lock(), [1, 2, 3, 1, 2, 3]);
    TestMesh::shut_down(nodes).await;
}

/// A middleware that forwards only calls of `label`. Other calls fail with `error`, or never complete if it
/// is `None`.
#[derive(Clone)]
pub(crate) struct Interceptor {
    next: Arc<Mutex<Next>>,
    error: Option<Failure>,
}

impl Interceptor {
    pub(crate) fn new(next: Next, error: Option<Failure>) -> Self {
        Self { next: Arc::new(Mutex::new(next)), error }
    }
}

impl Service<Request> for Interceptor {
    type Response = Response;
    type Error = Failure;
    type Future = futures_util::future::BoxFuture<'static, Result<Response, Failure>>;

    fn poll_ready(&mut self, cx: &mut TaskContext<'_>) -> Poll<Result<(), Failure>> {
        self.next.lock().poll_ready(cx)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        if request.method() == "label" {
            return self.next.lock().call(request);
        }
        let error = self.error.clone();
        Box::pin(async move {
            match error {
                Some(error) => Err(error),
                // Never responds.
                None => std::future::pending().await,
            }
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_no_layer_forwards_is_not_sent() {
    let (mesh, service_state) = (TestMesh::new(), DeskService::default());
    let nodes = nodes(&mesh, &service_state).await;
    let broken = Failure::new(Outcome::Unknown, Reason::Unavailable, "a fault for a test");
    for (error, reason) in [(Some(broken), Reason::Unavailable), (None, Reason::DeadlineExceeded)] {
        for node in &nodes {
            let error = error.clone();
            let stop = layer_fn(move |next| Interceptor::new(next, error.clone()));
            let desk = node.client::<DeskClient>().layer(stop);
            let (_sender, items) = qmesh::stream(1);
            let failures = [
                desk.wait(0).timeout(secs(1)).await.map(drop).unwrap_err(),
                desk.take(items).timeout(secs(1)).await.map(drop).unwrap_err(),
                desk.list().timeout(secs(1)).await.map(drop).unwrap_err(),
                desk.note(1).timeout(secs(1)).await.unwrap_err(),
            ];
            for failure in failures {
                assert_eq!(outcome_and_reason(&failure), (Outcome::NotSent, reason), "{failure}");
            }
            assert_eq!(desk.note(1).try_send().unwrap_err().outcome(), Outcome::NotSent);
            desk.label().await.unwrap();
        }
    }
    assert_eq!((service_state.notes.lock().len(), service_state.completed_waits.load(Relaxed)), (0, 0));
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_rate_limit_paces_all_clones_of_a_client() {
    let (mesh, service_state) = (TestMesh::new(), DeskService::default());
    let nodes = nodes(&mesh, &service_state).await;
    for node in &nodes {
        let desk = node.client::<DeskClient>().layer(RateLimitLayer::new(2, secs(1)));
        let start = Instant::now();
        let calls = (0..6).map(|number| {
            let desk = desk.clone();
            spawn(async move { desk.note(number).await })
        });
        for call in join_all(calls).await {
            call.unwrap().unwrap();
        }
        assert!((millis(1999)..millis(2100)).contains(&start.elapsed()), "{:?}", start.elapsed());
        // A call whose timeout is too short is not sent, and does not count towards the rate.
        let failure = desk.note(6).timeout(millis(100)).await;
        assert_eq!(failure.unwrap_err().outcome(), Outcome::NotSent);
        assert_eq!(desk.note(7).try_send().unwrap_err().reason(), Reason::Overloaded);
        sleep(secs(1)).await;
        desk.note(8).try_send().unwrap();
        desk.label().await.unwrap();
        assert_eq!(*std::mem::take(&mut *service_state.notes.lock()), [0, 1, 2, 3, 4, 5, 8]);
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn standard_tower_layers_limit_shed_and_time_out() {
    let (mesh, service_state) = (TestMesh::new(), DeskService::default());
    let nodes = nodes(&mesh, &service_state).await;
    for node in &nodes {
        let plain = node.client::<DeskClient>();
        // One call at a time; the second one waits.
        let one = plain.layer(ConcurrencyLimitLayer::new(1));
        let start = Instant::now();
        let (first, second) = tokio::join!(one.wait(100), one.wait(100));
        first.and(second).unwrap();
        assert!(start.elapsed() >= millis(200), "{:?}", start.elapsed());
        // A cancelled call frees its slot.
        let abandoned = tokio::time::timeout(millis(10), one.wait(10_000)).await;
        assert!(abandoned.is_err());
        one.wait(0).await.unwrap();

        let shed = ServiceBuilder::new().layer(LoadShedLayer::new()).layer(ConcurrencyLimitLayer::new(1));
        let shed = plain.layer(shed.into_inner());
        let (first, second) = tokio::join!(shed.wait(100), shed.wait(100));
        first.unwrap();
        let failure = second.unwrap_err();
        assert_eq!(outcome_and_reason(&failure), (Outcome::NotSent, Reason::Overloaded), "{failure}");

        let completed_waits = service_state.completed_waits.load(Relaxed);
        let failure = plain.layer(TimeoutLayer::new(millis(50))).wait(100).await.unwrap_err();
        assert_eq!(outcome_and_reason(&failure), (Outcome::Unknown, Reason::DeadlineExceeded), "{failure}");
        sleep(secs(1)).await;
        assert_eq!(
            service_state.completed_waits.load(Relaxed),
            completed_waits,
            "the timed-out call was cancelled"
        );
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn the_first_layer_is_the_outermost() {
    let (mesh, service_state) = (TestMesh::new(), DeskService::default());
    let nodes = nodes(&mesh, &service_state).await;
    let label = |label: &'static str| {
        MapRequestLayer::new(move |mut request: Request| {
            let label = format!("{}{label}", request.metadata().get("label").unwrap_or_default());
            request.set_metadata("label", label);
            request
        })
    };
    let desk = nodes[1].client::<DeskClient>().layer(label("a")).layer(Identity::new()).layer(label("b"));
    assert_eq!(desk.label().await.unwrap(), "ab");
    TestMesh::shut_down(nodes).await;
}

/// Serves one call and fails all later ones, like a `tower::buffer` whose worker has exited.
struct FailsAfterOneCall {
    next: Next,
    is_broken: bool,
}

impl Service<Request> for FailsAfterOneCall {
    type Response = Response;
    type Error = Failure;
    type Future = <Next as Service<Request>>::Future;

    fn poll_ready(&mut self, cx: &mut TaskContext<'_>) -> Poll<Result<(), Failure>> {
        if self.is_broken {
            return Poll::Ready(Err(Failure::new(Outcome::Unknown, Reason::Unavailable, "it is broken")));
        }
        self.next.poll_ready(cx)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        self.is_broken = true;
        self.next.call(request)
    }
}

#[tokio::test(start_paused = true)]
async fn a_permanently_broken_layer_is_rebuilt() {
    let (mesh, service_state) = (TestMesh::new(), DeskService::default());
    let nodes = nodes(&mesh, &service_state).await;
    for node in &nodes {
        let desk =
            node.client::<DeskClient>().layer(layer_fn(|next| FailsAfterOneCall { next, is_broken: false }));
        for _ in 0..2 {
            desk.label().await.unwrap();
            let failure = desk.label().await.unwrap_err();
            assert_eq!((failure.outcome(), failure.detail()), (Outcome::NotSent, "it is broken"));
        }
    }
    TestMesh::shut_down(nodes).await;
}
