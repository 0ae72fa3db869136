//! Requests that the console serves, and requests that it rejects.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    time::Duration,
};

use qmesh::{
    Authority, MemoryNetwork, Rules,
    diagnostics::{Console, ConsoleError, OpenConsole},
    prelude::*,
};
use qmesh_test_support::wait::within;

const TOKEN: &str = "a-token-of-some-length";
const NODES: &str = r#""nodes""#;

#[qmesh::service(name = "hall.Hall")]
trait Hall {
    #[idempotent]
    async fn who(&self, cx: &Context) -> String;
}

struct HallService;

impl Hall for HallService {
    async fn who(&self, cx: &Context) -> String {
        cx.caller().to_string()
    }
}

async fn node(rules: Option<Rules>) -> Node {
    let identity = Identity::issued_by(&Authority::ephemeral("home").expect("the CA is created"));
    let node = Node::builder("lobby").identity(identity).memory(&MemoryNetwork::new(1));
    let node = node.serve(HallServer::new(|| HallService));
    let node = match rules {
        Some(rules) => node.authorize_by(rules),
        None => node,
    };
    node.start().await.expect("the node starts")
}

fn loopback() -> SocketAddr {
    ([127, 0, 0, 1], 0).into()
}

/// A response: its status, its status line and headers in lower case, and its body.
struct HttpResponse(u16, String, String);

/// Sends a request, and blocks the thread until the response arrives.
fn exchange(console: &OpenConsole, request: &str) -> HttpResponse {
    let mut stream = TcpStream::connect(console.address()).expect("the console listens");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("the timeout is set");
    stream.write_all(request.as_bytes()).expect("the request is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("the console responds");
    let (head, body) = response.split_once("\r\n\r\n").expect("the response has a head");
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    HttpResponse(status.expect("the response has a status"), head.to_lowercase(), body.to_owned())
}

fn get(console: &OpenConsole, path: &str) -> HttpResponse {
    let host = console.address();
    exchange(console, &format!("GET {path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n"))
}

/// Posts `query` to the console's API, with the additional header lines `headers`.
fn ask(console: &OpenConsole, query: &str, headers: &str) -> HttpResponse {
    let (host, length) = (console.address(), query.len());
    exchange(
        console,
        &format!(
            "POST /api/ask HTTP/1.1\r\nhost: {host}\r\ncontent-type: application/json\r\n{headers}content-length: {length}\r\n\
             connection: close\r\n\r\n{query}"
        ),
    )
}

/// This test blocks the node's only thread, so the console must respond while no task of the node runs.
#[tokio::test]
async fn the_console_responds_while_its_node_is_busy() {
    let node = node(None).await;
    let console = Console::at(loopback()).serve(&node).unwrap();
    assert_eq!(console.url(), format!("http://{}/", console.address()));
    let HttpResponse(status, head, body) = get(&console, "/");
    assert_eq!(status, 200);
    assert!(body.contains("<title>qmesh</title>"), "{body}");
    for directive in ["default-src 'none'", "frame-ancestors 'none'", "cache-control: no-store", "nosniff"] {
        assert!(head.contains(directive), "{directive} is missing: {head}");
    }
    let HttpResponse(status, head, body) = ask(&console, NODES, "");
    assert_eq!(status, 200, "{body}");
    assert!(head.contains("default-src 'none'") && body.contains(r#""name":"lobby""#), "{head}\n{body}");
    node.shutdown().await;
}

#[tokio::test]
async fn requests_that_the_page_would_not_make_are_rejected() {
    let node = node(None).await;
    let console = Console::at(loopback()).serve(&node).unwrap();
    assert_eq!(ask(&console, NODES, "origin: http://evil.example\r\n").0, 403);
    assert_eq!(ask(&console, "{}", "").0, 400);
    assert_eq!(ask(&console, r#"{"format_disk":{}}"#, "").0, 400);
    assert_eq!(get(&console, "/no-such-page").0, 404);
    let HttpResponse(status, head, _) = get(&console, "/api/ask");
    assert!(status == 405 && head.contains("allow: post"), "{head}");
    let foreign = exchange(&console, "GET / HTTP/1.1\r\nhost: evil.example\r\nconnection: close\r\n\r\n");
    assert_eq!(foreign.0, 403, "a foreign host name may be DNS rebinding");
    let host = console.address();
    let plain_text = format!(
        "POST /api/ask HTTP/1.1\r\nhost: {host}\r\ncontent-type: text/plain\r\ncontent-length: 7\r\nconnection: close\r\n\r\n{NODES}"
    );
    assert_eq!(exchange(&console, &plain_text).0, 415, "a cross-site form could send text/plain");
    let large = format!(
        "POST /api/ask HTTP/1.1\r\nhost: {host}\r\ncontent-type: application/json\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        64 << 20
    );
    assert_eq!(exchange(&console, &large).0, 413, "64 MiB exceed the body limit");
    node.shutdown().await;
}

#[tokio::test]
async fn head_is_served_and_other_methods_get_an_allow_header() {
    let node = node(None).await;
    let console = Console::at(loopback()).serve(&node).unwrap();
    let host = console.address();
    let request_with = |method| {
        exchange(&console, &format!("{method} / HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n"))
    };
    let length =
        |head: &str| head.lines().find(|line| line.starts_with("content-length: ")).map(str::to_owned);
    let (HttpResponse(status, head, body), HttpResponse(_, get_head, _)) =
        (request_with("HEAD"), request_with("GET"));
    assert_eq!((status, &*body), (200, ""));
    assert!(length(&head).is_some() && length(&head) == length(&get_head), "{head}\n{get_head}");
    for method in ["PUT", "DELETE", "OPTIONS"] {
        let HttpResponse(status, head, _) = request_with(method);
        assert!(status == 405 && head.contains("allow: get, head"), "{method}: {head}");
    }
    node.shutdown().await;
}

#[tokio::test]
async fn a_reachable_console_requires_a_token_and_never_reveals_it() {
    let node = node(None).await;
    let everywhere: SocketAddr = ([0, 0, 0, 0], 0).into();
    assert!(matches!(Console::at(everywhere).serve(&node), Err(ConsoleError::NoToken(_))));
    for weak in ["", "short", "with white space in it", "über-lange-geheimnisse"] {
        let refused = Console::at(loopback()).token(weak).serve(&node);
        assert!(matches!(refused, Err(ConsoleError::WeakToken(_))), "{weak}");
    }
    let console = Console::at(everywhere).token(TOKEN).serve(&node).unwrap();
    assert!(!console.url().contains(TOKEN), "the URL may be logged, so it must not contain the token");
    assert_eq!(get(&console, "/").0, 200, "static pages need no token");
    let HttpResponse(status, head, _) = ask(&console, NODES, "");
    assert!(status == 401 && head.contains("www-authenticate: bearer"), "{head}");
    assert_eq!(ask(&console, NODES, "authorization: Bearer another-token-of-some\r\n").0, 401);
    for scheme in ["Bearer", "bearer"] {
        assert_eq!(ask(&console, NODES, &format!("authorization: {scheme} {TOKEN}\r\n")).0, 200, "{scheme}");
    }
    node.shutdown().await;
}

#[tokio::test]
async fn an_address_that_is_taken_is_an_error() {
    let node = node(None).await;
    let taken = TcpListener::bind(loopback()).unwrap();
    let refused = Console::at(taken.local_addr().unwrap()).serve(&node);
    assert!(matches!(refused, Err(ConsoleError::Bind { .. })), "{refused:?}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_console_calls_as_a_client_that_rules_can_deny() {
    let call = r#"{"call":{"service":"hall.Hall","method":"who","arguments":{},"timeout_ms":5000}}"#;
    let unrestricted = node(None).await;
    let console = Console::at(loopback()).serve(&unrestricted).unwrap();
    assert_eq!(ask(&console, call, "").2, r#"{"value":"client/console"}"#);
    unrestricted.shutdown().await;

    let restricted = node(Some(Rules::new().allow(["node/*"], ["*"]).unwrap())).await;
    let console = Console::at(loopback()).serve(&restricted).unwrap();
    let refused = ask(&console, call, "").2;
    assert!(refused.contains("NotExecuted") && refused.contains("client/console"), "{refused}");
    restricted.shutdown().await;
}

#[tokio::test]
async fn the_console_fails_after_shutdown_and_closes_when_dropped() {
    let node = node(None).await;
    let console = Console::at(loopback()).serve(&node).unwrap();
    let address = console.address();
    node.shutdown().await;
    assert_eq!(ask(&console, NODES, "").0, 503, "the console reports that its node has stopped");
    drop(console);
    let is_free = || TcpListener::bind(address).is_ok();
    within(Duration::from_secs(30), "the console stops listening", is_free).await;
}
