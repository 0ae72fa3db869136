//! A queue group loses nothing when members leave.

use std::time::Duration;

use futures_util::FutureExt as _;
use qmesh::testing::Link;
use qmesh_services::topics::{Item, Subscribe, Subscription, Topics, WhenSlow};
use tokio::time::{sleep, timeout};

// `Scene` is the test fixture: an in-memory mesh on which a test starts nodes.
use crate::scene::{Scene, secs};

async fn member(topics: &Topics, policy: WhenSlow) -> Subscription {
    topics.subscribe(Subscribe::to("jobs").group("workers").when_slow(policy)).await.unwrap()
}

/// Collects numbers until the subscription closes or goes idle.
async fn numbers(member: &mut Subscription) -> Vec<u8> {
    let mut numbers = Vec::new();
    while let Ok(Ok(item)) = timeout(secs(1), member.next()).await {
        let Item::Message(message) = item else { panic!("a gap: {item:?}") };
        numbers.push(message.payload()[0]);
    }
    numbers
}

#[tokio::test(start_paused = true)]
async fn queued_and_in_flight_messages_go_to_another_member_on_any_node() {
    let scene = Scene::new();
    let nodes = [scene.topics("ada").await, scene.topics("bob").await, scene.topics("eve").await];
    sleep(secs(3)).await;
    let [ada, bob, eve] = nodes.each_ref().map(|(_, topics)| topics);
    for (leaving_node, staying_node) in [(ada, ada), (ada, bob), (bob, bob), (bob, ada), (bob, eve)] {
        for policy in [WhenSlow::DropOldest, WhenSlow::Wait] {
            let (leaving, mut staying) =
                (member(leaving_node, policy).await, member(staying_node, policy).await);
            let mut plain = staying_node.subscribe("jobs").await.unwrap();
            for number in 0..20 {
                ada.publish("jobs", &[number]).await.unwrap();
                if number == 9 {
                    sleep(secs(1)).await;
                }
            }
            drop(leaving);
            let mut received = numbers(&mut staying).await;
            received.sort_unstable();
            assert_eq!((received, numbers(&mut plain).await), ((0..20).collect(), (0..20).collect()));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_publisher_of_a_redirected_message_names_both_nodes() {
    let scene = Scene::new();
    let ((_ada, ada_topics), (_bob, bob_topics)) = (scene.topics("ada").await, scene.topics("bob").await);
    let leaving = member(&bob_topics, WhenSlow::DropOldest).await;
    ada_topics.publish("jobs", b"").await.unwrap();
    let mut staying = member(&ada_topics, WhenSlow::DropOldest).await;
    drop(leaving);
    let Item::Message(message) = staying.next().await.unwrap() else { panic!("expected a message") };
    assert_eq!(message.publisher(), "ada via bob");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_shuts_down_redirects_in_flight_messages() {
    let scene = Scene::new();
    let ((_ada, ada_topics), (bob, bob_topics)) = (scene.topics("ada").await, scene.topics("bob").await);
    let (mut leaving, mut staying) =
        (member(&bob_topics, WhenSlow::DropOldest).await, member(&ada_topics, WhenSlow::DropOldest).await);
    scene.network.set_default_link(Link { delay: Duration::from_millis(20), ..Link::default() });
    let publish = async {
        for number in 0..200 {
            ada_topics.publish("jobs", &[number]).await.unwrap();
            sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::join!(publish, sleep(Duration::from_millis(60)).then(|()| bob.shutdown()));
    let mut received = [numbers(&mut leaving).await, numbers(&mut staying).await].concat();
    received.sort_unstable();
    assert_eq!(received, (0..200).collect::<Vec<_>>());
}
