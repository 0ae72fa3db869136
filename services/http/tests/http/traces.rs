//! What traces and taps show of a request, and the trace context that its server gets.

use std::time::Duration;

use axum::{Router, body::Body, extract::Request, http::StatusCode, response::Response};
use qmesh::{
    Config,
    diagnostics::{TapRequest, TraceFilter},
    testing::Mesh,
};

use crate::fixture::{CALLER, SERVER, Scripted, client, fetch, get, serve, web};

/// Responds with the status in the path.
fn statuses() -> Router {
    let status = |request: Request| request.uri().path()[1..].parse::<StatusCode>().unwrap();
    Router::new().fallback(move |request: Request| async move { status(request) })
}

/// Requests each status, and returns the status and the detail of each call in a tap.
async fn tapped(mesh: &Mesh, statuses: &[u16]) -> Vec<String> {
    let caller = mesh.node(CALLER);
    let request = TapRequest { service: "web".to_owned(), wait: Duration::ZERO, ..TapRequest::default() };
    caller.tap_with(request.clone()).await.unwrap();
    for status in statuses {
        fetch(&client(mesh, CALLER), get(&format!("/{status}?token=secret"))).await.unwrap();
    }
    let tap = caller.tap_with(request).await.unwrap();
    tap.calls.iter().map(|call| format!("{} {}", call.status, call.detail)).collect()
}

#[tokio::test(start_paused = true)]
async fn spans_and_taps_have_the_status_and_the_path_without_its_query() {
    let mesh = serve(1, |_| web(statuses())).await;
    let expected = ["ok GET /404: 404", "service_error GET /501: 501", "service_error GET /500: 500"];
    assert_eq!(tapped(&mesh, &[404, 501, 500]).await, expected);
    for node in [mesh.node(CALLER), mesh.node(SERVER)] {
        let calls = node.traces(&TraceFilter::default());
        let failed = calls.iter().find(|call| call.detail == "GET /500: 500").unwrap();
        assert!(!failed.is_ok());
        let spans = node.trace(&failed.trace);
        let attributes = &spans.iter().find(|span| span.detail == failed.detail).unwrap().attributes;
        assert_eq!(attributes["http.request.method"], "GET");
        assert_eq!(attributes["url.path"], "/500");
        assert_eq!(attributes["http.response.status_code"], 500);
        assert!(!format!("{:?}", node.trace("")).contains("secret"));
    }
}

#[tokio::test(start_paused = true)]
async fn no_path_is_shown_without_trace_causes() {
    let mut config = Config::local();
    config.trace_causes = Some(false);
    let mesh = Mesh::builder().nodes(2).config(config);
    let mesh =
        mesh.furnish(|site, node| if site.number() == SERVER { node.serve(web(statuses())) } else { node });
    let mesh = mesh.build().await;
    assert_eq!(tapped(&mesh, &[500]).await, ["service_error "]);
    for node in mesh.nodes() {
        let spans = node.trace("");
        assert!(!spans.is_empty() && !format!("{spans:?}").contains("/500"), "{spans:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_gets_no_sampling_decision_but_its_client_s_and_continues_the_trace() {
    const UNSAMPLED: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00";
    let mut script = Scripted::start().await;
    let mut headers_after = async |name: &str, value: &str| {
        let request = Request::get("/").header(name, value).body(Body::empty()).unwrap();
        let sending = client(&script.mesh, CALLER).send(request);
        let (_, headers) = tokio::join!(sending, async {
            let (request, respond) = script.accept().await;
            respond.send(Response::default()).unwrap();
            request.headers().clone()
        });
        let header = |name| headers.get(name).map(|value| value.to_str().unwrap().to_owned());
        (header("traceparent"), header("tracestate").unwrap())
    };
    let (parent, first) = headers_after("accept", "*/*").await;
    assert_eq!(parent, None);
    let (parent, second) = headers_after("tracestate", &first).await;
    assert_eq!(parent, None);
    assert!(first != second && first.split('-').next() == second.split('-').next(), "{first}, {second}");
    assert_eq!(headers_after("traceparent", UNSAMPLED).await.0.as_deref(), Some(UNSAMPLED));
}
