//! Streams on standard input and output.

use std::time::Duration;

use qmesh::{Identity, Node, Receiver, Sender, stream};
use qmesh_test_support::process::Subprocess;
use serde_json::{Value, json};
use tokio::{io::AsyncWriteExt as _, sync::watch, time::timeout};

use crate::host::Host;

/// The state of the test service's streams.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Observed {
    /// The numbers that `take` has received from callers.
    taken: Vec<u64>,
    /// How the caller's latest stream ended.
    end: Option<Result<(), String>>,
    /// How many streams have ended.
    end_count: u64,
    /// How many numbers `give` has sent.
    sent: u64,
    /// Whether the receiver of the service's stream was dropped.
    is_receiver_dropped: bool,
}

#[qmesh::service(name = "tests.Flow")]
trait Flow {
    async fn take(&mut self, numbers: Receiver<u64>) -> u64;
    async fn give(&self, cx: &qmesh::Context) -> Receiver<u64>;
    async fn hold(&self, numbers: Receiver<u64>) -> u64;
}

struct ObservedFlow(watch::Sender<Observed>);

impl Flow for ObservedFlow {
    async fn take(&mut self, mut numbers: Receiver<u64>) -> u64 {
        let end = loop {
            match numbers.recv().await {
                Ok(Some(number)) => self.0.send_modify(|observed| observed.taken.push(number)),
                Ok(None) => break Ok(()),
                Err(failure) => break Err(failure.detail().to_owned()),
            }
        };
        self.0
            .send_modify(|observed| (observed.end, observed.end_count) = (Some(end), observed.end_count + 1));
        self.0.borrow().taken.iter().sum()
    }

    async fn give(&self, cx: &qmesh::Context) -> Receiver<u64> {
        let (sender, receiver) = stream(4);
        let observed = self.0.clone();
        cx.spawn(async move { give_all(&sender, &observed).await });
        receiver
    }

    async fn hold(&self, numbers: Receiver<u64>) -> u64 {
        let _held = numbers;
        std::future::pending().await
    }
}

async fn give_all(sender: &Sender<u64>, observed: &watch::Sender<Observed>) {
    for number in 0.. {
        if sender.send(number).await.is_err() {
            observed.send_modify(|observed| observed.is_receiver_dropped = true);
            return;
        }
        observed.send_modify(|observed| observed.sent += 1);
    }
}

/// A host with two nodes: `flow` runs in the test's own process, and commands reach it through `dev`.
struct Fixture {
    host: Host,
    node: Node,
    observed: watch::Receiver<Observed>,
    _dev: crate::host::NodeProcess,
}

impl Fixture {
    async fn new() -> Self {
        let host = Host::new();
        let dev = host.dev().await;
        let (sender, observed) = watch::channel(Observed::default());
        let data_dir = host.path().join(".qmesh");
        let identity = Identity::dev(&data_dir).unwrap();
        let server = FlowServer::new(move || ObservedFlow(sender.clone()));
        let node =
            Node::builder("flow").identity(identity).data_dir(&data_dir).serve(server).start().await.unwrap();
        host.eventually(&["services", "--node", "dev"], |services| {
            services.to_string().contains("tests.Flow")
        })
        .await;
        Self { host, node, observed, _dev: dev }
    }

    /// Waits until the observed state satisfies `condition`.
    async fn until(&mut self, condition: impl Fn(&Observed) -> bool) {
        let wanted =
            timeout(Duration::from_secs(60), self.observed.wait_for(|observed| condition(observed))).await;
        drop(wanted.expect("the condition holds within a minute").unwrap());
    }
}

#[tokio::test]
async fn a_bidirectional_stream_is_interactive() {
    let host = Host::new();
    let _dev = host.dev().await;
    let _other = host.start(&["serve", "clock.Clock", "--name", "b"]).await;
    // Wait for discovery, or the command would print a notice that it is waiting for the service.
    host.eventually(&["services", "--node", "b"], |services| services.to_string().contains("echo.Echo"))
        .await;
    // The connected node either serves the method or forwards the call.
    for node in ["dev", "b"] {
        let mut child = host.spawn(&["call", "echo.Echo/Repeat", "--node", node]);
        for text in [r#""one""#, r#""two""#, "", r#""three""#] {
            child.write_line(text).await;
            if !text.is_empty() {
                assert_eq!(
                    child.read_line().await.as_deref(),
                    Some(text),
                    "{node}: each item is echoed immediately"
                );
            }
        }
        let run = child.exited().await;
        assert_eq!((run.code, run.stdout.as_str(), run.stderr.as_str()), (0, "", ""), "{node}: {run:?}");
        let counted = host.run_with_input(&["call", "echo.Echo/count", "--node", node], "\"a\"\n\"b\"").await;
        assert_eq!((counted.code, counted.stdout.as_str()), (0, "2\n"), "{node}: {counted:?}");
        let ticks =
            host.run(&["call", "clock.Clock/ticks", r#"{"every_ms":1,"count":3}"#, "--node", node]).await;
        assert_eq!((ticks.code, ticks.stdout.lines().count()), (0, 3), "{node}: {ticks:?}");
        for line in ticks.stdout.lines() {
            assert!(serde_json::from_str::<Value>(line).unwrap()["unix_ms"].is_i64(), "{line}");
        }
    }
}

#[tokio::test]
async fn services_lists_which_methods_have_streams() {
    let host = Host::new();
    let _dev = host.dev().await;
    let methods = host.json(&["services", "echo.Echo"]).await;
    let repeat = &methods[1];
    assert_eq!(
        *repeat,
        json!({
            "service": "echo.Echo", "name": "repeat", "signature": "repeat(texts: Receiver<String>) -> Receiver<String>",
            "one_way": false, "idempotent": false, "upload": true, "download": true,
        })
    );
    let unknown = host.run(&["services", "clock.Clok"]).await;
    assert!(
        unknown.code == 5 && unknown.stderr.contains("known services: clock.Clock, echo.Echo"),
        "{unknown:?}"
    );
    let table = host.run(&["services", "clock.Clock"]).await.stdout;
    let ticks = "ticks(every_ms: u64, count: Option<u64>) -> Receiver<Reading>  out\n";
    assert!(table.starts_with("METHOD") && table.contains(ticks), "{table}");
}

#[tokio::test]
async fn invalid_json_aborts_the_stream_and_reports_its_line() {
    let mut fixture = Fixture::new().await;
    let input = "1\n\n2\nthree\n4\n";
    let run = fixture.host.run_with_input(&["call", "tests.Flow/take", "--node", "dev"], input).await;
    assert_eq!(run.code, 2, "{run:?}");
    for fragment in
        ["line 4 of standard input is not JSON", "at column 2", "write JSON values", "the stream was aborted"]
    {
        assert!(run.stderr.contains(fragment), "`{fragment}` is not in {}", run.stderr);
    }
    fixture.until(|observed| observed.end.is_some()).await;
    let observed = fixture.observed.borrow().clone();
    assert_eq!(observed.taken, [1, 2]);
    let reason = observed.end.unwrap().unwrap_err();
    assert!(reason.contains("line 4 of standard input"), "the service receives the reason: {reason}");

    let run = fixture.host.run_with_input(&["call", "tests.Flow/take", "-", "--node", "dev"], "{}").await;
    assert!(run.code == 2 && run.stderr.contains("write the arguments on the command line"), "{run:?}");
    fixture.node.shutdown().await;
}

#[tokio::test]
async fn an_interrupted_call_is_cancelled_and_its_stream_is_aborted() {
    let mut fixture = Fixture::new().await;
    // `timeout` and service managers send SIGTERM.
    for (number, signal, code) in [(7, "INT", 130), (8, "TERM", 143)] {
        let mut child = fixture.host.spawn(&["call", "tests.Flow/take", "--node", "dev"]);
        child.write_line(&number.to_string()).await;
        fixture.until(|observed| observed.taken.last() == Some(&number)).await;
        child.signal(signal);
        assert_eq!(child.wait_for_exit().await.code, code);
        fixture
            .until(|observed| {
                observed.end.as_ref().is_some_and(|end| end.is_err() && observed.end_count == number - 6)
            })
            .await;
    }
    fixture.node.shutdown().await;
}

#[tokio::test]
async fn closing_the_output_cancels_the_call_without_an_error() {
    let mut fixture = Fixture::new().await;
    let mut child = fixture.host.spawn(&["call", "tests.Flow/give", "--node", "dev"]);
    for number in 0..3 {
        assert_eq!(child.read_line().await, Some(number.to_string()));
    }
    child.close_stdout();
    let run = child.wait_for_exit().await;
    assert_eq!((run.code, run.stderr.as_str()), (0, ""));
    fixture.until(|observed| observed.is_receiver_dropped).await;
    fixture.node.shutdown().await;
}

#[tokio::test]
async fn a_broken_stream_prints_its_items_and_the_error() {
    let host = Host::new();
    let _dev = host.dev().await;
    let far = host.start(&["serve", "clock.Clock", "--name", "far"]).await;
    host.eventually(&["nodes", "--node", "far"], |nodes| nodes.as_array().unwrap().len() == 2).await;
    let mut child =
        host.spawn(&["-o", "json", "call", "clock.Clock/ticks", r#"{"every_ms":20}"#, "--node", "far"]);
    for _ in 0..3 {
        let line: Value = serde_json::from_str(&child.read_line().await.unwrap()).unwrap();
        assert_eq!(line["node"], "far", "a node prefers its local instance");
    }
    far.signal("KILL");
    let run = child.wait_for_exit().await;
    assert_eq!(run.code, 7, "{run:?}");
    let report: Value = serde_json::from_str(&run.stderr).unwrap();
    assert_eq!(report["error"]["failure"]["outcome"], "Unknown", "{report}");
    assert!(report["error"]["hint"].as_str().unwrap().contains("the stream is not complete"), "{report}");
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_backpressure_works_in_both_directions() {
    let mut fixture = Fixture::new().await;
    // If the service does not read, the command stops reading its input.
    let mut child = fixture.host.spawn(&["call", "tests.Flow/hold", "--node", "dev"]);
    let taken = write_until_blocked(&mut child, "12345678").await;
    assert!(taken < 16 << 20, "{taken} bytes were read without a consumer");
    child.signal("INT");
    assert_eq!(child.wait_for_exit().await.code, 130);

    // If the output is not read, the service waits.
    let child = fixture.host.spawn(&["call", "tests.Flow/give", "--node", "dev"]);
    fixture.until(|observed| observed.sent > 10_000).await;
    let mut before = 0;
    loop {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let sent = fixture.observed.borrow().sent;
        if sent == before {
            break;
        }
        before = sent;
        assert!(sent < 5_000_000, "{sent} items were sent without a reader");
    }
    // The command handles the signal although it cannot print.
    child.signal("INT");
    assert_eq!(child.wait_for_exit().await.code, 130);
    fixture.until(|observed| observed.is_receiver_dropped).await;
    fixture.node.shutdown().await;
}

#[tokio::test]
async fn a_call_with_idle_streams_times_out() {
    let mut fixture = Fixture::new().await;
    let _clock = fixture.host.start(&["serve", "clock.Clock", "--name", "far"]).await;
    let lists_far_node = |services: &Value| services.to_string().contains("\"far\"");
    fixture.host.eventually(&["services", "--node", "dev"], lists_far_node).await;
    // A response stream with one tick, then none for an hour. The node `far` serves it directly, and the node
    // `flow` forwards it.
    for node in ["far", "flow"] {
        let arguments = r#"{"every_ms":3600000}"#;
        let run =
            fixture.host.run(&["call", "clock.Clock/ticks", arguments, "--idle", "3", "--node", node]).await;
        assert_eq!((run.code, run.stdout.lines().count()), (7, 1), "{node}: {run:?}");
        assert!(run.stderr.contains("no item was sent or received for 3s"), "{node}: {}", run.stderr);
    }
    // An idle upload is aborted, and the service is notified.
    let mut child = fixture.host.spawn(&["call", "tests.Flow/take", "--idle", "3", "--node", "dev"]);
    for number in 1..=10 {
        child.write_line(&number.to_string()).await;
        tokio::time::sleep(Duration::from_millis(400)).await;
    }
    let run = child.wait_for_exit().await;
    assert!(run.code == 7 && run.stderr.contains("no item was sent or received for 3s"), "{run:?}");
    fixture.until(|observed| observed.end.is_some()).await;
    let observed = fixture.observed.borrow().clone();
    assert!(
        observed.taken == [1, 2, 3, 4, 5, 6, 7, 8, 9, 10] && observed.end.unwrap().is_err(),
        "each item resets the idle timeout"
    );

    let run = fixture.host.run(&["call", "clock.Clock/now", "--idle", "1", "--node", "far"]).await;
    assert!(run.code == 2 && run.stderr.contains("has no streams"), "{run:?}");
    fixture.node.shutdown().await;
}

/// Writes lines until the command stops reading, and returns the number of bytes written.
async fn write_until_blocked(command: &mut Subprocess, line: &str) -> usize {
    let (lines, mut taken) = (format!("{line}\n").repeat(1000), 0);
    while let Ok(written) =
        timeout(Duration::from_secs(2), command.stdin().write(&lines.as_bytes()[taken % lines.len()..])).await
    {
        taken += written.unwrap();
    }
    taken
}
