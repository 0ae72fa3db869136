//! Topics in meshes under seeded faults: for each subscriber, published = delivered + dropped.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use parking_lot::Mutex;
use qmesh::testing::{Fault, FaultPlan, Mesh, each_seed, seeds};
use qmesh_services::topics::{Item, Subscribe, Subscription, Topics, WhenSlow};
use qmesh_test_support::size;
use tokio::time::{sleep, timeout};

// `Scene` is the test fixture: an in-memory mesh on which a test starts nodes.
use crate::scene::{Scene, secs};

/// The number of nodes that publish and subscribe. They never crash, stop or restart, but suffer every other
/// kind of fault. The mesh has one more node, which may also crash, stop and restart.
const STEADY: usize = 3;
const MESSAGES: u64 = 400;

#[derive(Debug, Default)]
struct Tally {
    delivered: u64,
    missed: u64,
}

/// Reads until the subscription is idle, and checks the order of each publisher's messages.
async fn read(mut subscription: Subscription, read_delay: Duration) -> Tally {
    let (mut tally, mut next) = (Tally::default(), BTreeMap::new());
    while let Ok(item) = timeout(secs(30), subscription.next()).await {
        match item.unwrap() {
            Item::Message(message) => {
                let number = u64::from_be_bytes(message.payload().try_into().unwrap());
                let before = next.insert(message.publisher().to_owned(), number + 1);
                assert!(
                    before.is_none_or(|next| number >= next),
                    "message {number} of {} is out of order",
                    message.publisher()
                );
                tally.delivered += 1;
                sleep(read_delay).await;
            }
            Item::Missed(count) => tally.missed += count,
            Item::Interrupted(_) => {}
        }
    }
    tally
}

#[test]
fn every_message_is_delivered_or_counted_as_dropped() {
    // The number of messages that the first reader, which has no read delay, missed over all seeds.
    let missed_by_fast = std::cell::Cell::new(0);
    let seeds = seeds(size::cases(0..8), std::env::var("QMESH_SEED").ok());
    let seed_count = seeds.len();
    each_seed(seeds, |seed| {
        let missed_by_fast = &missed_by_fast;
        async move {
            let topics_by_node = Arc::<Mutex<BTreeMap<usize, Topics>>>::default();
            let created = Arc::clone(&topics_by_node);
            // `furnish` configures each node. Every node serves topics.
            let mesh = Mesh::builder().nodes(STEADY + 1).seed(seed).furnish(move |site, node| {
                let topics = Topics::new();
                created.lock().insert(site.number(), topics.clone());
                node.serve(topics.server())
            });
            let mesh = mesh.build().await;
            let steady: Vec<_> = topics_by_node.lock().values().take(STEADY).cloned().collect();
            let mut readers = Vec::new();
            for topics in &steady {
                for (policy, read_delay) in [
                    (WhenSlow::DropOldest, 0),
                    (WhenSlow::DropOldest, 50),
                    (WhenSlow::Newest, 50),
                    (WhenSlow::Wait, 5),
                ] {
                    let request = Subscribe::to("n.*").when_slow(policy).capacity(if read_delay == 0 {
                        4096
                    } else {
                        16
                    });
                    readers.push(read(
                        topics.subscribe(request).await.unwrap(),
                        Duration::from_millis(read_delay),
                    ));
                }
            }
            let mut plan = FaultPlan::draw(seed, STEADY + 1, 12, secs(10));
            let stops_a_steady_node = |fault: &Fault| match fault {
                Fault::Crash(node) | Fault::Stop(node) | Fault::Restart(node) => *node < STEADY,
                _ => false,
            };
            plan.steps.retain(|(_, fault)| !stops_a_steady_node(fault));
            let publish = async |topics: &Topics| {
                for number in 0..MESSAGES {
                    while topics.publish(&format!("n.{}", number % 3), &number.to_be_bytes()).await.is_err() {
                    }
                    sleep(Duration::from_millis(25)).await;
                }
            };
            let faults = async {
                mesh.play(&plan).await;
                // Undo all remaining faults.
                mesh.mend().await;
            };
            let (tally, ..) = tokio::join!(join_all(readers), join_all(steady.iter().map(publish)), faults);
            for (reader, tally) in tally.iter().enumerate() {
                assert_eq!(
                    tally.delivered + tally.missed,
                    MESSAGES * STEADY as u64,
                    "reader {reader}: {tally:?}"
                );
            }
            missed_by_fast.set(missed_by_fast.get() + tally[0].missed);
        }
    });
    assert!(
        missed_by_fast.get() > 0 || seed_count == 1,
        "no fault caused a missed message, so the test proves nothing"
    );
}

#[tokio::test(start_paused = true)]
async fn a_stalled_node_does_not_block_publishers_and_a_dead_publisher_is_reported() {
    let scene = Scene::new();
    let ((ada, ada_topics), (_bob, bob_topics)) = (scene.topics("ada").await, scene.topics("bob").await);
    let mut remote = bob_topics.subscribe("n").await.unwrap();
    ada_topics.publish("other", b"").await.unwrap();
    scene.network.cut("ada", "bob");
    let (payload, mut queued) = (vec![0; 1 << 20], 0);
    for _ in 0..30 {
        queued +=
            timeout(Duration::ZERO, ada_topics.publish("n", &payload)).await.unwrap().unwrap().subscribers;
    }
    assert!((15..25).contains(&queued), "the bounded queue for a node accepted {queued} messages");
    scene.network.heal_all();
    let mut accounted = 0;
    while accounted < 30 {
        accounted += if let Item::Missed(count) = remote.next().await.unwrap() { count } else { 1 };
    }
    drop(ada);
    assert!(matches!(remote.next().await, Ok(Item::Interrupted(node)) if node == "ada"));
}

size::also_in_full!(every_message_is_delivered_or_counted_as_dropped);
