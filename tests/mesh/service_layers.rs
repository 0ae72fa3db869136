//! Tower layers in front of a service.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use qmesh::{
    Failure, Outcome, Reason, ServiceClient,
    layer::{Request, Response},
};
use qmesh_tests::{TestMesh, millis, secs, spawn};
use tokio::time::{Instant, sleep, timeout};
use tower::{
    ServiceBuilder,
    layer::{layer_fn, util::Identity},
    limit::{ConcurrencyLimitLayer, RateLimitLayer},
    load_shed::LoadShedLayer,
    timeout::TimeoutLayer,
    util::{MapRequestLayer, MapResultLayer},
};

use crate::layers::{
    Interceptor,
    fixture::{DeskClient, DeskService, SHAPES, call_each_shape, nodes, outcome_and_reason, server},
};

#[tokio::test(start_paused = true)]
async fn calls_of_every_shape_pass_through_layers_that_may_set_metadata() {
    let (mesh, service_state) = (TestMesh::new(), DeskService::default());
    let (seen, results) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Mutex::new(Vec::new())));
    let (seen_by_layer, results_by_layer) = (Arc::clone(&seen), Arc::clone(&results));
    let label = MapRequestLayer::new(move |mut request: Request| {
        let caller = request.caller().map(ToString::to_string).unwrap_or_default();
        seen_by_layer.lock().push(format!("{caller} {}", request.method()));
        let label = format!("{}blue", request.metadata().get("label").unwrap_or_default());
        request.set_metadata("label", label);
        request
    });
    let record_result = MapResultLayer::new(move |result: Result<Response, Failure>| {
        results_by_layer
            .lock()
            .push(result.as_ref().map(Response::is_service_error).map_err(Failure::outcome));
        result
    });
    let nodes = nodes(&mesh, server(&service_state).layer(label).layer(record_result)).await;
    for node in &nodes {
        let desk = node.client::<DeskClient>();
        assert_eq!(desk.label().metadata("label", "dark ").await.unwrap(), "dark blue");
        call_each_shape(&desk).await;
        // The pinned call below uses the same channel as the last one-way send. Once the call returns, the
        // layers have therefore seen that send too.
        let label = node.call_json("tests.Desk", "label", &serde_json::json!({}), secs(1)).await.unwrap();
        assert_eq!(label, "blue");
        desk.pinned().label().await.unwrap();
        let shapes = SHAPES.map(|(method, is_error)| (method, Ok(is_error)));
        let (before, after) = ([("label", Ok(false))], [("label", Ok(false)); 2]);
        let (methods, wanted): (Vec<_>, Vec<_>) = before.into_iter().chain(shapes).chain(after).unzip();
        let methods: Vec<_> = methods.iter().map(|method| format!("node/{} {method}", node.name())).collect();
        assert_eq!(*std::mem::take(&mut *seen.lock()), methods);
        assert_eq!(*std::mem::take(&mut *results.lock()), wanted);
    }
    assert_eq!(*service_state.notes.lock(), [1, 2, 3, 1, 2, 3]);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_not_forwarded_is_not_executed_and_frees_its_slot() {
    let broken = Failure::new(Outcome::Unknown, Reason::Unavailable, "a fault for a test");
    for (error, reason) in [(Some(broken), Reason::Unavailable), (None, Reason::DeadlineExceeded)] {
        let (mesh, service_state) = (TestMesh::new(), DeskService::default());
        let stop = layer_fn(move |next| Interceptor::new(next, error.clone()));
        // The layer intercepts more calls than the queue has slots, so a leaked slot fails the test.
        let nodes = nodes(&mesh, server(&service_state).layer(stop).queue(2)).await;
        for node in &nodes {
            let desk = node.client::<DeskClient>();
            for _ in 0..3 {
                let short = millis(50);
                let (_sender, items) = qmesh::stream(1);
                let failures = [
                    desk.wait(0).timeout(short).retries(0).await.map(drop).unwrap_err(),
                    desk.list().timeout(short).await.map(drop).unwrap_err(),
                ];
                for failure in failures {
                    let late = [(Outcome::Unknown, Reason::DeadlineExceeded)];
                    let stopped = (Outcome::NotExecuted, reason);
                    // A caller on another node may notice the deadline before the service does, and then the
                    // outcome is unknown.
                    let is_expected = outcome_and_reason(&failure) == stopped
                        || (reason == Reason::DeadlineExceeded
                            && late.contains(&outcome_and_reason(&failure)));
                    assert!(is_expected, "{failure}");
                }
                if reason == Reason::Unavailable {
                    let failure = desk.take(items).await.unwrap_err();
                    assert_eq!(outcome_and_reason(&failure), (Outcome::NotExecuted, reason), "{failure}");
                    // When sent from the other node (`guest`), the send itself succeeds. Only that node's
                    // counters show the rejection.
                    assert_eq!(desk.note(1).await.is_ok(), node.name() == "guest");
                }
            }
            assert_eq!(desk.label().await.unwrap(), "");
        }
        assert_eq!((service_state.notes.lock().len(), service_state.completed_waits.load(Relaxed)), (0, 0));
        let [host, guest] = nodes;
        guest.shutdown().await;
        let sends = guest.counts().one_way;
        assert_eq!(
            (sends.accepted, sends.refused),
            if reason == Reason::Unavailable { (3, 3) } else { (0, 0) }
        );
        host.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn layers_preserve_the_order_of_sends() {
    const SENDS: u64 = 10_000;
    for sender in [0, 1] {
        let (mesh, service_state) = (TestMesh::new(), DeskService::default());
        let nodes = nodes(&mesh, server(&service_state).layer(Identity::new()).queue(100)).await;
        let desk = nodes[sender].client::<DeskClient>().pinned();
        for number in 0..SENDS {
            desk.note(number).await.unwrap();
        }
        desk.label().await.unwrap();
        assert!(service_state.notes.lock().iter().copied().eq(0..SENDS));
        TestMesh::shut_down(nodes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_limit_is_shared_by_all_callers() {
    let (mesh, service_state) = (TestMesh::new(), DeskService::default());
    let nodes = nodes(&mesh, server(&service_state).layer(ConcurrencyLimitLayer::new(1))).await;
    let start = Instant::now();
    let calls = nodes.iter().flat_map(|node| {
        let desk = node.client::<DeskClient>();
        (0..2).map(move |_| {
            let desk = desk.clone();
            spawn(async move { desk.wait(100).await })
        })
    });
    for call in join_all(calls).await {
        call.unwrap().unwrap();
    }
    assert!((millis(400)..millis(450)).contains(&start.elapsed()), "{:?}", start.elapsed());
    // A call that is cancelled while a layer holds it is not executed. A call that is cancelled
    // while it runs frees its slot.
    for node in &nodes {
        let desk = node.client::<DeskClient>();
        let running_call = spawn({
            let desk = desk.clone();
            async move { desk.wait(10_000).await }
        });
        sleep(millis(10)).await;
        assert!(timeout(millis(10), desk.wait(10_000)).await.is_err());
        running_call.abort();
        sleep(millis(10)).await;
        desk.wait(0).timeout(millis(100)).await.unwrap();
    }
    assert_eq!(service_state.completed_waits.load(Relaxed), 6);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn standard_tower_layers_shed_rate_limit_and_time_out() {
    let (mesh, service_state) = (TestMesh::new(), DeskService::default());
    let shed = ServiceBuilder::new().layer(LoadShedLayer::new()).layer(ConcurrencyLimitLayer::new(1));
    let shedding = nodes(&mesh, server(&service_state).layer(shed.into_inner())).await;
    for node in &shedding {
        let desk = node.client::<DeskClient>();
        let (first, second) = tokio::join!(desk.wait(100).retries(0), desk.wait(100).retries(0));
        first.unwrap();
        assert_eq!(outcome_and_reason(&second.unwrap_err()), (Outcome::NotExecuted, Reason::Overloaded));
    }
    TestMesh::shut_down(shedding).await;

    let (mesh, service_state) = (TestMesh::new(), DeskService::default());
    let timing = nodes(&mesh, server(&service_state).layer(TimeoutLayer::new(millis(50)))).await;
    for node in &timing {
        let failure = node.client::<DeskClient>().wait(100).await.unwrap_err();
        assert_eq!(outcome_and_reason(&failure), (Outcome::Unknown, Reason::DeadlineExceeded), "{failure}");
    }
    sleep(secs(1)).await;
    assert_eq!(service_state.completed_waits.load(Relaxed), 0, "the timed-out call was cancelled");
    TestMesh::shut_down(timing).await;

    let (mesh, service_state) = (TestMesh::new(), DeskService::default());
    let pacing = nodes(&mesh, server(&service_state).layer(RateLimitLayer::new(2, secs(1)))).await;
    let start = Instant::now();
    for number in 0..6 {
        pacing[1].client::<DeskClient>().note(number).await.unwrap();
    }
    pacing[1].client::<DeskClient>().label().await.unwrap();
    assert!((millis(2999)..millis(3100)).contains(&start.elapsed()), "{:?}", start.elapsed());
    assert_eq!(*service_state.notes.lock(), [0, 1, 2, 3, 4, 5]);
    TestMesh::shut_down(pacing).await;
}

#[tokio::test(start_paused = true)]
async fn the_first_layer_is_the_outermost_and_all_outlive_a_restart() {
    let (mesh, service_state) = (TestMesh::new(), DeskService::default());
    let passed = Arc::new(AtomicU64::new(0));
    let label = |label: &'static str| {
        let passed = Arc::clone(&passed);
        MapRequestLayer::new(move |mut request: Request| {
            passed.fetch_add(1, Relaxed);
            let label = format!("{}{label}", request.metadata().get("label").unwrap_or_default());
            request.set_metadata("label", label);
            request
        })
    };
    let nodes =
        nodes(&mesh, server(&service_state).layer(label("a")).layer(Identity::new()).layer(label("b"))).await;
    let desk = nodes[1].client::<DeskClient>();
    assert_eq!(desk.label().await.unwrap(), "ab");
    qmesh_tests::expect_panics();
    assert_eq!(desk.panic().await.unwrap_err().reason(), Reason::Panicked);
    assert_eq!(desk.label().await.unwrap(), "ab");
    assert_eq!(passed.load(Relaxed), 6);
    TestMesh::shut_down(nodes).await;
}
