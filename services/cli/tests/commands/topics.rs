//! `qmesh topic`: publishing at one node and subscribing at another.

use serde_json::{Value, json};

use crate::host::Host;

#[tokio::test]
async fn a_subscriber_gets_retained_and_live_messages_from_another_node() {
    let host = Host::new();
    let ada = host.start(&["topic", "serve", "--name", "ada", "--metrics", "0"]).await;
    let _bob = host.start(&["topic", "serve", "--name", "bob"]).await;
    host.eventually(&["topic", "list", "--node", "bob"], |nodes| nodes.as_array().unwrap().len() == 2).await;
    let early = host.json(&["topic", "pub", "orders.eu", "kept", "--retain", "--node", "ada"]).await;
    assert_eq!(early["subscribers"], 0);

    let mut subscriber =
        host.spawn(&["topic", "sub", "orders.>", "--count", "2", "--node", "bob", "-o", "json"]);
    assert!(subscriber.read_line().await.unwrap().contains("subscribed"));
    let last = subscriber.read_line().await.unwrap();
    assert!(last.contains("kept"), "{last}");
    let published = host.json(&["topic", "pub", "orders.us", "live", "--node", "ada"]).await;
    assert_eq!(published, json!({ "nodes": 1, "subscribers": 1 }));
    let live: Value = serde_json::from_str(&subscriber.read_line().await.unwrap()).unwrap();
    assert!(["orders.us", "live", "ada"].iter().all(|text| live.to_string().contains(text)), "{live}");
    assert_eq!(subscriber.exited().await.code, 0);

    let metrics = ada.metrics().await;
    let mut counts = metrics.lines().filter(|line| line.starts_with("qmesh_topics_messages"));
    assert!(counts.any(|line| line.contains("\"published\"") && line.ends_with(" 2")), "{metrics}");
    assert_eq!(host.run(&["topic", "pub", "orders.*", "wrong"]).await.code, 2);
}

#[tokio::test]
async fn the_nats_port_warns_unless_rules_restrict_its_clients() {
    let host = Host::new();
    let rules = "[[allow]]\ncallers = [\"*\"]\ncalls = [\"topics.Topics/*\"]\n";
    std::fs::write(host.path().join("rules.toml"), rules).unwrap();
    let serve = ["topic", "serve", "--nats", "0", "--without-proof", "anonymous", "-o", "json"];
    for (flags, warns) in [
        (&[][..], true),
        (&["--nats-allow", "client/anonymous=echo.Echo/*"], false),
        (&["--authorize", "rules.toml"], false),
    ] {
        let mut node = host.spawn(&[&serve[..], flags].concat());
        while !node.read_line().await.unwrap().contains(r#""protocol":"nats""#) {}
        node.signal("INT");
        let run = node.exited().await;
        assert_eq!(run.stderr.contains("--nats-allow"), warns, "{flags:?}: {run:?}");
    }
    let run = host.run(&[&serve[..], &["--nats-allow", "echo.Echo"]].concat()).await;
    assert!(run.code == 2 && run.stderr.contains("--nats-allow: "), "{run:?}");
}
