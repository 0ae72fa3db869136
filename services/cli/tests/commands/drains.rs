//! `qmesh drain` on nodes with mailboxes, topics and maps.

use serde_json::Value;

use crate::host::{Host, ProcessOutput};

/// Sends a message to each of six mailboxes through `north`. Returns how many that node stores.
async fn send(host: &Host) -> usize {
    let mut on_north = 0;
    for mailbox in (0..6).map(|number| format!("cli/{number}")) {
        let receipt = host.json(&["mailbox", "send", &mailbox, "hello", "--node", "north"]).await;
        on_north += usize::from(receipt["node"] == "north");
    }
    on_north
}

/// Whether there are two instances, and both have mailboxes.
fn are_spread(reports: &Value) -> bool {
    (0..2).all(|index| reports[index]["mailboxes"][0]["messages"].as_u64() > Some(0))
}

async fn mailboxes_and_subscribers_move(store: &[&str]) {
    let host = Host::new();
    let serve = async |name| host.start(&[&["mailbox", "serve", "--name", name], store].concat()).await;
    let (north, _south) = (serve("north").await, serve("south").await);
    send(&host).await;
    host.eventually(&["mailbox", "list"], are_spread).await;
    let mut subscriber =
        host.spawn(&["topic", "sub", "news", "--count", "1", "--node", "north", "-o", "json"]);
    subscriber.wait_for_stdout("subscribed").await;

    host.json(&["drain", "north"]).await;
    assert_eq!(send(&host).await, 0);
    host.json(&["backup", "monday", "--node", "north"]).await;
    assert_eq!(host.json(&["mailbox", "import", "--check", "monday/mailboxes.jsonl"]).await["messages"], 12);
    subscriber.wait_for_stdout("interrupted").await;
    subscriber.wait_for_stdout("subscribed").await;
    north.signal("TERM");
    assert_eq!(north.exited().await, 0);
    host.json(&["topic", "pub", "news", "moved"]).await;
    subscriber.wait_for_stdout("moved").await;

    let _north = serve("north").await;
    host.eventually(&["mailbox", "list"], |reports| reports[1].is_object()).await;
    assert_eq!(send(&host).await, 0);
    host.json(&["undrain", "north"]).await;
    host.eventually(&["mailbox", "list"], are_spread).await;
    assert_eq!(host.json(&["mailbox", "export", "all.jsonl"]).await["messages"], 18);
}

#[tokio::test]
async fn a_drain_moves_mailboxes_between_files() {
    mailboxes_and_subscribers_move(&[]).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn a_drain_moves_mailboxes_in_postgres() {
    let database = qmesh_test_support::postgres::Server::start();
    mailboxes_and_subscribers_move(&["--postgres", &database.url()]).await;
}

/// Drains one of two mailbox nodes, under a policy that allows only these callers.
async fn drain_if_only_allowed(callers: &str) -> ProcessOutput {
    let host = Host::new();
    let serve = async |name| host.start(&["mailbox", "serve", "--name", name]).await;
    let _nodes = (serve("north").await, serve("south").await);
    host.eventually(&["mailbox", "list", "--node", "north"], |reports| reports[1].is_object()).await;
    let policy = format!("[[allow]]\ncallers = \"{callers}\"\ncalls = \"*\"");
    std::fs::write(host.path().join("policy.toml"), policy).unwrap();
    host.json(&["policy", "apply", "policy.toml", "--node", "north"]).await;
    host.run(&["drain", "north", "--node", "north"]).await
}

#[tokio::test]
async fn a_drain_is_refused_if_the_policy_would_block_the_handover() {
    let run = drain_if_only_allowed("client/*").await;
    assert!(run.code == 1 && run.stderr.contains("mailbox.Mailbox/*"), "{run:?}");
}

#[tokio::test]
async fn a_drain_needs_no_rule_for_its_client() {
    let run = drain_if_only_allowed("node/*").await;
    assert!(run.code == 0 && run.stdout.contains("idle"), "{run:?}");
}

#[tokio::test]
async fn a_node_is_not_called_idle_if_the_mailbox_instances_cannot_be_asked() {
    let host = Host::new();
    let _north = host.start(&["mailbox", "serve", "--name", "north"]).await;
    let _west = host.start(&["serve", "echo.Echo", "--name", "west"]).await;
    host.eventually(&["policy", "status", "--node", "north"], |it| it["in_use"]["echo.Echo"].is_array())
        .await;
    let only_echo = "[[allow]]\ncallers = \"client/*\"\ncalls = \"echo.Echo/*\"";
    std::fs::write(host.path().join("policy.toml"), only_echo).unwrap();
    host.json(&["policy", "apply", "policy.toml", "--node", "north"]).await;
    let run = host.run(&["drain", "west", "--force", "--node", "north"]).await;
    assert!(run.stderr.contains("it may have mailboxes") && run.stdout.contains("has no calls"), "{run:?}");
}

#[tokio::test]
async fn the_last_instance_keeps_serving_its_mailboxes_and_the_drain_says_so() {
    let host = Host::new();
    let _north = host.start(&["mailbox", "serve", "--name", "north"]).await;
    host.json(&["mailbox", "send", "bob", "hello"]).await;
    let run = host.run(&["drain", "north", "--force", "--timeout", "1s"]).await;
    assert!(run.code == 9 && run.stderr.contains("hand over: 1; no other instance"), "{run:?}");
    host.json(&["mailbox", "send", "bob", "again"]).await;
}

#[tokio::test]
async fn the_only_instance_is_not_idle_after_a_restart_without_its_mailboxes() {
    let host = Host::new();
    let north = host.start(&["mailbox", "serve", "--name", "north"]).await;
    host.json(&["mailbox", "send", "bob", "hello"]).await;
    north.signal("TERM");
    north.exited().await;
    for (name, had_mailboxes) in [("north", true), ("south", false)] {
        let node = host.start(&["serve", "echo.Echo", "--name", name]).await;
        let run = host.run(&["drain", name, "--force", "--node", name]).await;
        assert_eq!(run.stderr.contains("keep its data"), had_mailboxes, "{run:?}");
        assert_eq!(run.stdout.contains("idle"), !had_mailboxes, "{run:?}");
        node.signal("TERM");
        node.exited().await;
    }
}

/// Sends `signal` to a node whose drain waits for a mailbox.
async fn lose_the_node_midway(signal: &str) {
    let host = Host::new();
    let north = host.start(&["mailbox", "serve", "--name", "north"]).await;
    host.json(&["mailbox", "send", "bob", "hello"]).await;
    let _south = host.start(&["serve", "echo.Echo", "--name", "south"]).await;
    let _west = host.start(&["serve", "echo.Echo", "--name", "west"]).await;
    let status = ["policy", "status", "--node", "south"];
    host.eventually(&status, |it| {
        it["in_use"]["mailbox.Mailbox"][0] == "north" && it["in_use"]["echo.Echo"][1].is_string()
    })
    .await;
    let drain = ["drain", "north", "--force", "--timeout", "6s", "--node", "south"];
    let (run, _north) = tokio::join!(host.run(&drain), async {
        host.eventually(&status, |it| it["busy"][0].is_object()).await;
        north.signal(signal);
        if signal != "TERM" {
            return north;
        }
        // The node returns without its mailboxes.
        north.exited().await;
        host.start(&["serve", "echo.Echo", "--name", "north"]).await
    });
    assert!(run.code == 9 && run.stderr.contains("keep its data"), "{signal}: {run:?}");

    if signal == "KILL" {
        host.eventually(&status, |it| it["absent"][0] == "north").await;
        let run = host.run(&drain).await;
        assert!(
            run.code == 0 && run.stdout.contains("not running") && !run.stdout.contains("idle"),
            "{run:?}"
        );
    }
}

#[tokio::test]
async fn a_drain_does_not_succeed_if_the_node_is_lost_with_its_mailboxes() {
    futures_util::future::join_all(["KILL", "STOP", "TERM"].map(lose_the_node_midway)).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn a_drain_succeeds_if_a_node_with_mailboxes_in_postgres_is_lost() {
    let (host, database) = (Host::new(), qmesh_test_support::postgres::Server::start());
    let serve =
        async |name| host.start(&["mailbox", "serve", "--name", name, "--postgres", &database.url()]).await;
    let (north, _south) = (serve("north").await, serve("south").await);
    let _west = host.start(&["serve", "echo.Echo", "--name", "west"]).await;
    let status = ["policy", "status", "--node", "south"];
    host.eventually(&status, |it| {
        it["in_use"]["mailbox.Mailbox"][1].is_string() && it["in_use"]["echo.Echo"].is_array()
    })
    .await;
    north.signal("STOP");
    host.json(&["drain", "north", "--force", "--timeout", "25s", "--node", "south"]).await;
}

#[tokio::test]
async fn a_node_that_runs_without_its_mailboxes_is_not_idle() {
    let host = Host::new();
    let serve = async |name| host.start(&["mailbox", "serve", "--name", name]).await;
    let (north, _south) = (serve("north").await, serve("south").await);
    let overview = ["call", "mailbox.Mailbox/overview", "--node", "south"];
    host.eventually(&overview, |it| [0, 1].iter().all(|n| it[n]["members"]["north"].is_object())).await;
    north.signal("KILL");
    north.exited().await;
    host.eventually(&["policy", "status", "--node", "south"], |it| it["absent"][0] == "north").await;
    host.eventually(&overview, |it| it[0]["away"][0] == "north").await;
    let run = host.run(&["drain", "north", "--force", "-o", "json", "--node", "south"]).await;
    assert!(run.code == 0 && run.stderr.contains("keep its data"), "{run:?}");
    host.json(&["undrain", "north", "--node", "south"]).await;

    let _north = host.start(&["serve", "echo.Echo", "--name", "north"]).await;
    let _west = host.start(&["serve", "echo.Echo", "--name", "west"]).await;
    host.eventually(&["policy", "status", "--node", "south"], |it| it["in_use"]["echo.Echo"][1].is_string())
        .await;

    host.json(&["drain", "north", "echo.Echo", "--node", "south"]).await;
    let run = host.run(&["drain", "north", "--timeout", "1s", "--node", "south"]).await;
    assert!(run.code == 9 && run.stderr.contains("keep its data"), "{run:?}");
    assert_eq!(host.run(&["mailbox", "forget", "north", "--node", "south"]).await.code, 0);
    host.json(&["drain", "north", "--node", "south"]).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn replicas_of_maps_in_postgres_do_not_block_a_drain() {
    let (host, database) = (Host::new(), qmesh_test_support::postgres::Server::start());
    let serve =
        async |name| host.start(&["map", "serve", "--name", name, "--state-store", &database.url()]).await;
    let _nodes = (serve("north").await, serve("south").await);
    // One of the two owns the map, and the other follows it.
    for (drained, other) in [("north", "south"), ("south", "north")] {
        let mut watch = host.spawn(&["map", "watch", "flags", "--node", other]);
        watch.wait_for_stdout("current").await;
        let is_everywhere = |nodes: &Value| nodes[1].is_string();
        host.eventually(&["policy", "status"], |it| is_everywhere(&it["in_use"]["replica.MapOwner"])).await;
        host.json(&["drain", drained]).await;
        host.json(&["map", "set", "flags", drained, "1", "--node", other]).await;
        watch.wait_for_stdout(drained).await;
        watch.signal("INT");
        watch.exited().await;
        host.json(&["undrain", drained]).await;
    }
}
