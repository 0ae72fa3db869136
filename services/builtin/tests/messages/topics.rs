//! Publishing and subscribing in a healthy mesh.

use std::time::Duration;

use qmesh::ServiceClient as _;
use qmesh_services::{
    Content,
    topics::{
        Interest, Item, Publication, Subscribe, Subscription, TopicError, TopicExchangeClient, WhenSlow,
    },
};
use tokio::time::{Instant, sleep, timeout};

// `Scene` is the test fixture: an in-memory mesh on which a test starts nodes.
use crate::scene::{Scene, secs};

/// Collects the items that arrive within a second, as strings.
async fn items(subscription: &mut Subscription) -> Vec<String> {
    let mut items = Vec::new();
    while let Ok(item) = timeout(secs(1), subscription.next()).await {
        items.push(match &item {
            Ok(Item::Message(message)) => String::from_utf8_lossy(message.payload()).into_owned(),
            other => format!("{other:?}"),
        });
        if item.is_err() {
            break;
        }
    }
    items
}

#[tokio::test(start_paused = true)]
async fn a_message_reaches_matching_subscribers_with_its_headers_and_they_are_counted() {
    let scene = Scene::new();
    let ((_ada, ada_topics), (_bob, bob_topics)) = (scene.topics("ada").await, scene.topics("bob").await);
    let mut all = ada_topics.subscribe("orders.>").await.unwrap();
    let mut created = bob_topics.subscribe("orders.*.created").await.unwrap();
    let mut other = bob_topics.subscribe("stock").await.unwrap();
    let order =
        Publication::new("orders.eu.created", "pear").header("a", "1").header("a", "2").reply_to("answers");
    let published = ada_topics.publish_with(&order).await.unwrap();
    assert_eq!((published.nodes, published.subscribers), (2, 2));
    let Item::Message(message) = created.next().await.unwrap() else { panic!("expected a message") };
    assert_eq!(
        (message.topic(), message.publisher(), message.reply_to()),
        ("orders.eu.created", "ada", Some("answers"))
    );
    assert_eq!(message.headers().collect::<Vec<_>>(), [("a", "1"), ("a", "2")]);
    assert_eq!((items(&mut all).await, items(&mut other).await), (vec!["pear".to_owned()], vec![]));
    drop(created);
    sleep(secs(1)).await;
    assert_eq!(ada_topics.publish_with(&order).await.unwrap().nodes, 1);
    for wrong in [
        Publication::new("orders.*", ""),
        Publication::new("a", "").header("a", "b\r\nc: d"),
        Publication::new("a", vec![0; 2 << 20]),
    ] {
        assert!(matches!(ada_topics.publish_with(&wrong).await, Err(TopicError::Invalid(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_gets_one_copy_and_only_if_it_subscribes() {
    let scene = Scene::new();
    let (_ada, topics) = scene.topics("ada").await;
    let mut followers = Vec::new();
    // These nodes call `follow` on ada directly, so that the test sees the raw bytes.
    for (name, filter) in [("bob", "films"), ("eve", "books")] {
        let node = scene.builder(name).start().await.unwrap();
        let (interest, changes) = qmesh::stream(1);
        let stream = node.client::<TopicExchangeClient>().follow(1, changes).await.unwrap();
        let added = (1..=20).map(|id| Interest::Add { id, request: Subscribe::to(filter) });
        interest.send(added.chain([Interest::Complete]).collect()).await.unwrap();
        followers.push((node, interest, stream));
    }
    sleep(secs(1)).await;
    assert_eq!(topics.publish("films", &vec![0; 1 << 20]).await.unwrap().subscribers, 20);
    let mut mebibytes = Vec::new();
    for (_node, _interest, stream) in &mut followers {
        let mut bytes = 0;
        while let Ok(piece) = timeout(Duration::from_millis(200), stream.recv()).await {
            bytes += piece.unwrap().unwrap().len();
        }
        mebibytes.push(bytes >> 20);
    }
    assert_eq!(mebibytes, [1, 0]);
}

#[tokio::test(start_paused = true)]
async fn subscribing_names_the_nodes_that_did_not_confirm_within_a_second() {
    let scene = Scene::new();
    let ((_ada, topics), _bob, _eve) =
        (scene.topics("ada").await, scene.topics("bob").await, scene.topics("eve").await);
    sleep(secs(3)).await;
    assert_eq!(topics.subscribe("a").await.unwrap().unconfirmed(), [""; 0]);
    scene.network.cut_one_way("ada", "eve");
    let subscribed_at = Instant::now();
    assert_eq!(topics.subscribe("a").await.unwrap().unconfirmed(), ["eve"]);
    assert_eq!(subscribed_at.elapsed().as_secs(), 1);
}

#[tokio::test(start_paused = true)]
async fn one_member_of_each_queue_group_receives_a_message() {
    let scene = Scene::new();
    let ((_ada, ada_topics), (_bob, bob_topics)) = (scene.topics("ada").await, scene.topics("bob").await);
    let mut members = Vec::new();
    for (topics, group) in
        [(&ada_topics, "workers"), (&bob_topics, "workers"), (&bob_topics, "workers"), (&bob_topics, "audit")]
    {
        members.push(topics.subscribe(Subscribe::to("jobs").group(group)).await.unwrap());
    }
    for number in 0..9 {
        assert_eq!(ada_topics.publish("jobs", number.to_string().as_bytes()).await.unwrap().subscribers, 2);
    }
    let mut received = Vec::new();
    for member in &mut members {
        received.push(items(member).await.concat());
    }
    received.sort();
    assert_eq!(received, ["012345678", "036", "147", "258"]);
}

#[tokio::test(start_paused = true)]
async fn a_late_subscriber_gets_the_last_value_once_and_then_new_messages() {
    let scene = Scene::new();
    let ((_ada, ada_topics), (_bob, bob_topics)) = (scene.topics("ada").await, scene.topics("bob").await);
    for (topics, topic, value) in [
        (&bob_topics, "t.a", "old"),
        (&ada_topics, "t.a", "a"),
        (&ada_topics, "t.b", "b"),
        (&ada_topics, "t.b", ""),
    ] {
        topics.publish_with(&Publication::new(topic, value).retain()).await.unwrap();
        // Sleep in real time, because the last values of two nodes are ordered by the system clock.
        std::thread::sleep(Duration::from_millis(3));
    }
    for topics in [&ada_topics, &bob_topics] {
        let mut late = topics.subscribe("t.*").await.unwrap();
        let mut live = topics.subscribe(Subscribe::to("t.*").live_only()).await.unwrap();
        ada_topics.publish("t.a", b"next").await.unwrap();
        assert_eq!(
            (items(&mut late).await.join(" "), items(&mut live).await.concat()),
            ("a next".into(), "next".into())
        );
    }
}

#[tokio::test(start_paused = true)]
async fn each_overflow_policy_affects_only_its_own_subscriber() {
    let scene = Scene::new();
    let ((_ada, ada_topics), (_bob, bob_topics)) = (scene.topics("ada").await, scene.topics("bob").await);
    for topics in [&ada_topics, &bob_topics] {
        let slow = async |policy| {
            topics.subscribe(Subscribe::to("n.*").capacity(2).when_slow(policy)).await.unwrap()
        };
        let mut all =
            [slow(WhenSlow::DropOldest).await, slow(WhenSlow::Newest).await, slow(WhenSlow::End).await];
        let mut unconstrained = topics.subscribe("n.*").await.unwrap();
        for (topic, value) in [("n.a", b"1"), ("n.b", b"2"), ("n.b", b"3"), ("n.b", b"4")] {
            ada_topics.publish(topic, value).await.unwrap();
        }
        assert_eq!(items(&mut unconstrained).await.concat(), "1234");
        assert_eq!(items(&mut all[0]).await, ["Ok(Missed(2))", "3", "4"]);
        assert_eq!(items(&mut all[1]).await, ["1", "Ok(Missed(2))", "4"]);
        assert_eq!(
            items(&mut all[2]).await.iter().filter(|item| !item.contains("Missed")).collect::<Vec<_>>(),
            ["1", "2", "Err(TooSlow)"]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_blocking_subscriber_applies_backpressure_and_misses_nothing() {
    let scene = Scene::new();
    let ((_ada, ada_topics), (_bob, bob_topics)) = (scene.topics("ada").await, scene.topics("bob").await);
    for topics in [&ada_topics, &bob_topics] {
        let mut slow =
            topics.subscribe(Subscribe::to("n").capacity(3).when_slow(WhenSlow::Wait)).await.unwrap();
        let publish = async |values: &[u8]| {
            for value in values {
                ada_topics.publish("n", &[*value]).await.unwrap();
            }
        };
        publish(b"123").await;
        assert_eq!(ada_topics.publish("n", b"x").await, Err(TopicError::Blocked("n".to_owned())));
        assert_eq!(ada_topics.publish("other", b"").await.unwrap().subscribers, 0);
        assert_eq!(tokio::join!(publish(b"456789"), items(&mut slow)).1.concat(), "123456789");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_shuts_down_delivers_what_it_has_published() {
    let scene = Scene::new();
    let ((ada, ada_topics), (_bob, bob_topics)) = (scene.topics("ada").await, scene.topics("bob").await);
    let (mut own, mut remote) =
        (ada_topics.subscribe("x").await.unwrap(), bob_topics.subscribe("n").await.unwrap());
    ada_topics.publish("n", b"last").await.unwrap();
    ada.shutdown().await;
    assert_eq!(items(&mut remote).await, ["last"]);
    assert_eq!(
        (items(&mut own).await, ada_topics.publish("n", b"").await),
        (vec!["Err(Stopped)".into()], Err(TopicError::Stopped))
    );
}

#[tokio::test(start_paused = true)]
async fn a_partitioned_queue_group_learns_how_many_messages_it_missed() {
    let scene = Scene::new();
    let ((_ada, ada_topics), (_bob, bob_topics)) = (scene.topics("ada").await, scene.topics("bob").await);
    let mut member = bob_topics.subscribe(Subscribe::to("jobs").group("workers")).await.unwrap();
    scene.network.cut("ada", "bob");
    sleep(secs(5)).await;
    for _ in 0..3 {
        assert_eq!(ada_topics.publish("jobs", b"").await.unwrap().subscribers, 0);
    }
    scene.network.heal_all();
    sleep(secs(15)).await;
    assert_eq!(items(&mut member).await, ["Ok(Interrupted(\"ada\"))", "Ok(Missed(3))"]);
}

#[tokio::test(start_paused = true)]
async fn the_error_of_a_blocked_publisher_names_the_subscriber() {
    let scene = Scene::new();
    let ((ada, ada_topics), (_bob, bob_topics)) = (scene.topics("ada").await, scene.topics("bob").await);
    let mut slow =
        bob_topics.subscribe(Subscribe::to("n").capacity(1).when_slow(WhenSlow::Wait)).await.unwrap();
    ada_topics.publish("n", b"1").await.unwrap();
    assert_eq!(ada_topics.blocked_by("n").as_deref(), Some("the program on bob"));
    let client = ada.client::<TopicExchangeClient>().at("ada");
    let error = client.publish("n", Content::of(b"2"), None, None).timeout(secs(20)).await.unwrap_err();
    assert!(error.to_string().contains("`n (the program on bob)`"), "{error}");
    assert_eq!(items(&mut slow).await, ["1"]);
    assert_eq!(ada_topics.blocked_by("n"), None);
}

#[tokio::test(start_paused = true)]
async fn the_longest_topic_names_reach_other_nodes() {
    let scene = Scene::new();
    let ((_ada, ada_topics), (_bob, bob_topics)) = (scene.topics("ada").await, scene.topics("bob").await);
    for name in ["a".repeat(4096), ["a"; 128].join(".")] {
        let mut remote = bob_topics.subscribe(&*name).await.unwrap();
        assert_eq!(ada_topics.publish(&name, b"long").await.unwrap().subscribers, 1);
        assert_eq!(items(&mut remote).await, ["long"]);
        assert!(matches!(ada_topics.publish(&format!("{name}.a"), b"").await, Err(TopicError::Invalid(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn one_caller_cannot_exhaust_the_subscription_or_watch_limit() {
    let scene = Scene::new();
    let (ada, topics) = scene.topics("ada").await;
    let (long, mut held) = ("a".repeat(4096), Vec::new());
    while let Ok(subscription) = topics.subscribe(&*long).await {
        held.push(subscription);
    }
    assert_eq!(held.len(), 100_000 / 2 / 16);
    let greedy = ada.client::<TopicExchangeClient>();
    for watch in 0..=64 {
        assert_eq!(greedy.poll(watch, "n").await.is_ok(), watch < 64, "{watch}");
    }
    let bob = scene.builder("bob").start().await.unwrap();
    bob.client::<TopicExchangeClient>().poll(0, "n").await.unwrap();
}
