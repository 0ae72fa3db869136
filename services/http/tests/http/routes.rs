//! A route is to the mesh what a method is.

use std::time::Duration;

use axum::{Router, body::Body, extract::Request};
use bytes::Bytes;
use futures_util::future::join_all;
use http::{HeaderMap, StatusCode};
use http_body::Frame;
use qmesh::{Codec, NodeRef, Reason, policy::CanaryState, raw::RawRequest, testing::Mesh};
use qmesh_http::{Profile, Route, is_http_service};
use tokio::time::{Instant, sleep};

use crate::fixture::*;

fn shop() -> Profile {
    let routes = ["order=GET /orders/{id}", "admin=/admin/*", "report=GET /report"];
    routes.iter().map(|it| it.parse().unwrap()).fold(Profile::new(), Profile::route)
}

/// Two instances that count their requests, and answer each after `delay` with `status`.
async fn counting(profile: Profile, delay: Duration, status: u16, grpc: &'static str) -> (Mesh, Counter) {
    let runs = Counter::default();
    let counted = runs.clone();
    let router = Router::new().fallback(move || async move {
        counted.add(1);
        sleep(delay).await;
        response(status, grpc)
    });
    (serve(2, move |_| web_with(router.clone(), profile.clone())).await, runs)
}

#[tokio::test(start_paused = true)]
async fn rules_name_a_route_by_its_name_its_verb_or_both() {
    let mesh = serve(1, |_| web_with(echo(), shop())).await;
    let requests = ["GET /orders/7", "GET /admin", "POST /admin/users", "GET /other", "GET /orders/../admin"];
    for (rule, calls, expected) in [
        ("allow", "web/order", [200, 403, 403, 403, 403]),
        ("allow", "web/get", [200, 200, 403, 200, 200]),
        ("deny", "web/admin", [200, 403, 403, 200, 403]),
        ("deny", "web/post:admin", [200, 200, 403, 200, 200]),
        ("deny", "web/get", [403, 403, 200, 403, 403]),
    ] {
        apply(&mesh, &format!(r#"{rule} = [{{ callers = "*", calls = "{calls}" }}]"#)).await;
        for node in [CALLER, SERVER] {
            let client = client(&mesh, node);
            let found = join_all(requests.map(|line| status(&client, request(line)))).await;
            assert_eq!(found, expected, "{rule} {calls} at node {node}");
        }
    }
    finish(mesh).await;
}

/// A raw caller can name a verb in place of the route.
#[tokio::test(start_paused = true)]
async fn the_rules_of_a_route_hold_for_a_caller_that_knows_no_routes() {
    let mesh = serve(1, |_| web_with(echo(), shop())).await;
    apply(&mesh, r#"allow = [{ callers = "*", calls = "web/order" }]"#).await;
    let node = NodeRef::from(&mesh.node(CALLER));
    assert!(is_http_service(&node, "web"));
    let get = node.raw_method("web", "get(request: HttpRequest) -> HttpResponse", Codec::Protobuf, None);
    for (path, is_allowed) in [("/orders/7", true), ("/admin", false), ("/orders/%2e%2e%2fadmin", false)] {
        let length = u8::try_from(path.len()).unwrap();
        let arguments = [b"\x0a\x03GET\x12", &[length][..], path.as_bytes()].concat().into();
        let (result, _) = get.call(RawRequest { arguments, ..RawRequest::default() }, Default::default).await;
        assert_eq!(result.is_ok(), is_allowed, "{path}: {result:?}");
    }
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_rule_cuts_the_download_of_its_route() {
    let endless = async || endless(&Counter::default());
    let mesh = serve(1, move |_| web_with(Router::new().fallback(endless), shop())).await;
    let download = client(&mesh, CALLER).send(get("/report")).await.unwrap().into_body();
    apply(&mesh, r#"deny = [{ callers = "*", calls = "web/report" }]"#).await;
    assert_eq!(soon(download.bytes(usize::MAX)).await.unwrap_err().reason(), Reason::Refused);
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_limit_counts_each_spelling_of_its_route_and_no_other_route() {
    let mesh = serve(1, |_| web_with(echo(), shop())).await;
    apply(&mesh, r#"limit = [{ callers = "*", calls = "web/admin", per_instance = "1/min", burst = 2 }]"#)
        .await;
    let client = client(&mesh, CALLER);
    for (path, expected) in [("/admin", 200), ("/orders/../admin", 200), ("//admin", 429), ("/orders/7", 200)]
    {
        assert_eq!(status(&client, get(path)).await, expected, "{path}");
    }
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn the_policy_sets_the_timeout_of_a_route_before_that_of_its_verb() {
    let (mesh, _) = counting(shop(), 500 * SECOND, 200, "").await;
    apply(&mesh, "[service.web]\nmethod.get = { timeout = \"2s\" }\nmethod.report = { timeout = \"5m\" }")
        .await;
    for (line, seconds) in [("GET /report", 300), ("GET /orders/7", 2), ("POST /admin", 60)] {
        let start = Instant::now();
        let failure = client(&mesh, CALLER).send(request(line)).await.unwrap_err();
        assert_eq!(
            (failure.reason(), start.elapsed().as_secs()),
            (Reason::DeadlineExceeded, seconds),
            "{line}"
        );
    }
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn only_a_route_that_the_policy_lists_is_hedged() {
    let (mesh, runs) = counting(shop(), 40 * SECOND, 200, "").await;
    apply(&mesh, "[service.web]\nhedge = [\"order\"]").await;
    let client = client(&mesh, CALLER);
    assert_eq!((status(&client, get("/orders/7")).await, runs.get()), (200, 2));
    assert_eq!((status(&client, get("/report")).await, runs.get()), (200, 3));
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn statuses_are_retried_as_the_profile_says() {
    let on = |statuses: &str| statuses.parse().unwrap();
    let route = |method| Route::new("call").method(method).path("/");
    let with = |route| Profile::new().route(route);
    for (profile, line, (status_code, grpc), expected_runs) in [
        (shop(), "GET /", (500, ""), 2),
        (shop(), "GET /", (429, ""), 1),
        (shop().retry_on(on("none")), "GET /", (500, ""), 1),
        (shop().fail_on(on("502-504")), "GET /", (500, ""), 1),
        (shop().fail_on(on("429")), "GET /", (429, ""), 2),
        (shop().retry_on(on("404")), "GET /", (404, ""), 2),
        (shop().retry_on(on("503")), "POST /", (503, ""), 1),
        (with(route("GET").idempotent(false)), "GET /", (500, ""), 1),
        (with(route("GET").idempotent(false)).route("all=/*".parse().unwrap()), "GET /a/..", (500, ""), 1),
        (with(route("PUT").idempotent(true)), "PUT /", (503, ""), 2),
        (shop(), "POST /", (200, "14"), 1),
        (with(route("POST").idempotent(true)), "POST /", (200, "14"), 2),
        (with(route("POST").idempotent(true).retry_on(on("ABORTED"))), "POST /", (200, "10"), 2),
    ] {
        let (mesh, runs) = counting(profile.clone(), Duration::ZERO, status_code, grpc).await;
        let found = (status(&client(&mesh, CALLER), request(line)).await, runs.get());
        assert_eq!(found, (status_code, expected_runs), "{line} {grpc}: {profile:?}");
        finish(mesh).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_get_that_is_not_idempotent_runs_once_although_its_instance_crashes() {
    let callback = Route::new("callback").method("GET").path("/callback").idempotent(false);
    let (mesh, runs) = counting(shop().route(callback), 20 * SECOND, 200, "").await;
    let client = client(&mesh, CALLER);
    let (statuses, ()) = tokio::join!(join_all((0..8).map(|_| status(&client, get("/callback")))), async {
        sleep(SECOND).await;
        mesh.crash(SERVER);
    });
    assert!(statuses.contains(&502) && runs.get() == 8, "{statuses:?}, {} runs", runs.get());
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_canary_whose_grpc_streams_end_with_errors_is_aborted() {
    for (code, state) in
        [("13", CanaryState::Aborted), ("5", CanaryState::Aborted), ("0", CanaryState::Promoted)]
    {
        let mesh = serve(2, move |node| {
            let (version, code) = if node == SERVER { ("1", "0") } else { ("2", code) };
            let stream = move || async move {
                let trailers =
                    HeaderMap::from_iter([("grpc-status".parse().unwrap(), code.parse().unwrap())]);
                let body = frames(vec![Frame::data(pattern(INLINE + 1)), Frame::trailers(trailers)]);
                ([("content-type", "application/grpc")], body)
            };
            web(Router::new().fallback(stream)).version(version)
        })
        .await;
        assert_eq!(judge(&mesh).await, state, "{code}");
        finish(mesh).await;
    }
}

#[tokio::test(start_paused = true)]
async fn instances_with_different_routes_share_the_requests() {
    let mesh = serve(2, |node| {
        let profile = if node == SERVER { shop() } else { Profile::new() };
        web_with(Router::new().fallback(move || async move { node.to_string() }), profile)
    })
    .await;
    let client = client(&mesh, CALLER);
    let bodies = join_all((0..40).map(|_| fetch(&client, get("/orders/7")))).await;
    assert!(["1", "2"].iter().all(|node| bodies.contains(&Ok(Bytes::from(*node)))), "{bodies:?}");
    apply(&mesh, r#"deny = [{ callers = "*", calls = "web/order" }]"#).await;
    assert_eq!(join_all((0..10).map(|_| status(&client, get("/orders/7")))).await, [403; 10]);
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_gateway_passes_a_route_that_one_instance_lacks_and_another_has_renamed() {
    let mesh = serve(3, |node| {
        let renamed = Profile::new().route("renamed=/orders/*".parse().unwrap());
        let profile = [shop(), Profile::new(), renamed][node - 1].clone();
        web_with(Router::new().fallback(move || async move { node.to_string() }), profile)
    })
    .await;
    let client = client(&mesh, CALLER);
    for _ in 0..20 {
        let mut request = get("/orders/7");
        let methods = client.restrict(&mut request, |method| method == "get:order").await;
        assert_eq!(Vec::from_iter(methods.iter()), ["get:order"]);
        assert_ne!(fetch(&client, request).await.unwrap(), "3");
    }
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_renamed_service_keeps_its_routes() {
    let mesh = serve(1, |_| qmesh_http::server_with("first", echo(), shop()).unwrap().named("web")).await;
    let methods = client(&mesh, CALLER).restrict(&mut get("/admin"), |_| true).await;
    assert_eq!(Vec::from_iter(methods.iter()), ["get:admin"]);
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn an_instance_refuses_a_route_that_a_gateway_has_not_checked() {
    let mesh = serve(1, |_| web_with(echo(), shop())).await;
    let (client, mut request) = (client(&mesh, CALLER), get("/other"));
    client.restrict(&mut request, |_| true).await;
    *request.uri_mut() = "/admin".parse().unwrap();
    assert_eq!(status(&client, request).await, StatusCode::SERVICE_UNAVAILABLE);
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_thousand_routes_have_their_own_names() {
    let route = |number| Route::new(format!("r{number}")).path(format!("/api/{number}/{{id}}"));
    let mesh =
        serve(1, move |_| web_with(echo(), (0..1000).map(route).fold(Profile::new(), Profile::route))).await;
    apply(&mesh, r#"deny = [{ callers = "*", calls = "web/r999" }]"#).await;
    let client = client(&mesh, CALLER);
    for number in 0..1000 {
        let expected = if number == 999 { 403 } else { 200 };
        assert_eq!(status(&client, get(&format!("/api/{number}/7"))).await, expected);
    }
    finish(mesh).await;
}

fn request(line: &str) -> Request {
    let (method, path) = line.split_once(' ').unwrap();
    Request::builder().method(method).uri(path).body(Body::empty()).unwrap()
}
