//! `qmesh gateway`, and `--gateway` of the other commands that run a node.

use std::fs;

use qmesh_test_support::{process::STEP_TIMEOUT, wait::eventually};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::host::{Host, NodeProcess};

const TOKEN: &str = "5f1c0e7a9b3d4e2f8a6c";

/// Makes an HTTP call, and returns the status and the body of the response.
async fn post(node: &NodeProcess, path: &str, token: Option<&str>, json: &str) -> (u16, String) {
    let bearer = token.map(|token| format!("authorization: Bearer {token}\r\n")).unwrap_or_default();
    let response = exchange(node, &format!("POST {path}"), &bearer, json).await;
    (response[9..12].parse().unwrap(), response.split_once("\r\n\r\n").unwrap().1.to_owned())
}

/// Sends a request such as `GET /` with more header lines, and returns the whole response.
pub(crate) async fn exchange(node: &NodeProcess, target: &str, headers: &str, json: &str) -> String {
    let address = node.summary["gateway"].as_str().unwrap().strip_prefix("http://").unwrap();
    let head = format!("host: {address}\r\nconnection: close\r\ncontent-type: application/json\r\n{headers}");
    let request = format!("{target} HTTP/1.1\r\n{head}content-length: {}\r\n\r\n{json}", json.len());
    let (mut stream, mut response) = (TcpStream::connect(address).await.unwrap(), String::new());
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

async fn say(node: &NodeProcess, token: Option<&str>) -> (u16, String) {
    post(node, "/echo.Echo/Say", token, r#"{"text":"hello"}"#).await
}

fn hello() -> (u16, String) {
    (200, "\"hello\"".to_owned())
}

#[tokio::test]
async fn a_dev_node_accepts_any_local_caller() {
    let host = Host::new();
    let dev = host.start(&["dev", "--no-mdns", "--gateway", "0"]).await;
    assert_eq!(say(&dev, None).await, hello());
    dev.signal("INT");
    assert_eq!(dev.exited().await, 0);
}

#[tokio::test]
async fn a_gateway_enforces_tokens_and_rules_and_counts_calls() {
    let host = Host::new();
    fs::write(host.path().join("tokens"), format!("billing {TOKEN}\n")).unwrap();
    let allow = "client/billing=echo.Echo/say";
    let gateway =
        host.start(&["gateway", "0", "--tokens", "tokens", "--gateway-allow", allow, "--metrics", "0"]).await;
    let _echo = host.start(&["serve", "echo.Echo"]).await;
    eventually(STEP_TIMEOUT, "the gateway finds the service", async || {
        say(&gateway, Some(TOKEN)).await == hello()
    })
    .await;
    assert_eq!(say(&gateway, None).await.0, 401);
    assert_eq!(post(&gateway, "/echo.Echo/Fail", Some(TOKEN), "{}").await.0, 403);

    let metrics = gateway.metrics().await;
    for (name, label) in [
        ("qmesh_gateway_calls_ended_total", "\"OK\""),
        ("qmesh_gateway_calls_ended_total", "\"PERMISSION_DENIED\""),
        ("qmesh_gateway_requests_refused_total", ""),
        ("qmesh_gateway_services", ""),
    ] {
        let has_value_one =
            |line: &str| line.starts_with(name) && line.contains(label) && line.ends_with(" 1");
        assert!(metrics.lines().any(has_value_one), "{name} {label}: {metrics}");
    }
}

#[tokio::test]
async fn a_gateway_publishes_an_exposed_server_and_counts_its_requests() {
    let host = Host::new();
    let words =
        "gateway 0 --gateway-http web,web=/api --gateway-allow web/get --without-proof anonymous --metrics 0";
    let gateway = host.start(&words.split(' ').collect::<Vec<_>>()).await;
    // The gateway's own port stands in for an HTTP server.
    let _web = host.start(&["expose", gateway.summary["gateway"].as_str().unwrap(), "--as", "web"]).await;
    for target in ["GET /web/qmesh/health", "GET /api/qmesh/health"] {
        eventually(STEP_TIMEOUT, target, async || {
            exchange(&gateway, target, "", "").await.ends_with("\nSERVING\n")
        })
        .await;
    }
    assert_eq!(post(&gateway, "/web", None, "").await.0, 403);
    let metrics = gateway.metrics().await;
    for (code, count) in [("\"OK\"", " 2"), ("\"PERMISSION_DENIED\"", " 1")] {
        let mut ended = metrics.lines().filter(|line| line.starts_with("qmesh_gateway_calls_ended_total"));
        assert!(ended.any(|line| line.contains(code) && line.ends_with(count)), "{code}: {metrics}");
    }
}

#[tokio::test]
async fn the_gateway_of_a_serving_node_uses_the_rules_of_that_node() {
    let host = Host::new();
    fs::write(host.path().join("rules.toml"), "[[allow]]\ncallers = [\"*\"]\ncalls = [\"echo.Echo/say\"]\n")
        .unwrap();
    let open = ["--gateway", "0", "--without-proof", "anonymous", "--authorize", "rules.toml"];
    let echo = host.start(&[&["serve", "echo.Echo"], &open[..]].concat()).await;
    assert_eq!(say(&echo, None).await, hello());
    assert_eq!(post(&echo, "/echo.Echo/Fail", None, "{}").await.0, 403);
    for command in ["mailbox", "topic"] {
        let node = host.start(&[&[command, "serve"], &open[..]].concat()).await;
        assert_eq!(post(&node, "/openapi.json", None, "").await.0, 405, "{command}");
    }
}

#[tokio::test]
async fn a_misconfigured_gateway_fails_to_start_with_a_hint() {
    let host = Host::new();
    fs::write(host.path().join("text"), "no certificate").unwrap();
    for (words, hint) in [
        ("gateway 0", "--gateway-allow 'shop.Cart/*'"),
        ("gateway 0 --gateway-allow shop.Cart/AddItem", "without capitals"),
        ("gateway 0 --gateway-allow * --gateway-origin shop.example", "is not an origin"),
        ("gateway 0 --gateway-allow * --gateway-cert text", "text: the key is not a PEM private key"),
        ("gateway 0 --gateway-allow * --gateway-contracts text", "text: "),
        ("gateway shop.example", "write a port, or IP:PORT"),
        ("serve echo.Echo --gateway-allow *", "add --gateway ADDRESS"),
        ("serve echo.Echo --gateway-http orders", "add --gateway ADDRESS"),
        ("gateway 0 --gateway-allow * --gateway-http graphql", "the gateway's own paths"),
        ("dev --no-mdns --gateway 0 --without-proof guest", "leave out --without-proof"),
    ] {
        let run = host.run(&words.split(' ').collect::<Vec<_>>()).await;
        assert!(run.code == 2 && run.stderr.contains(hint), "{words}: {run:?}");
    }
}
