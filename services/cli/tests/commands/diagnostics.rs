//! `qmesh events`, `qmesh logs`, `qmesh history`, `qmesh doctor` and `qmesh tap`.

use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::host::{Host, ProcessOutput, names};

/// The events that a command printed as JSON.
fn events(run: &ProcessOutput) -> Vec<Value> {
    run.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn has_event(events: &[Value], wanted: &Value) -> bool {
    let wanted = wanted.as_object().unwrap();
    events.iter().any(|event| wanted.iter().all(|(key, value)| event[key] == *value))
}

/// Waits until `qmesh events --follow -o json` prints an event with the `wanted` fields.
async fn wait_for_event(child: &mut crate::host::Subprocess, wanted: &Value) -> Value {
    loop {
        let line = child.read_line().await.expect("the command keeps running");
        let event: Value = serde_json::from_str(&line).unwrap();
        if has_event(std::slice::from_ref(&event), wanted) {
            return event;
        }
    }
}

#[tokio::test]
async fn logs_of_all_nodes_are_searched_and_followed() {
    let host = Host::new();
    let _dev = host.dev().await;
    let _first = host.start(&["serve", "clock.Clock", "--name", "a", "--log", "info"]).await;
    let mut follower = host.spawn(&["logs", "--follow", "-o", "json", "--node", "dev", "SERVICE_READY"]);
    wait_for_event(&mut follower, &json!({"node": "a", "level": "info"})).await;
    let _second = host.start(&["serve", "echo.Echo", "--name", "b", "--log", "info"]).await;
    wait_for_event(&mut follower, &json!({"node": "b", "target": "qmesh::event"})).await;

    let table = host.run(&["logs", "--node", "dev", "--of", "b", "-n", "1", "echo.Echo"]).await.stdout;
    assert!(table.contains("  b  INFO   qmesh::event  ") && table.lines().count() == 1, "{table}");
    assert_eq!(host.run(&["logs", "--level", "error", "--until", "1h"]).await.stdout, "");
    assert_eq!(host.run(&["logs", "--service", "echo.Ecoh"]).await.code, 2);
}

#[tokio::test]
async fn events_of_all_nodes_are_listed_and_followed() {
    let host = Host::new();
    let _dev = host.dev().await;
    let second = host.start(&["serve", "echo.Echo", "--name", "b"]).await;
    host.eventually(&["nodes"], |nodes| names(nodes, "name").len() == 2).await;
    host.eventually(&["nodes", "--node", "b"], |nodes| names(nodes, "name").len() == 2).await;

    let run = host.run(&["events", "-o", "json"]).await;
    let all = events(&run);
    assert_eq!(run.code, 0, "{run:?}");
    for wanted in [
        json!({"node": "dev", "event": "joined", "peer": "b", "id": second.summary["id"]}),
        json!({"node": "b", "event": "joined", "peer": "dev"}),
        json!({"node": "b", "event": "session_up", "peer": "dev", "path": "unix"}),
        json!({"node": "b", "event": "service_ready", "service": "echo.Echo"}),
    ] {
        assert!(has_event(&all, &wanted), "no {wanted} in {all:#?}");
    }
    let times: Vec<_> = all.iter().map(|event| event["unix_ms"].as_u64().unwrap()).collect();
    assert!(times.is_sorted(), "{times:?}");
    let filtered =
        events(&host.run(&["events", "-o", "json", "--kind", "joined", "--of", "b", "-n", "1"]).await);
    assert_eq!(filtered.len(), 1);
    let table = host.run(&["events", "--kind", "service_ready", "--service", "clock.Clock"]).await.stdout;
    assert!(table.ends_with("  dev  clock.Clock is ready\n") && table.lines().count() == 1, "{table}");

    let mut follower = host.spawn(&["events", "--follow", "-o", "json", "--node", "dev", "--of", "b"]);
    second.signal("KILL");
    second.exited().await;
    wait_for_event(&mut follower, &json!({"node": "dev", "event": "died", "peer": "b"})).await;
    // Event sequence numbers continue after the node's restart.
    let _again = host.start(&["serve", "echo.Echo", "--name", "b"]).await;
    let started = wait_for_event(&mut follower, &json!({"node": "b", "event": "started"})).await;
    let before = all.iter().filter(|event| event["node"] == "b").map(|event| event["seq"].as_u64().unwrap());
    assert!(started["seq"].as_u64() > before.max(), "{started}");
    follower.signal("INT");
    assert_eq!(follower.exited().await.code, 130);
}

#[tokio::test]
async fn the_history_has_answered_methods_and_deaths_but_no_invented_names() {
    let host = Host::new();
    let _dev = host.dev().await;
    let doomed = host.start(&["serve", "clock.Clock", "--name", "b"]).await;
    host.eventually(&["nodes", "--node", "dev"], |nodes| names(nodes, "name").len() == 2).await;
    assert_eq!(host.run(&["call", "--node", "dev", "echo.Echo/say", r#"{"text":"hi"}"#]).await.code, 0);
    assert_ne!(host.run(&["call", "--node", "dev", "echo.Echo/invented", "{}"]).await.code, 0);
    doomed.signal("KILL");
    doomed.exited().await;
    host.eventually(&["history", "--node", "dev"], |history| history["marks"][0]["kind"] == "died").await;
    let all = host.run(&["history", "--node", "dev"]).await.stdout;
    assert!(all.contains("echo.Echo") && all.contains("b died; it served clock.Clock"), "{all}");
    let one = host.run(&["history", "echo.Echo", "--since", "5m", "--node", "dev"]).await.stdout;
    assert!(one.lines().any(|line| line.split_whitespace().take(3).eq(["say", "1", "0"])), "{one}");
    assert!(!one.contains("invented") && !one.contains("died"), "{one}");
}

/// Calls `node` until `qmesh tap -o json` prints one of the calls.
async fn call_until_tapped(host: &Host, tap: &mut crate::host::Subprocess, node: &str) {
    let calls = async {
        loop {
            host.run(&["call", "echo.Echo/say", r#"{"text":"x"}"#, "--node", node]).await;
        }
    };
    tokio::pin!(calls);
    loop {
        let line = tokio::select! {
            line = tap.read_line() => line.expect("the tap keeps running"),
            () = &mut calls => unreachable!("the loop is endless"),
        };
        let call: Value = serde_json::from_str(&line).unwrap();
        if call["node"] == node {
            return;
        }
    }
}

#[tokio::test]
async fn events_and_tap_fail_over_when_their_node_dies() {
    let host = Host::new();
    let dev = host.dev().await;
    let mut events = host.spawn(&["events", "--follow", "-o", "json"]);
    let mut calls = host.spawn(&["tap", "echo.Echo", "-o", "json"]);
    let pinned_to_dev = host.spawn(&["events", "--follow", "--node", "dev", "-o", "json"]);
    // Wait until the first two commands are connected. They connect to `dev`, since no other node runs yet.
    wait_for_event(&mut events, &json!({"node": "dev", "event": "started"})).await;
    call_until_tapped(&host, &mut calls, "dev").await;
    let _second = host.start(&["serve", "echo.Echo", "--name", "b"]).await;
    wait_for_event(&mut events, &json!({"node": "b", "event": "joined", "peer": "dev"})).await;
    dev.signal("KILL");
    dev.exited().await;
    wait_for_event(&mut events, &json!({"node": "b", "event": "died", "peer": "dev"})).await;
    call_until_tapped(&host, &mut calls, "b").await;
    for follower in [events, calls] {
        follower.signal("INT");
        let run = follower.exited().await;
        assert!(run.stderr.contains("; asking b instead"), "{run:?}");
    }
    let run = pinned_to_dev.exited().await;
    assert!(run.code == 1 && run.stderr.contains("dev gave no answer"), "{run:?}");
}

#[tokio::test]
async fn doctor_passes_a_healthy_mesh_and_reports_an_unreachable_seed() {
    let host = Host::new();
    let _dev = host.dev().await;
    let second = host.start(&["serve", "echo.Echo", "--name", "b"]).await;
    // Wait for both nodes, since `doctor` may connect to either.
    for node in ["b", "dev"] {
        host.eventually(&["nodes", "--node", node], |nodes| names(nodes, "name").len() == 2).await;
    }
    // CLI usage errors must not produce findings.
    for [method, arguments] in
        [["no.Such/say", "{}"], ["echo.Echo/nothing", "{}"], ["echo.Echo/say", r#"{"text":1}"#]]
    {
        assert_ne!(host.run(&["call", method, arguments, "--timeout", "1s"]).await.code, 0);
    }
    let healthy = host.run(&["doctor"]).await;
    assert_eq!(
        (healthy.code, healthy.stdout.as_str()),
        (0, "2 nodes checked, nothing is wrong\n"),
        "{healthy:?}"
    );
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(healthy.stderr, format!("qmesh {version} on 2 nodes\n"));
    assert_eq!(host.json(&["doctor"]).await["versions"][version].as_array().map(Vec::len), Some(2));
    host.eventually(&["doctor", "--paths"], |report| names(&report["paths"], "path") == ["unix", "unix"])
        .await;
    let paths = host.run(&["doctor", "--paths"]).await;
    assert!(paths.stdout.starts_with("b talks to dev over unix\ndev talks to b over unix\n"), "{paths:?}");
    second.signal("TERM");
    assert_eq!(second.exited().await, 0);

    let _third = host.start(&["serve", "echo.Echo", "--name", "c", "--seed", "quic://127.0.0.1:9"]).await;
    host.eventually(&["nodes", "--node", "c"], |nodes| names(nodes, "name").len() == 2).await;
    let has_findings = |found: &Value| found["findings"].as_array().is_some_and(|found| !found.is_empty());
    let (code, found) = host.eventually_with_code(&["doctor"], has_findings).await;
    assert_eq!((code, &found["nodes"]), (1, &json!(["c", "dev"])), "{found:#}");
    let [finding] = &found["findings"].as_array().unwrap()[..] else { panic!("{found:#}") };
    assert_eq!(
        (&finding["kind"], &finding["severity"], &finding["about"]),
        (&json!("unreachable"), &json!("warning"), &json!("the seed quic://127.0.0.1:9"))
    );
    let table = host.run(&["doctor"]).await;
    assert!(
        table.stdout.starts_with("warning  the seed quic://127.0.0.1:9 cannot be reached from c: "),
        "{table:?}"
    );
    assert!(table.stdout.ends_with("\n2 nodes checked, 1 finding\n"), "{table:?}");
}

#[tokio::test]
async fn a_node_prints_its_metrics_url() {
    let host = Host::new();
    let dev = host.start(&["dev", "--no-mdns", "--metrics", "0"]).await;
    let url = dev.summary["metrics"].as_str().unwrap();
    let address = url.strip_prefix("http://").unwrap().strip_suffix("/metrics").unwrap();
    let fetch = async |method| {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = format!("{method} /metrics HTTP/1.1\r\nhost: here\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    };
    let response = fetch("GET").await;
    assert!(response.starts_with("HTTP/1.1 200") && response.contains("qmesh_service_ready"), "{response}");
    let head = fetch("HEAD").await;
    assert!(head.starts_with("HTTP/1.1 200") && head.ends_with("\r\n\r\n"), "{head}");
    let refused = fetch("POST").await;
    assert!(
        refused.starts_with("HTTP/1.1 405") && refused.to_lowercase().contains("allow: get, head"),
        "{refused}"
    );
    assert!(host.start(&["serve", "echo.Echo"]).await.summary.get("metrics").is_none());
}
