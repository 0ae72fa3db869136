//! `qmesh top` and `qmesh tap`: live traffic.

use std::time::Duration;

use serde_json::Value;
use tokio::time::sleep;

use crate::host::Host;

fn row<'a>(rows: &'a Value, key: &str, name: &str) -> Option<&'a Value> {
    rows.as_array().unwrap().iter().find(|row| row[key] == name)
}

#[tokio::test]
async fn top_prints_a_snapshot_as_json() {
    let host = Host::new();
    let _dev = host.dev().await;
    let _second = host.start(&["serve", "echo.Echo", "--name", "b"]).await;
    host.eventually(&["nodes"], |nodes| nodes.as_array().unwrap().len() == 2).await;
    let load = async {
        loop {
            host.run(&["call", "echo.Echo/Say", r#"{"text":"x"}"#]).await;
            host.run(&["call", "echo.Echo/Fail", r#"{"reason":"x"}"#]).await;
        }
    };
    let wanted = |snapshot: &Value| {
        let echo = row(&snapshot["services"], "service", "echo.Echo");
        echo.is_some_and(|echo| {
            echo["rate"].as_f64() > Some(0.0)
                && echo["failed"]["service_error"].as_f64() > Some(0.0)
                && row(&echo["methods"], "method", "say").is_some()
                && echo["p99_us"].as_u64() > Some(0)
        })
    };
    let snapshot = tokio::select! {
        snapshot = host.eventually(&["top"], wanted) => snapshot,
        () = load => unreachable!("the loop is endless"),
    };
    let echo = row(&snapshot["services"], "service", "echo.Echo").unwrap();
    assert_eq!(echo["endpoints"].as_array().unwrap().len(), 2, "{snapshot}");
    let edge = row(&snapshot["edges"], "service", "echo.Echo").unwrap();
    assert!(edge["from"].as_str().unwrap().starts_with("client/"), "{snapshot}");
    assert_eq!(row(&snapshot["nodes"], "node", "b").unwrap()["sessions"][0]["peer"], "dev", "{snapshot}");
    assert_eq!(snapshot["deadlocks"], serde_json::json!([]));
}

#[tokio::test]
async fn top_needs_a_terminal() {
    let host = Host::new();
    let run = host.run(&["top"]).await;
    assert_eq!(run.code, 2, "{run:?}");
    assert!(run.stderr.contains("top -o json"), "{run:?}");
}

#[tokio::test]
async fn tap_prints_calls_live() {
    let host = Host::new();
    let _dev = host.start(&["dev", "--no-mdns", "--show-payloads"]).await;
    let mut tap = host.spawn(&["tap", "echo.Echo", "--payload", "-n", "2", "-o", "json"]);
    let mut table_tap = host.spawn(&["tap", "-n", "1"]);
    let load = async {
        loop {
            host.run(&["call", "echo.Echo/Say", r#"{"text":"hello"}"#]).await;
            sleep(Duration::from_millis(50)).await;
        }
    };
    let printed = async {
        (tap.read_line().await.unwrap(), tap.read_line().await.unwrap(), table_tap.read_line().await.unwrap())
    };
    let (first, second, line) = tokio::select! {
        printed = printed => printed,
        () = load => unreachable!("the loop is endless"),
    };
    let [first, second] = [first, second].map(|line| serde_json::from_str::<Value>(&line).unwrap());
    assert_eq!(
        (&first["method"], &first["node"], &first["status"]),
        (&"say".into(), &"dev".into(), &"ok".into())
    );
    assert_eq!(first["payload"]["text"], "hello", "{first}");
    assert!(second["seq"].as_u64() > first["seq"].as_u64());
    let cells: Vec<_> = line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect();
    let [trace, _at, "echo.Echo/say", "client/cli", "dev", _took, "ok"] = cells[..] else { panic!("{line}") };
    assert!(trace.len() == 12 && trace.chars().all(|c| c.is_ascii_hexdigit()), "{line}");
    assert_eq!(tap.exited().await.code, 0);
    assert_eq!(table_tap.exited().await.code, 0);
}

#[tokio::test]
async fn arguments_are_shown_only_if_the_node_allows_it() {
    let host = Host::new();
    let _dev = host.dev().await;
    let run = host.run(&["tap", "echo.Echo", "--payload"]).await;
    assert_ne!(run.code, 0, "{run:?}");
    assert!(run.stderr.contains("shows no arguments") && run.stderr.contains("omit --payload"), "{run:?}");
}
