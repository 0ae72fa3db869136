//! `qmesh load`: generating calls, and counting their outcomes.

use serde_json::{Value, json};

use crate::host::Host;

#[tokio::test]
async fn load_calls_at_its_rate_and_counts_the_outcomes() {
    let host = Host::new();
    let _dev = host.dev().await;
    let started = tokio::time::Instant::now();
    let load = host.start(&["load", "echo.Echo", "clock.Clock", "--rate", "100"]).await;
    assert_eq!(load.summary["node"], "load");
    host.eventually(&["nodes", "--node", "dev"], |nodes| nodes.to_string().contains("\"load\"")).await;
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    load.signal("TERM");
    let (least, most) = (200, (started.elapsed().as_millis() / 10 + 1).try_into().unwrap());
    let (code, printed) = load.wait_with_output().await;
    let outcomes: Value = serde_json::from_str(&printed).unwrap();
    assert_eq!((code, &outcomes["failed"], &outcomes["failures"]), (0, &json!(0), &json!({})), "{printed}");
    let answered = outcomes["answered"].as_u64().unwrap();
    assert!((least..=most).contains(&answered), "{answered} calls at 100 per second: not {least} to {most}");
}

#[tokio::test]
async fn load_reports_failed_calls() {
    let host = Host::new();
    let rules = "[[allow]]\ncallers = [\"client/cli\"]\ncalls = [\"*\"]\n";
    std::fs::write(host.path().join("rules.toml"), rules).unwrap();
    let _node_with_rules =
        host.start(&["serve", "echo.Echo", "--name", "b", "--authorize", "rules.toml"]).await;
    let load = host.start(&["load", "echo.Echo"]).await;
    host.eventually(&["services", "--node", "load"], |services| services.to_string().contains("echo.Echo"))
        .await;
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    load.signal("TERM");
    let (code, printed) = load.wait_with_output().await;
    let outcomes: Value = serde_json::from_str(&printed).unwrap();
    assert_eq!((code, &outcomes["answered"]), (1, &json!(0)), "{printed}");
    assert_eq!(outcomes["failures"]["NotExecuted: Refused"], outcomes["failed"], "{printed}");
}

#[tokio::test]
async fn load_reports_a_stall_as_a_missed_rate_and_as_latency() {
    let host = Host::new();
    let _server = host.start(&["serve", "echo.Echo", "--name", "b"]).await;
    let load = host.start(&["load", "echo.Echo", "--rate", "100"]).await;
    host.eventually(&["services", "--node", "load"], |services| services.to_string().contains("echo.Echo"))
        .await;
    load.signal("STOP");
    tokio::time::sleep(std::time::Duration::from_millis(1500)).await;
    load.signal("CONT");
    host.json(&["nodes", "--node", "load"]).await;
    load.signal("TERM");
    let (code, printed) = load.wait_with_output().await;
    let summary: Value = serde_json::from_str(&printed).unwrap();
    let rate = &summary["rate"];
    assert_eq!((code, &rate["missed"], &rate["requested"]), (0, &json!(true), &json!(100.0)), "{printed}");
    assert!(rate["late"].as_u64().unwrap() >= 100, "{printed}");
    // Hardly any call was in flight during the stall, so only latency from the schedule shows it.
    assert!(summary["latency_ms"]["p99"].as_f64().unwrap() >= 500.0, "{printed}");
}
