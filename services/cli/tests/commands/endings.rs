//! How nodes and commands shut down on a signal.

use crate::host::{Host, names};

/// Whether the service `clock.Clock` is handling a call, according to the output of `qmesh tree`.
fn is_busy(tree: &serde_json::Value) -> bool {
    let clock = tree.as_array().unwrap().iter().find(|actor| actor["path"] == "node/service/clock.Clock");
    clock.is_some_and(|clock| clock["queue_depth"] == 1)
}

#[tokio::test]
async fn sigterm_lets_calls_in_flight_finish() {
    let host = Host::new();
    let dev = host.dev().await;
    let call = host.json(&["call", "clock.Clock/wait", r#"{"millis":10000}"#, "--timeout", "60s"]);
    let stop_node = async {
        host.eventually(&["tree"], is_busy).await;
        dev.signal("TERM");
        dev.exited().await
    };
    let (response, code) = tokio::join!(call, stop_node);
    assert_eq!(response["node"], "dev");
    assert_eq!(code, 0);
    assert!(!host.path().join(".qmesh/nodes/dev/address").exists(), "shutdown removes the address file");
}

/// Covers streams on both the serving node and a forwarding node.
#[tokio::test]
async fn sigterm_lets_streams_finish() {
    let host = Host::new();
    let dev = host.dev().await;
    let forwarder = host.start(&["serve", "echo.Echo", "--name", "between"]).await;
    host.eventually(&["services", "--node", "between"], |services| {
        services.to_string().contains("clock.Clock")
    })
    .await;
    let ticks = |node| {
        let arguments = r#"{"every_ms":100,"count":30}"#;
        let mut child = host.spawn(&["call", "clock.Clock/ticks", arguments, "--node", node]);
        async move {
            child.read_line().await.expect("a first tick");
            child
        }
    };
    let (direct, forwarded) = tokio::join!(ticks("dev"), ticks("between"));
    let mut endless = host.spawn(&["call", "clock.Clock/ticks", r#"{"every_ms":100}"#, "--node", "between"]);
    endless.read_line().await.expect("a first tick");
    forwarder.signal("TERM");
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    dev.signal("TERM");
    for child in [direct, forwarded] {
        let run = child.wait_for_exit().await;
        assert_eq!((run.code, run.stdout.lines().count()), (0, 29), "{run:?}");
    }
    let run = endless.wait_for_exit().await;
    assert_eq!((run.code, run.stderr.as_str()), (0, ""), "the clock finishes the stream");
    assert_eq!((dev.exited().await, forwarder.exited().await), (0, 0));
}

#[tokio::test]
async fn a_second_signal_stops_a_node_immediately() {
    let host = Host::new();
    let dev = host.dev().await;
    let call = host.run(&["call", "clock.Clock/wait", r#"{"millis":50000}"#, "--timeout", "50s"]);
    let stop_node = async {
        host.eventually(&["tree"], is_busy).await;
        dev.signal("INT");
        // Wait before the second signal, since signals merge if they arrive faster than they are handled.
        tokio::time::sleep(std::time::Duration::from_millis(300)).await;
        dev.signal("TERM");
        dev.exited().await
    };
    let (call, code) = tokio::join!(call, stop_node);
    assert_eq!(code, 130);
    assert_eq!(call.code, 7, "the outcome is unknown: {call:?}");
}

#[tokio::test]
async fn a_node_keeps_its_id_across_restarts() {
    let host = Host::new();
    let first = host.dev().await;
    let id = first.summary["id"].clone();
    first.signal("KILL");
    first.exited().await;
    let second = host.dev().await;
    assert_eq!(second.summary["id"], id);
    assert_eq!(names(&host.json(&["nodes"]).await, "name"), ["dev"]);
}
