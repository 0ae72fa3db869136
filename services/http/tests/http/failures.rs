//! Which failures are retried, and which count against an instance.

use std::convert::Infallible;

use axum::{Router, body::Body, routing::any};
use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use http::{Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::StreamBody;
use qmesh::{Failure, Outcome, Reason, Rules};
use qmesh_http::{Client, Exposure};
use tokio::{
    net::TcpListener,
    sync::oneshot,
    time::{Instant, sleep, timeout},
};
use tower::service_fn;

use crate::fixture::*;

#[tokio::test(start_paused = true)]
async fn a_get_that_breaks_every_server_runs_three_times() {
    for instances in [1, 5] {
        let runs = Counter::default();
        let counted = runs.clone();
        let broken = service_fn(move |_| {
            counted.add(1);
            async { Err::<Response<Body>, _>("broken") }
        });
        let mesh = serve(instances, move |_| qmesh_http::server("web", broken.clone()).unwrap()).await;
        let failure = fetch(&client(&mesh, CALLER), get("/")).await.unwrap_err();
        assert_eq!((failure.outcome(), runs.get()), (Outcome::Unknown, 3));
        finish(mesh).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_may_have_run_is_retried_only_if_it_is_safe_and_its_upload_is_unread() {
    for (method, length, reads, expected_runs) in [
        ("GET", 10, true, 2),
        ("GET", LONG, false, 2),
        ("GET", LONG, true, 1),
        ("POST", 10, false, 1),
        ("POST", LONG, false, 1),
    ] {
        let runs = Counter::default();
        let counted = runs.clone();
        let fails_once = service_fn(move |mut request: Request<qmesh_http::Body>| {
            let is_first = counted.add(1) == 0;
            async move {
                if is_first && reads {
                    next_data(request.body_mut()).await.unwrap();
                }
                if is_first { Err("broken") } else { Ok(Response::new(request.into_body())) }
            }
        });
        let mesh = serve(2, move |_| qmesh_http::server("web", fails_once.clone()).unwrap()).await;
        let request = Request::builder().method(method).body(pattern(length).into()).unwrap();
        let is_whole = fetch(&client(&mesh, CALLER), request).await.map(|body| body == pattern(length));
        let expected = if expected_runs == 2 { Ok(true) } else { Err(Outcome::Unknown) };
        let found = (is_whole.map_err(|failure| failure.outcome()), runs.get());
        assert_eq!(found, (expected, expected_runs), "{method} of {length} bytes, read: {reads}");
        finish(mesh).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_upload_that_was_not_executed_arrives_whole_at_another_instance() {
    let mesh = serve(2, |_| web(echo())).await;
    mesh.node(SERVER).authorize_by(Rules::new().allow(["*"], ["web/get"]).unwrap());
    let client = client(&mesh, CALLER);
    for _ in 0..12 {
        assert!(fetch(&client, post(pattern(LONG))).await.unwrap() == pattern(LONG));
    }
    assert!(mesh.node(CALLER).counts().retries > 0);
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_post_runs_once_although_its_response_fails_with_a_call_that_was_not_sent() {
    let runs = Counter::default();
    let counted = runs.clone();
    let service = service_fn(move |_| {
        counted.add(1);
        let nested = Err::<Frame<Bytes>, _>(Failure::new(Outcome::NotSent, Reason::Unreachable, "nested"));
        async { Ok::<_, Infallible>(Response::new(StreamBody::new(stream::iter([nested])))) }
    });
    let mesh = serve(2, move |_| qmesh_http::server("web", service.clone()).unwrap()).await;
    let failure = fetch(&client(&mesh, CALLER), post("pay")).await.unwrap_err();
    assert_eq!((failure.outcome(), runs.get()), (Outcome::Unknown, 1));
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_panic_fails_only_its_own_request() {
    async fn panics() {
        panic!("a faulty handler");
    }
    let mesh = serve(1, |_| web(echo().route("/panic", any(panics)))).await;
    let client = client(&mesh, CALLER);
    for _ in 0..30 {
        assert_eq!(fetch(&client, get("/panic")).await.unwrap_err().reason(), Reason::Panicked);
        assert_eq!(fetch(&client, post("fine")).await.unwrap(), "fine");
    }
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_answers_500_is_ejected_and_fails_no_get() {
    let broken = Router::new().fallback(async || StatusCode::INTERNAL_SERVER_ERROR);
    let request = async |client: &Client| assert_eq!(fetch(client, get("/")).await.unwrap(), "ok");
    assert!(is_ejected(broken, request).await);
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_cuts_its_long_bodies_is_ejected() {
    let cuts = async || Body::from_stream(stream::iter([Ok(pattern(LONG)), Err("cut")]));
    let request = async |client: &Client| drop(fetch(client, get("/")).await);
    assert!(is_ejected(Router::new().fallback(cuts), request).await);
}

#[tokio::test(start_paused = true)]
async fn uploads_that_their_caller_cuts_or_cancels_eject_no_instance() {
    let reads_all = Router::new().fallback(async |whole: Bytes| whole);
    for (router, cuts) in [(reads_all.clone(), false), (reads_all, true), (echo(), true)] {
        let given_up = Counter::default();
        let request = async |client: &Client| {
            let (sender, body) = pipe();
            let mut fetching = Box::pin(fetch(client, post(body)));
            if timeout(SECOND / 3, &mut fetching).await.is_err() {
                given_up.add(1);
                if cuts {
                    drop(sender);
                    fetching.await.unwrap_err();
                }
            }
        };
        assert!(!is_ejected(router, request).await, "cuts: {cuts}");
        assert!(given_up.get() > 20, "{}", given_up.get());
    }
}

#[tokio::test(start_paused = true)]
async fn a_get_with_an_unsafe_override_runs_once() {
    let runs = Counter::default();
    let counted = runs.clone();
    let broken = Router::new().fallback(move || async move {
        counted.add(1);
        StatusCode::INTERNAL_SERVER_ERROR
    });
    let mesh = serve(2, move |_| web(broken.clone())).await;
    let mut request = get("/");
    request.headers_mut().insert("x-http-method-override", "DELETE".parse().unwrap());
    assert_eq!(soon(client(&mesh, CALLER).send(request)).await.unwrap().status(), 500);
    assert_eq!(runs.get(), 1);
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_streamed_500_is_dropped_if_its_retry_succeeds_and_is_whole_if_that_fails_late() {
    for retry_hangs in [false, true] {
        let runs = Counter::default();
        let router = Router::new().fallback(move || async move {
            if runs.add(1) == 0 {
                let piece =
                    |seconds: u32| sleep(seconds * SECOND).map(|()| Ok::<_, Infallible>(pattern(LONG)));
                let body = Body::from_stream(stream::iter([0, 12]).then(piece));
                return (StatusCode::INTERNAL_SERVER_ERROR, body);
            }
            sleep(u32::from(retry_hangs) * 60 * SECOND).await;
            (StatusCode::OK, Body::from("ok"))
        });
        let mesh = serve(2, move |_| web(router.clone())).await;
        let mut request = get("/");
        request.headers_mut().insert("qmesh-timeout-ms", 15_000.into());
        let body = fetch(&client(&mesh, CALLER), request).await.unwrap();
        assert!(body == if retry_hangs { [pattern(LONG), pattern(LONG)].concat() } else { "ok".into() });
        let start = Instant::now();
        tokio::join!(mesh.stop(SERVER), mesh.stop(SERVER + 1));
        assert!(retry_hangs || start.elapsed() < 5 * SECOND, "{:?}", start.elapsed());
        finish(mesh).await;
    }
}

#[test]
fn a_request_that_may_have_run_gets_no_403() {
    let status = |outcome| qmesh_http::problem(&Failure::new(outcome, Reason::Refused, "expired")).status();
    assert_eq!([Outcome::NotExecuted, Outcome::Unknown].map(status), [403, 502]);
}

/// hyper reports this reset as the end of the body.
#[tokio::test]
async fn a_download_fails_if_an_h2c_server_resets_it_without_an_error_code() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("h2c://{}", listener.local_addr().unwrap());
    let mesh = serve(1, move |_| Exposure::of(url.parse().unwrap()).server("web").unwrap()).await;
    let (started, stream) = oneshot::channel();
    mesh.node(SERVER).spawn(async move {
        // Health checks connect without a handshake.
        let mut connection = loop {
            if let Ok(connection) = h2::server::handshake(listener.accept().await.unwrap().0).await {
                break connection;
            }
        };
        let (_request, mut respond) = connection.accept().await.unwrap().unwrap();
        started.send(respond.send_response(Response::new(()), false).unwrap()).unwrap();
        connection.accept().await;
    });
    let mut download = client(&mesh, CALLER).send(get("/")).await.unwrap().into_body();
    stream.await.unwrap().send_reset(h2::Reason::NO_ERROR);
    assert_eq!(next_data(&mut download).await.unwrap_err().outcome(), Outcome::Unknown);
}

/// Whether many requests eject an instance with this router, beside one that answers at once.
async fn is_ejected(router: Router, request: impl AsyncFn(&Client)) -> bool {
    let healthy = Router::new().fallback(async || "ok");
    let mesh = serve(2, move |node| web(if node == SERVER { &router } else { &healthy }.clone())).await;
    let client = client(&mesh, CALLER);
    for _ in 0..200 {
        request(&client).await;
        sleep(SECOND / 20).await;
    }
    let ejections = mesh.node(CALLER).traffic().ejections;
    assert!(ejections.iter().all(|ejection| ejection.node == "node-1"), "{ejections:?}");
    finish(mesh).await;
    !ejections.is_empty()
}
