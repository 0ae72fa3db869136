//! A panic in each lasting loop of a node is survived and reported. The loops are taken from `qmesh tree`.

use std::fs;

use qmesh::diagnostics::{ActorInfo, ActorState};
use qmesh_test_support::{process::STEP_TIMEOUT, wait::eventually};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::{
    gateway::exchange,
    host::{Host, NodeProcess},
};

/// Starts a node that panics at the path in the file `NAME.panic`.
async fn start(host: &Host, name: &str, command: &str) -> NodeProcess {
    let words: Vec<_> = command.split(' ').chain(["--name", name]).collect();
    host.start_with(&words, &[("__QMESH_INJECT_PANIC", &format!("{name}.panic")), ("RUST_BACKTRACE", "0")])
        .await
}

async fn inject(host: &Host, name: &str, path: &str) {
    let file = host.path().join(format!("{name}.panic"));
    fs::write(&file, path).unwrap();
    eventually(STEP_TIMEOUT, path, async || !file.exists()).await;
}

/// Waits until all actors of a node run, and `is_wanted` accepts them.
async fn tree(host: &Host, name: &str, is_wanted: impl Fn(&[ActorInfo]) -> bool) -> Vec<ActorInfo> {
    let parse = |tree: &Value| serde_json::from_value::<Vec<ActorInfo>>(tree.clone()).unwrap();
    let is_settled = |tree: &Value| {
        let actors = parse(tree);
        actors.iter().all(|actor| actor.state == ActorState::Running) && is_wanted(&actors)
    };
    parse(&host.eventually(&["tree", "--node", name], is_settled).await)
}

fn is_lasting_loop(actor: &ActorInfo) -> bool {
    match actor.kind.as_str() {
        "node" | "connection" | "session" | "channel" => false,
        // Only a service with entities has a loop of its own.
        "service" => actor.entities.is_some(),
        // The vital tasks of an idle service.
        "tasks" => ["/writer", "/membership", "/exchange"].iter().any(|name| actor.path.ends_with(name)),
        // These may end by themselves before their turn.
        _ => !["node/watchdogs", "node/gateway/replicas", "node/traffic-watch", "node/dead-nodes"]
            .contains(&actor.path.as_str()),
    }
}

/// Makes each loop of a node panic, and waits for its restart. The loops must include the `expected` names.
async fn panic_everywhere(host: &Host, name: &str, expected: &[&str]) -> Vec<String> {
    let has_all = |actors: &[ActorInfo]| {
        expected.iter().all(|name| actors.iter().any(|actor| actor.path.contains(name)))
    };
    let loops: Vec<_> = tree(host, name, has_all).await.into_iter().filter(is_lasting_loop).collect();
    for target in &loops {
        inject(host, name, &target.path).await;
        let is_back = |actor: &ActorInfo| {
            actor.path == target.path && actor.last_panic.is_some() && actor.tasks != Some(0)
        };
        // A vital task restarts its whole service, which would drop the next target before it has panicked.
        if target.path.starts_with("node/service/") {
            tree(host, name, |actors| actors.iter().any(is_back)).await;
        }
    }
    let has_panicked = |actor: &&ActorInfo| actor.last_panic.is_some() && is_lasting_loop(actor);
    tree(host, name, |actors| actors.iter().filter(has_panicked).count() == loops.len()).await;
    loops.into_iter().map(|actor| actor.path).collect()
}

async fn assert_reported(host: &Host, name: &str, paths: &[String]) {
    let doctor = host.run(&["doctor", "-o", "json"]).await;
    assert!(doctor.code == 1 && doctor.stdout.contains(": injected by a test"), "{doctor:?}");
    for path in paths {
        let finding = format!("{} on {name} panicked at runtime", path.trim_start_matches("node/"));
        assert!(doctor.stdout.contains(&finding), "{finding}: {doctor:?}");
    }
}

/// Calls the echo service on an open connection.
async fn say(stream: &mut TcpStream) {
    let head = "POST /echo.Echo/Say HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n";
    let request = format!("{head}content-length: 16\r\n\r\n{{\"text\":\"hello\"}}");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    while !response.contains("\"hello\"") {
        response.push(stream.read_u8().await.expect(&response).into());
    }
}

#[tokio::test]
async fn a_dev_node_survives_and_reports_a_panic_in_each_loop() {
    let host = Host::new();
    let dev = start(&host, "dev", "dev --no-mdns --mailboxes --gateway 0 --metrics 0").await;
    let url = dev.summary["gateway"].as_str().unwrap();
    let mut oldest = TcpStream::connect(url.trim_start_matches("http://")).await.unwrap();
    say(&mut oldest).await;
    let mut other = TcpStream::connect(url.trim_start_matches("http://")).await.unwrap();
    say(&mut other).await;
    host.json(&["mailbox", "send", "bob", "a letter"]).await;
    host.json(&["map", "set", "flags", "banner", "4711"]).await;

    let expected = [url, "gateway/catalog", "listener/console", "listener/metrics", "gossip", "/writer"];
    let mut paths = panic_everywhere(&host, "dev", &expected).await;
    inject(&host, "dev", "node/dead-nodes").await;
    paths.push("node/dead-nodes".to_owned());
    say(&mut oldest).await;
    let connections = format!("node/listener/{url}/connections");
    inject(&host, "dev", &connections).await;
    assert!(oldest.read_u8().await.is_err(), "one connection ends");
    say(&mut other).await;
    paths.push(connections);
    assert_reported(&host, "dev", &paths).await;

    assert!(exchange(&dev, "POST /echo.Echo/Say", "", r#"{"text":"new"}"#).await.ends_with("\"new\""));
    assert!(dev.get("/livez").await.starts_with("HTTP/1.1 200"));
    assert!(host.run(&["map", "get", "flags", "banner"]).await.stdout.contains("4711"));
    assert_eq!(host.run(&["mailbox", "fetch", "bob", "--as", "bob", "--raw"]).await.stdout, "a letter");
    // A new service reaches the gateway only through the listeners, gossip and the catalog.
    let _late = host.start(&["expose", url.trim_start_matches("http://"), "--as", "late"]).await;
    eventually(STEP_TIMEOUT, "the gateway finds a new service", async || {
        exchange(&dev, "POST /late/Missing", "", "{}").await.contains("late has no method")
    })
    .await;
    let console = dev.summary["console"].as_str().unwrap().split('/').nth(2).unwrap();
    let mut browser = TcpStream::connect(console).await.unwrap();
    browser.write_all(format!("GET / HTTP/1.1\r\nhost: {console}\r\n\r\n").as_bytes()).await.unwrap();
    let mut page = String::new();
    browser.read_to_string(&mut page).await.unwrap();
    assert!(page.starts_with("HTTP/1.1 200"), "{page}");
    drop(other);
    dev.signal("INT");
    assert_eq!(dev.exited().await, 0);
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_tunnels_and_other_ports_survive_a_panic_in_each_loop() {
    let host = Host::new();
    fs::write(host.path().join("tokens"), "billing 5f1c0e7a9b3d4e2f8a6c\n").unwrap();
    let dev = start(&host, "dev", "dev --no-mdns --gateway 0").await;
    let url = dev.summary["gateway"].as_str().unwrap();
    let _tunnel = start(&host, "db", &format!("expose {} --as db", url.trim_start_matches("http://"))).await;
    let _site = start(&host, "site", &format!("expose {url} --as site")).await;
    let _nats = start(&host, "nats", "topic serve --nats 0 --tokens tokens").await;
    let _qight = start(&host, "qight", "mailbox serve --qight 0 --on-stop keep").await;
    let ports = "--qtalk tcp://127.0.0.1:0 --gopherpipe 0 --without-proof anonymous --gateway-allow *";
    let _qtalk = start(&host, "qtalk", &format!("gateway 0 {ports}")).await;
    let mut forwarder = start(&host, "forward", "forward db").await;
    let port = forwarder.next().await;
    let address = port["address"].as_str().unwrap().trim_start_matches("tcp://");
    let mut open = TcpStream::connect(address).await.unwrap();
    for (name, expected) in [
        ("db", &["db/health", "db/connections"][..]),
        ("site", &["site/health"]),
        ("nats", &["listener/nats://", "callers/"]),
        ("qight", &["listener/qight://"]),
        ("qtalk", &["listener/qtalk", "listener/gopherpipe"]),
        ("forward", &["listener/forward+"]),
    ] {
        say(&mut open).await;
        panic_everywhere(&host, name, expected).await;
    }
    say(&mut open).await;
    say(&mut TcpStream::connect(address).await.unwrap()).await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "slow"]
async fn slow_up_keeps_one_process_per_copy_through_a_panic_in_each_loop() {
    use qmesh_test_support::wait::within;

    use crate::supervision::{pids, runs};

    let host = Host::new();
    fs::write(host.path().join("Procfile"), "web: sh web.sh").unwrap();
    fs::write(host.path().join("web.sh"), "echo $$ >> pids; exec sleep 300").unwrap();
    let up = start(&host, "up", "up --watch --no-mailboxes --no-replicas").await;
    let all_pids = || fs::read_to_string(host.path().join("pids")).unwrap();
    let running = || all_pids().lines().filter(|pid| runs(&pid.parse().unwrap())).count();
    pids(&host, 0).await;

    panic_everywhere(&host, "up", &["procfile", "watch", "store-registry", "program/web"]).await;
    within(STEP_TIMEOUT, "the program runs once", || running() == 1).await;
    fs::write(host.path().join("web.sh"), "echo $$ >> pids; touch changed; exec sleep 300").unwrap();
    within(STEP_TIMEOUT, "a change restarts it", || host.path().join("changed").exists()).await;
    assert_eq!(running(), 1, "{}", all_pids());
    up.signal("INT");
    assert_eq!(up.exited().await, 0);
    assert_eq!(running(), 0);
}
