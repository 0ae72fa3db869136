//! What a console may do, without a credential and under rules that name only the methods behind its pages.

use std::fs;

use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::host::{Host, NodeProcess};

/// Posts JSON to the server with this URL, and returns the HTTP response.
pub(crate) async fn post(url: &Value, path: &str, headers: &str, body: &Value) -> String {
    let (address, body) = (url.as_str().unwrap().split('/').nth(2).unwrap(), body.to_string());
    let request = format!(
        "POST {path} HTTP/1.1\r\nhost: {address}\r\ncontent-type: application/json\r\n{headers}content-length: {}\r\n\
         connection: close\r\n\r\n{body}",
        body.len()
    );
    let (mut stream, mut response) = (TcpStream::connect(address).await.unwrap(), String::new());
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

/// Makes a call through a node's console, and returns the HTTP response.
pub(crate) async fn call_in_console(
    node: &NodeProcess,
    service: &str,
    method: &str,
    arguments: Value,
) -> String {
    let call = json!({ "service": service, "method": method, "arguments": arguments, "timeout_ms": 20_000 });
    post(&node.summary["console"], "/api/ask", "", &json!({ "call": call })).await
}

#[tokio::test]
async fn a_console_without_a_token_deletes_state_only_after_an_opt_in() {
    const OWNER: &str = "state.replica.MapOwner";
    let host = Host::new();
    let maps = host.start(&["map", "serve", "--name", "maps", "--console", "0"]).await;
    host.eventually(&["map", "set", "flags", "beta", "1"], |_| true).await;
    let stuck =
        |discards| json!({ "key": "flags", "id": "x", "discards": discards, "only_if_active": false });
    for (method, arguments, is_refused) in [
        ("delete", json!({ "key": "flags" }), true),
        ("Delete", json!({ "key": "flags" }), true),
        ("discard", json!({ "key": "flags", "id": "x", "only_if_active": false }), true),
        ("end_stuck", stuck(true), true),
        ("end_stuck", stuck(false), false),
    ] {
        let response = call_in_console(&maps, OWNER, method, arguments).await;
        assert_eq!(response.contains("--console-deletes"), is_refused, "{method}: {response}");
    }
    let calls =
        json!([{ "node": "maps", "service": OWNER, "method": "delete", "arguments": { "key": "flags" } }]);
    let each = json!({ "call_each": { "calls": calls, "timeout_ms": 20_000 } });
    assert!(post(&maps.summary["console"], "/api/ask", "", &each).await.contains("--console-deletes"));
    assert_eq!(host.json(&["map", "get", "flags", "beta"]).await["value"], 1);

    let ops = host.start(&["serve", "echo.Echo", "--console", "0", "--console-deletes"]).await;
    let response = call_in_console(&ops, OWNER, "delete", json!({ "key": "flags" })).await;
    assert!(response.ends_with(r#"{"value":null}"#), "{response}");
}

#[tokio::test]
async fn rules_for_the_underlying_methods_open_their_pages_and_no_more() {
    let host = Host::new();
    let rules = r#"
        [[allow]]
        callers = ["node/*", "client/cli"]
        calls = ["*"]

        [[allow]]
        callers = ["client/console"]
        calls = ["mailbox.Mailbox/overview", "topics.Topics/overview", "topics.Topics/publish", "topics.Topics/poll"]"#;
    fs::write(host.path().join("rules.toml"), rules).unwrap();
    let flags = ["--console", "0", "--authorize", "rules.toml", "--trust-console", "node/post"];
    let post = host.start(&[&["mailbox", "serve", "--name", "post"], &flags[..]].concat()).await;
    host.eventually(&["mailbox", "send", "bob", "invoice 7"], |_| true).await;
    host.json(&["policy", "apply", "rules.toml"]).await;
    let open = |path: &[&str]| json!({ "request": { "path": path } });
    for (service, method, arguments, expected) in [
        ("mailbox.Inspect", "inspect", open(&[]), "bob"),
        ("mailbox.Inspect", "inspect", open(&["bob"]), "call mailbox.Mailbox/peek"),
        ("mailbox.Inspect", "purge", json!({ "mailbox": "bob" }), "may not call"),
        ("topics.Inspect", "inspect", open(&[]), "Subscribe to"),
        ("topics.Inspect", "publish", json!({ "topic": "a", "payload": "", "retain": false }), "Published"),
    ] {
        let response = call_in_console(&post, service, method, arguments).await;
        assert!(response.contains(expected), "{service}/{method}: {response}");
    }
}
