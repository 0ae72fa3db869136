//! `qmesh topic`: publishing at one node and subscribing at another.

use serde_json::{Value, json};

use crate::host::Host;

#[tokio::test]
async fn a_subscriber_gets_the_last_value_and_what_another_node_publishes() {
    let host = Host::new();
    let ada = host.start(&["topic", "serve", "--name", "ada", "--metrics", "0"]).await;
    let _bob = host.start(&["topic", "serve", "--name", "bob"]).await;
    host.eventually(&["topic", "list", "--node", "bob"], |nodes| nodes.as_array().unwrap().len() == 2).await;
    let early = host.json(&["topic", "pub", "orders.eu", "kept", "--retain", "--node", "ada"]).await;
    assert_eq!(early["subscribers"], 0);

    let mut subscriber =
        host.talk(&["topic", "sub", "orders.>", "--count", "2", "--node", "bob", "-o", "json"]);
    assert!(subscriber.hear().await.unwrap().contains("subscribed"));
    let last = subscriber.hear().await.unwrap();
    assert!(last.contains("kept"), "{last}");
    let published = host.json(&["topic", "pub", "orders.us", "live", "--node", "ada"]).await;
    assert_eq!(published, json!({ "nodes": 1, "subscribers": 1 }));
    let live: Value = serde_json::from_str(&subscriber.hear().await.unwrap()).unwrap();
    assert!(["orders.us", "live", "ada"].iter().all(|text| live.to_string().contains(text)), "{live}");
    assert_eq!(subscriber.ended().await.code, 0);

    let metrics = ada.metrics().await;
    let mut counts = metrics.lines().filter(|line| line.starts_with("qmesh_topics_messages"));
    assert!(counts.any(|line| line.contains("\"published\"") && line.ends_with(" 2")), "{metrics}");
    assert_eq!(host.run(&["topic", "pub", "orders.*", "wrong"]).await.code, 2);
}
