//! The heads of requests and responses, and the names and addresses of services.

use std::convert::Infallible;

use axum::{
    Router,
    body::Body,
    extract::Request,
    response::{AppendHeaders, Response},
    routing::any,
};
use http::{Method, StatusCode, Uri};
use qmesh::{
    Caller, Codec, NodeRef, Outcome, Reason,
    raw::{RawBody, RawRequest},
    testing::Mesh,
};
use qmesh_http::{Client, ParseUrlError, ServerUrl, is_http_service, problem};
use qmesh_test_support::{golden, wait::until};
use tower::{ServiceExt as _, service_fn};

use crate::fixture::*;

#[qmesh::service(name = "tests.Shelf")]
trait Shelf {
    async fn get(&self);
}

impl Shelf for Counter {
    async fn get(&self) {
        self.add(1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_router_answers_a_tower_client_with_any_method_and_status() {
    let describe = async |method: Method, uri: Uri| {
        (AppendHeaders([("set-cookie", "a=1"), ("set-cookie", "b=2")]), format!("{method} {uri}"))
    };
    let broken = async || (StatusCode::INTERNAL_SERVER_ERROR, pattern(LONG));
    let router = Router::new().route("/orders/{id}", any(describe)).route("/broken", any(broken));
    let mesh = serve(1, move |_| web(router.clone())).await;
    for node in [CALLER, SERVER] {
        let (client, target) = (client(&mesh, node), "/orders/a%2Fb?x=1&x=%20");
        for method in ["GET", "HEAD", "OPTIONS", "POST", "PUT", "PATCH", "DELETE", "PROPFIND"] {
            let request = Request::builder().method(method).uri(target).body(Body::empty()).unwrap();
            let (head, body) = client.clone().oneshot(request).await.unwrap().into_parts();
            let text = format!("{method} {target}");
            assert_eq!(Vec::from_iter(head.headers.get_all("set-cookie")), ["a=1", "b=2"]);
            assert_eq!(head.headers["content-length"], text.len().to_string());
            assert_eq!(body.bytes(100).await.unwrap(), if method == "HEAD" { "" } else { &text });
        }
        assert_eq!(client.send(get("/missing")).await.unwrap().status(), 404);
        let response = client.send(get("/broken")).await.unwrap();
        assert_eq!(response.status(), 500);
        assert!(response.into_body().bytes(LONG).await.unwrap() == pattern(LONG));
    }
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn neither_side_can_forge_the_headers_of_the_mesh() {
    let mut script = Scripted::start().await;
    let for_ada = Client::on_behalf_of(&script.mesh.node(CALLER), "web", &Caller::outside("ada").unwrap());
    for (client, guest) in [(client(&script.mesh, CALLER), None), (for_ada, Some("client/ada"))] {
        let mut request = Request::get("/").header("connection", "qmesh-caller, x-hop");
        for name in ["qmesh-caller", "qmesh_caller", "qmesh-on-behalf-of", "qmesh-attachment", "x-hop"] {
            request = request.header(name, "forged");
        }
        let request = request.header("authorization", "Bearer own").body(Body::empty()).unwrap();
        let (response, headers) = tokio::join!(client.send(request), async {
            let (request, respond) = script.accept().await;
            let response = Response::builder().status(503).header("qmesh-outcome", "not_executed");
            respond.send(response.body(Body::empty()).unwrap()).unwrap();
            request.headers().clone()
        });
        assert!(headers.values().all(|value| value != "forged"), "{headers:?}");
        assert_eq!(headers["qmesh-caller"], "node/node-0");
        assert_eq!(headers.get("qmesh-on-behalf-of").map(|name| name.to_str().unwrap()), guest);
        assert_eq!(headers["authorization"], "Bearer own");
        assert!(!response.unwrap().headers().contains_key("qmesh-outcome"));
    }
    finish(script.mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_key_that_is_not_ascii_reaches_the_server() {
    let mut script = Scripted::start().await;
    let client = client(&script.mesh, CALLER);
    let request = Request::get("/").header("qmesh-key", "Zürich".as_bytes()).body(Body::empty()).unwrap();
    let (response, key) = tokio::join!(client.send(request), async {
        let (request, respond) = script.accept().await;
        respond.send(Response::new(Body::empty())).unwrap();
        request.headers().get("qmesh-key").cloned()
    });
    assert_eq!(response.unwrap().status(), 200);
    assert_eq!(key.as_ref().map(AsRef::as_ref), Some("Zürich".as_bytes()));
    finish(script.mesh).await;
}

#[tokio::test(start_paused = true)]
async fn the_calls_of_a_handler_inherit_its_deadline_and_trace() {
    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
    let mut script = Scripted::start().await;
    let (node, inner) = (NodeRef::from(&script.mesh.node(CALLER)), client(&script.mesh, CALLER));
    let front = qmesh_http::server("front", service_fn(move |_| inner.send(get("/")))).unwrap();
    let _served = node.serve(front).await.unwrap();

    let request = Request::get("/").header("traceparent", format!("00-{TRACE}-00f067aa0ba902b7-01"));
    let request = request.header("qmesh-timeout-ms", 3000).body(Body::empty()).unwrap();
    let client = Client::new(node, "front");
    let (response, headers) = tokio::join!(fetch(&client, request), async {
        let (request, respond) = script.accept().await;
        respond.send(Response::new("inner".into())).unwrap();
        request.headers().clone()
    });
    assert_eq!(response.unwrap(), "inner");
    let remaining: u32 = headers["qmesh-timeout-ms"].to_str().unwrap().parse().unwrap();
    assert!((2000..3000).contains(&remaining), "{remaining}");
    assert!(headers["traceparent"].to_str().unwrap().contains(TRACE), "{headers:?}");
    finish(script.mesh).await;
}

#[tokio::test(start_paused = true)]
async fn only_http_services_are_recognized_and_called() {
    let runs = Counter::default();
    let counted = runs.clone();
    let mesh = Mesh::builder().nodes(2).furnish(move |site, node| match (site.number(), counted.clone()) {
        (SERVER, counted) => node.serve(web(echo())).serve(ShelfServer::new(move || counted.clone())),
        _ => node,
    });
    let mesh = mesh.build().await;
    for node in mesh.nodes().iter().map(NodeRef::from) {
        until(5 * SECOND, || is_http_service(&node, "web")).await;
        for (name, status) in [("tests.Shelf", 502), ("missing", 503)] {
            assert!(!is_http_service(&node, name));
            let failure = fetch(&Client::new(&node, name), get("/")).await.unwrap_err();
            assert_eq!(problem(&failure).status(), status, "{failure}");
            assert_ne!(failure.outcome(), Outcome::Unknown);
        }
    }
    assert_eq!(runs.get(), 0);
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn an_invalid_request_is_not_sent() {
    let mesh = serve(1, |_| web(echo())).await;
    for (request, status) in [
        (Request::connect("web.mesh:80"), 400),
        (Request::get("/").header("qmesh-timeout-ms", "soon"), 400),
        (Request::get("/").header("cookie", "a".repeat(64 << 10)), 431),
    ] {
        let failure = fetch(&client(&mesh, CALLER), request.body(Body::empty()).unwrap()).await.unwrap_err();
        assert_eq!((failure.outcome(), problem(&failure).status().as_u16()), (Outcome::NotSent, status));
    }
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn the_golden_request_gets_the_golden_response_under_its_own_verb_only() {
    let created = service_fn(async |request: http::Request<qmesh_http::Body>| {
        assert_eq!(format!("{} {}", request.method(), request.uri()), "POST /a?b");
        let response = Response::builder().status(201).header("age", &request.headers()["age"]);
        Ok::<_, Infallible>(response.body(request.into_body()).unwrap())
    });
    let mesh = serve(1, move |_| qmesh_http::server("web", created).unwrap()).await;
    let call = async |verb: &str| {
        let signature = format!("{verb}(request: HttpRequest) -> HttpResponse");
        let method = NodeRef::from(&mesh.node(CALLER)).raw_method("web", &signature, Codec::Protobuf, None);
        let arguments = golden::vector("http", "http_request").into();
        Box::pin(method.call(RawRequest { arguments, ..RawRequest::default() }, Default::default)).await.0
    };
    let RawBody::Value(response) = call("post").await.unwrap().body else { panic!("a stream") };
    assert_eq!(response, golden::vector("http", "http_response"));
    let Err(qmesh::raw::RawError::Failed(failure)) = call("get").await else { panic!("it has run") };
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotExecuted, Reason::BadArguments));
    finish(mesh).await;
}

#[test]
fn a_server_url_has_only_a_scheme_a_host_and_a_port() {
    for (text, expected) in [
        ("http://127.0.0.1:8000", Ok(("127.0.0.1", 8000))),
        ("HTTP://LocalHost/", Ok(("localhost", 80))),
        ("h2c://[::1]:50051", Ok(("::1", 50051))),
        ("localhost:8000", Err(ParseUrlError::Form)),
        ("http://:8000", Err(ParseUrlError::Form)),
        ("https://localhost", Ok(("localhost", 443))),
        ("http+unix:///run/app.sock", Ok(("localhost", 80))),
        ("http+unix://app.sock", Err(ParseUrlError::Form)),
        ("http://localhost:0", Err(ParseUrlError::Port)),
        ("http://localhost:65536", Err(ParseUrlError::Port)),
        ("http://localhost/api", Err(ParseUrlError::Extra)),
        ("http://localhost/?a", Err(ParseUrlError::Extra)),
        ("http://ada@localhost", Err(ParseUrlError::Extra)),
    ] {
        let url = text.parse::<ServerUrl>();
        assert_eq!(url.as_ref().map(|url| (url.host(), url.port())).map_err(|why| *why), expected, "{text}");
    }
}
