//! A request that succeeds directly succeeds through the mesh, without any setting.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{RawQuery, Request},
    routing::any,
};
use futures_util::future::join_all;
use http::{StatusCode, header::RETRY_AFTER};
use parking_lot::Mutex;
use qmesh::{
    Reason,
    policy::CanaryState::{Aborted, Promoted},
};
use tokio::time::{Instant, sleep};

use crate::fixture::*;

#[tokio::test(start_paused = true)]
async fn a_slow_get_among_quick_ones_is_sent_once() {
    let (spent, runs) = (Arc::new(Mutex::new(BTreeSet::new())), Counter::default());
    let counted = runs.clone();
    let callback = move |RawQuery(code): RawQuery| async move {
        counted.add(1);
        if !spent.lock().insert(code) {
            return StatusCode::BAD_REQUEST;
        }
        sleep(30 * SECOND).await;
        StatusCode::OK
    };
    let router = echo().route("/callback", any(callback));
    let mesh = serve(2, move |_| web(router.clone())).await;
    let client = client(&mesh, CALLER);
    for _ in 0..20 {
        assert_eq!(status(&client, get("/")).await, 200);
    }
    let callbacks = (0..6).map(|code| status(&client, get(&format!("/callback?code={code}"))));
    assert_eq!((join_all(callbacks).await, runs.get()), (vec![200; 6], 6));
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_response_has_a_minute_or_the_time_in_grpc_timeout() {
    let hangs = Router::new().fallback(std::future::pending::<()>);
    let mesh = serve(1, move |_| web(hangs.clone())).await;
    for (timeout, seconds) in [(None, 60), (Some("2M"), 120), (Some("3000m"), 3)] {
        let (mut request, start) = (post(""), Instant::now());
        if let Some(timeout) = timeout {
            request.headers_mut().insert("grpc-timeout", timeout.parse().unwrap());
        }
        let failure = client(&mesh, CALLER).send(request).await.unwrap_err();
        assert_eq!((failure.reason(), start.elapsed().as_secs()), (Reason::DeadlineExceeded, seconds));
    }
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_service_without_instances_fails_within_seconds_whatever_its_timeout() {
    for crashes in [false, true] {
        let mesh = serve(1, |_| web(echo())).await;
        apply(&mesh, "[service.web]\ntimeout = \"2m\"").await;
        let client = client(&mesh, CALLER);
        assert_eq!(status(&client, get("/")).await, 200);
        sleep(20 * SECOND).await;
        if crashes {
            mesh.crash(SERVER);
            sleep(10 * SECOND).await;
        } else {
            mesh.stop(SERVER).await;
        }
        let start = Instant::now();
        assert_eq!(qmesh_http::problem(&client.send(get("/")).await.unwrap_err()).status(), 503);
        assert!(start.elapsed() < 7 * SECOND, "{:?}", start.elapsed());
        finish(mesh).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_status_with_retry_after_is_not_retried() {
    let runs = Counter::default();
    let counted = runs.clone();
    let busy = Router::new().fallback(move || async move {
        counted.add(1);
        (StatusCode::SERVICE_UNAVAILABLE, [(RETRY_AFTER, "30")])
    });
    let mesh = serve(2, move |_| web(busy.clone())).await;
    let client = client(&mesh, CALLER);
    assert_eq!(join_all((0..20).map(|_| status(&client, get("/")))).await, [503; 20]);
    assert_eq!(runs.get(), 20);
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_broken_path_leaves_the_retries_for_a_crash_to_the_others() {
    let respond = async |request: Request| {
        let (millis, status) = match request.uri().path() {
            "/broken" => (0, StatusCode::INTERNAL_SERVER_ERROR),
            "/slow" => (30_000, StatusCode::OK),
            _ => (20, StatusCode::OK),
        };
        sleep(Duration::from_millis(millis)).await;
        status
    };
    let mesh = serve(3, move |_| web(Router::new().fallback(respond))).await;
    let (client, end) = (client(&mesh, CALLER), Instant::now() + 8 * SECOND);
    let repeat = async |path: &str, wanted: u16| {
        while Instant::now() < end {
            assert_eq!(status(&client, get(path)).await, wanted, "{path}");
            sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::join!(
        join_all((0..12).map(|_| repeat("/", 200))),
        join_all((0..2).map(|_| repeat("/broken", 500))),
        repeat("/slow", 200),
        async {
            sleep(3 * SECOND).await;
            mesh.crash(SERVER);
        }
    );
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_refuses_at_once_attracts_no_requests() {
    // The status, the gRPC status, and the period of the refusals.
    for (refusal, grpc, every) in [(429, "", 1), (404, "", 1), (429, "", 2), (200, "13", 1), (200, "8", 1)] {
        let received = Counter::default();
        let counted = received.clone();
        let mesh = serve(3, move |node| {
            let counted = counted.clone();
            web(Router::new().fallback(move || async move {
                if node == SERVER && counted.add(1).is_multiple_of(every) {
                    return response(refusal, grpc);
                }
                sleep(Duration::from_millis(30)).await;
                response(200, "")
            }))
        })
        .await;
        let client = client(&mesh, CALLER);
        join_all((0..6).map(async |_| {
            for _ in 0..100 {
                status(&client, post("")).await;
            }
        }))
        .await;
        assert!(received.get() <= 220, "{refusal} {grpc}, every {every}: {} of 600", received.get());
        finish(mesh).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_canary_with_worse_statuses_is_aborted() {
    for (canary, grpc, state) in [(404, "", Aborted), (200, "13", Aborted), (200, "0", Promoted)] {
        let mesh = serve(2, move |node| {
            let (version, status, grpc) = if node == SERVER { ("1", 200, "0") } else { ("2", canary, grpc) };
            web(Router::new().fallback(move || async move { response(status, grpc) })).version(version)
        })
        .await;
        assert_eq!(judge(&mesh).await, state, "{canary} {grpc}");
        finish(mesh).await;
    }
}
