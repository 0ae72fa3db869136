//! A mailbox that subscribes to topics.

use qmesh::Node;
use qmesh_services::{
    mailbox::{Receive, Settings},
    topics::{Publication, Topics},
};
use tokio::time::sleep;

use crate::scene::{Scene, secs, text};

/// Starts the node `post`, which serves topics and mailboxes. `Scene` is the shared test fixture.
async fn start_instance(scene: &Scene) -> Node {
    let topics = Topics::new();
    let service = scene.service("post").topics(&topics).limits(|limits| limits.messages = 100);
    scene.builder("post").serve(topics.server()).serve(service.server()).start().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_full_mailbox_misses_nothing_and_a_restart_leaves_a_gap_marker() {
    let scene = Scene::new();
    let (first, (_ada, topics), bob) =
        (start_instance(&scene).await, scene.topics("ada").await, scene.user("bob").await);
    sleep(secs(2)).await;
    bob.mail.configure("bob", Settings::default().topic("orders.>")).await.unwrap();
    let publish = async {
        for number in 0..1500 {
            let order = Publication::new("orders.eu", number.to_string()).header("shop", "7");
            assert_eq!(topics.publish_with(&order).await.unwrap().subscribers, 1);
        }
    };
    let receive = async {
        sleep(secs(3)).await;
        let mut number = 0;
        while number < 1500 {
            let batch = bob.mail.fetch(Receive::of("bob").prefetch(100), secs(5)).await.unwrap();
            assert!(!batch.is_empty());
            for delivery in &batch {
                assert_eq!((text(delivery), &*delivery.sender), (&*number.to_string(), "node/ada"));
                assert_eq!(
                    (&*delivery.headers["qmesh-topic"], &*delivery.headers["shop"]),
                    ("orders.eu", "7")
                );
                number += 1;
            }
            futures_util::future::try_join_all(batch.into_iter().map(|delivery| delivery.ack()))
                .await
                .unwrap();
        }
    };
    tokio::join!(publish, receive);

    first.shutdown().await;
    let _post = start_instance(&scene).await;
    sleep(secs(5)).await;
    topics.publish("orders.us", b"after").await.unwrap();
    sleep(secs(1)).await;
    let stored = bob.peek("bob").await;
    assert_eq!((&*stored[0].headers["qmesh-missed"], text(stored.last().unwrap())), ("unknown", "after"));
}

#[tokio::test(start_paused = true)]
async fn overlapping_filters_store_a_publication_once_and_in_order() {
    let scene = Scene::new();
    let (_post, (_ada, topics), bob) =
        (start_instance(&scene).await, scene.topics("ada").await, scene.user("bob").await);
    sleep(secs(2)).await;
    for mailbox in ["bob", "bob/other"] {
        bob.mail.configure(mailbox, Settings::default().topic("orders.>").topic("*.eu.*")).await.unwrap();
    }
    for (topic, payload) in
        [("orders.eu.new", "1"), ("orders.eu.new", "1"), ("orders.us", "2"), ("a.eu.b", "3")]
    {
        topics.publish(topic, payload.as_bytes()).await.unwrap();
    }
    sleep(secs(1)).await;
    for mailbox in ["bob", "bob/other"] {
        let stored = bob.peek(mailbox).await;
        let mut texts: Vec<_> = stored.iter().map(text).collect();
        assert_eq!(texts[..2], ["1", "1"]);
        texts.sort_unstable();
        assert_eq!(texts, ["1", "1", "2", "3"]);
    }
}

#[tokio::test(start_paused = true)]
async fn blocked_by_names_a_full_mailbox() {
    let scene = Scene::new();
    let (_post, (_ada, topics), bob) =
        (start_instance(&scene).await, scene.topics("ada").await, scene.user("bob").await);
    sleep(secs(2)).await;
    bob.mail.configure("bob", Settings::default().topic("orders")).await.unwrap();
    while topics.publish("orders", b"").await.is_ok() {}
    assert_eq!(topics.blocked_by("orders").as_deref(), Some("mailbox bob on post"));
}
