//! What commands report about nodes that are dead, isolated or refused. A node is "shut out" if it has no
//! sessions because its handshakes are rejected.

use std::{net::SocketAddr, time::Duration};

use futures_util::future::join_all;
use qmesh_test_support::process::{ProcessOutput, signal};
use serde_json::Value;
use tokio::{
    net::{TcpListener, UdpSocket},
    time::{sleep, timeout},
};

use crate::host::{Host, NodeProcess, names};

/// The kinds of the findings of `qmesh doctor`.
fn kinds(report: &Value) -> Vec<String> {
    report.get("findings").map(|report| names(report, "kind")).unwrap_or_default()
}

/// Counts the events that `node` has reported whose kind is in `kinds`, a comma-separated list.
async fn count_events(host: &Host, node: &NodeProcess, kinds: &str) -> usize {
    let run = host.run(&["events", "--node", node.url(), "--kind", kinds, "-n", "1000", "-o", "json"]).await;
    assert_eq!(run.code, 0, "{run:?}");
    run.stdout.lines().filter(|line| line.contains(node.summary["node"].as_str().unwrap())).count()
}

#[tokio::test]
async fn a_killed_node_is_reported_as_gone_and_one_that_left_is_not() {
    let host = Host::new();
    let dev = host.dev().await;
    let [killed, left] = ["killed", "left"].map(|name| ["serve", "clock.Clock", "--name", name]);
    let (killed, left) = (host.start(&killed).await, host.start(&left).await);
    let nodes = ["nodes", "--node", dev.url()];
    host.eventually(&nodes, |nodes| names(nodes, "name").len() == 3).await;
    left.signal("TERM");
    assert_eq!(left.exited().await, 0);
    killed.signal("KILL");
    killed.exited().await;

    // JSON output lists only live nodes.
    host.eventually(&nodes, |nodes| names(nodes, "name") == ["dev"]).await;
    for command in [&["tree", "killed", "--node", dev.url()][..], &["nodes", "--node", "killed"]] {
        let run = host.run(command).await;
        assert_eq!(run.code, 3, "{run:?}");
        assert!(
            run.stderr.starts_with("error: killed stopped responding ") && run.stderr.contains(" ago\n"),
            "{run:?}"
        );
    }
    let (code, report) = host.eventually_with_code(&["doctor"], |report| !kinds(report).is_empty()).await;
    assert_eq!((code, kinds(&report)), (1, vec!["gone".to_owned()]), "{report:#}");
    assert!(report["findings"][0]["what"].as_str().unwrap().ends_with("it served clock.Clock"), "{report:#}");
    let table = host.run(&nodes).await.stdout;
    assert!(table.lines().any(|line| line.starts_with("killed ") && line.contains(" gone ")), "{table}");
    assert!(!table.contains("left"), "{table}");
    assert_eq!(kinds(&host.json(&["top"]).await), ["gone"]);

    for (name, expected) in
        [("dev", "dev is still a member"), ("left", "no node remembers a dead node `left`")]
    {
        let run = host.run(&["doctor", "--forget", name]).await;
        assert!(run.code == 2 && run.stderr.contains(expected), "{run:?}");
    }
    assert_eq!(host.run(&["doctor", "--forget", "killed"]).await.stdout, "1 node forgot killed\n");
    assert_eq!(host.run(&["doctor"]).await.stdout, "1 node checked, nothing is wrong\n");
}

#[tokio::test]
async fn doctor_detects_two_processes_with_one_certificate() {
    let host = Host::new();
    let hub = host.dev().await;
    assert_eq!(host.run(&["ca", "issue", "attic"]).await.code, 0);
    let start = async |data: &str| {
        let cert =
            ["serve", "clock.Clock", "--cert", "attic/attic.pem", "--data-dir", data, "--seed", hub.url()];
        host.start(&cert).await
    };
    let first = start("d1").await;
    host.eventually(&["nodes", "--node", hub.url()], |nodes| names(nodes, "name") == ["attic", "dev"]).await;
    assert_eq!(host.run(&["health", "--node", first.url()]).await.code, 0);
    let second = start("d2").await;
    let (code, report) = host
        .eventually_with_code(&["doctor", "--node", hub.url()], |report| {
            kinds(report).contains(&"same_key".into())
        })
        .await;
    assert_eq!(code, 1, "{report:#}");
    let (_, report) = host
        .eventually_with_code(&["doctor", "--node", first.url()], |report| kinds(report) == ["shut_out"])
        .await;
    assert!(report.to_string().contains("two processes use the certificate of attic"), "{report:#}");
    let health = host.run(&["health", "--node", first.url()]).await;
    assert_eq!(health.code, 1, "{health:?}");
    assert_eq!(host.run(&["health", "--node", second.url()]).await.code, 0);
    let sessions = count_events(&host, &first, "session_up").await;
    // Allow a few reconnects, since a pause of the machine closes sessions.
    assert!(sessions <= 6, "the node keeps reconnecting: {sessions}");
}

#[tokio::test]
async fn a_refused_node_is_unhealthy_but_an_isolated_node_is_healthy() {
    let (host, others) = (Host::new(), Host::new());
    let stranger = others.dev().await;
    let alone = host.start(&["serve", "echo.Echo", "--name", "alone", "--seed", "quic://127.0.0.1:9"]).await;
    assert_eq!(host.run(&["health", "--node", alone.url()]).await.code, 0);
    alone.signal("TERM");
    alone.exited().await;

    let refused = host.start(&["serve", "echo.Echo", "--name", "refused", "--seed", stranger.url()]).await;
    let report = host.eventually_with_code(&["doctor"], |report| kinds(report) == ["shut_out"]).await;
    assert_eq!(report.0, 1);
    let health = host.run(&["health", "--node", refused.url()]).await;
    assert_eq!(health.code, 1, "{health:?}");
    assert!(health.stderr.contains("the node is shut out: "), "{health:?}");
    assert_eq!(count_events(&host, &refused, "seed_silent").await, 1, "each reason is reported once");
    // The refusing node reports the refusal too.
    others.eventually_with_code(&["doctor"], |report| kinds(report) == ["refused"]).await;
    for (host, node) in [(&host, &refused), (&others, &stranger)] {
        let table = host.run(&["nodes", "--node", node.url()]).await.stdout;
        assert!(table.contains("\n1 node is refused by others: "), "{table}");
    }
}

/// The seed closes each connection before the handshake, as a node does while it shuts down.
#[tokio::test]
async fn a_peer_that_accepts_no_sessions_does_not_shut_a_node_out() {
    let (host, leaving) = (Host::new(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let seed = format!("tcp://{}", leaving.local_addr().unwrap());
    let checks = async {
        let node = host.start(&["serve", "echo.Echo", "--seed", &seed]).await;
        while count_events(&host, &node, "seed_silent").await == 0 {}
        let (_code, report) = host.eventually_with_code(&["doctor"], |_| true).await;
        assert_eq!(kinds(&report), ["unreachable"], "{report:#}");
        let health = host.run(&["health", "--node", node.url()]).await;
        assert_eq!(health.code, 0, "{health:?}");
    };
    let close_each = async {
        loop {
            drop(leaving.accept().await.unwrap());
        }
    };
    tokio::select! {
        ended = timeout(Duration::from_secs(60), checks) => ended.expect("the node dials its seed"),
        () = close_each => {}
    }
}

#[tokio::test]
async fn a_probe_that_is_paused_at_any_point_does_not_blame_the_node() {
    let host = Host::new();
    let node = host.dev().await;
    let address = node.url().trim_start_matches("quic://").parse().unwrap();
    // These cover the handshake and the queries.
    for output in join_all((1..=12).map(|datagram| probe_paused_at(&host, address, datagram))).await {
        assert_eq!(output.code, 0, "{output:?}");
    }
}

/// Runs `qmesh health` through a relay, which drops the command's datagram with this number and pauses it.
async fn probe_paused_at(host: &Host, node: SocketAddr, number: u32) -> ProcessOutput {
    let relay = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let health = host.spawn(&["health", "--node", &format!("quic://{}", relay.local_addr().unwrap())]);
    let id = health.id();
    let forward = async {
        let (mut datagram, mut sockets, mut count) = (vec![0; 65_536], Vec::new(), 0);
        loop {
            match relay.recv_from(&mut datagram).await.unwrap() {
                // The command's probe for a closed port.
                (0, _) => {}
                (length, from) if from == node => {
                    relay.send_to(&datagram[..length], sockets.last().unwrap()).await.unwrap();
                }
                (length, from) => {
                    // Each dial has its own socket. A late close from an earlier one must not divert the replies.
                    if !sockets.contains(&from) {
                        sockets.push(from);
                    }
                    count += 1;
                    if count == number {
                        signal(id, "STOP");
                        // Longer than the timeouts of the dial, the handshake and an idle session.
                        sleep(Duration::from_secs(6)).await;
                        signal(id, "CONT");
                    } else {
                        relay.send_to(&datagram[..length], node).await.unwrap();
                    }
                }
            }
        }
    };
    tokio::select! {
        output = health.exited() => output,
        () = forward => unreachable!("the relay does not end"),
    }
}

#[tokio::test]
async fn a_node_of_another_mesh_is_reported_as_refused_instead_of_unknown() {
    let host = Host::new();
    let _dev = host.dev().await;
    assert_eq!(host.run(&["ca", "init", "--mesh", "prod", "--dir", "prod"]).await.code, 0);
    assert_eq!(host.run(&["ca", "issue", "late", "--dir", "prod"]).await.code, 0);
    let _late = host.start(&["serve", "echo.Echo", "--cert", "late/late.pem"]).await;
    // Do not check the address in the message, since any of the node's addresses may respond first.
    let prefix = "error: late runs here, at ";
    let expected = ", but this command refused it: it belongs to mesh `prod`, we belong to `dev`\n";
    for command in [&["nodes", "--node", "late"][..], &["tree", "late"]] {
        let run = host.run(command).await;
        assert_eq!(run.code, 3, "{run:?}");
        assert!(run.stderr.starts_with(prefix) && run.stderr.contains(expected), "{run:?}");
        assert!(run.stderr.contains("--cert FILE"), "{run:?}");
    }
}

#[tokio::test]
async fn a_node_killed_before_others_started_is_reported_as_dead_instead_of_unknown() {
    let host = Host::new();
    let killed = host.start(&["serve", "echo.Echo", "--name", "killed"]).await;
    let expected = format!("error: killed ran here, at {}, and no longer answers\n", killed.url());
    killed.signal("KILL");
    killed.exited().await;
    let _dev = host.dev().await;
    for command in [&["nodes", "--node", "killed"][..], &["tree", "killed"]] {
        let run = host.run(command).await;
        assert_eq!(run.code, 3, "{run:?}");
        assert!(run.stderr.starts_with(&expected), "{run:?}");
    }
}

#[tokio::test]
async fn a_refused_node_is_counted_through_any_node() {
    let (host, others) = (Host::new(), Host::new());
    let dev = host.dev().await;
    let second = host.start(&["serve", "echo.Echo", "--name", "second"]).await;
    let _stranger = others.start(&["serve", "echo.Echo", "--name", "stranger", "--seed", second.url()]).await;
    host.eventually_with_code(&["doctor"], |report| kinds(report) == ["refused"]).await;
    let table = host.run(&["nodes", "--node", dev.url()]).await.stdout;
    assert!(table.contains("\n1 node is refused by others: "), "{table}");
}

#[tokio::test]
async fn load_exits_promptly_when_no_node_serves_its_service() {
    let host = Host::new();
    let load = host.start(&["load", "echo.Echo"]).await;
    let is_unserved = |report: &Value| kinds(report) == ["unserved"];
    let (_, report) = host.eventually_with_code(&["doctor"], is_unserved).await;
    assert_eq!(report["findings"][0]["what"], "load calls echo.Echo, which no node serves");
    let signalled_at = tokio::time::Instant::now();
    load.signal("TERM");
    let (code, printed) = load.wait_with_output().await;
    assert_eq!(code, 1, "{printed}");
    assert!(
        signalled_at.elapsed().as_secs() < 8,
        "the load waited for its calls to time out: {:?}",
        signalled_at.elapsed()
    );
}

#[tokio::test]
async fn a_tree_shows_no_session_with_a_node_that_has_left() {
    let host = Host::new();
    let dev = host.dev().await;
    let other = host.start(&["serve", "echo.Echo", "--name", "other"]).await;
    let tree = ["tree", "--node", dev.url()];
    let session = |tree: &Value| {
        let actors = tree.as_array().unwrap().iter();
        actors.clone().find(|actor| actor["path"] == "node/connection/other/session").cloned()
    };
    let up =
        host.eventually(&tree, |tree| session(tree).is_some_and(|actor| actor["connected"] == true)).await;
    assert_eq!(session(&up).unwrap()["state"], "running");
    other.signal("TERM");
    other.exited().await;
    host.eventually(&tree, |tree| session(tree).is_none()).await;
}
