//! The mailbox service on a simulated disk that fails syncs, loses power and corrupts data.

mod damage;

use std::collections::BTreeSet;

use qmesh::{Authority, Identity, MemoryNetwork, Node};
use qmesh_services::mailbox::{MailboxService, Mailboxes, Message, Receive, SERVICE};
use qmesh_store::testing::Disk;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

async fn node_on(disk: &Disk) -> Node {
    let identity = Identity::issued_by(&Authority::ephemeral("test").unwrap());
    let node = Node::builder("post").identity(identity).memory(&MemoryNetwork::new(1));
    node.serve(MailboxService::new(disk.open().unwrap()).server()).start().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_failed_sync_stops_the_service_and_a_power_cut_loses_no_confirmed_change() {
    let (mut rng, mut disk) = (StdRng::seed_from_u64(1), Disk::default());
    let (mut unacked, mut acked) = (BTreeSet::new(), BTreeSet::new());
    for _ in 0..25 {
        let node = node_on(&disk).await;
        let mailboxes = Mailboxes::new(&node);
        let peeked = |name| mailboxes.peek(name, u32::MAX);
        let kept = [peeked("post").await.unwrap(), peeked("post.dead").await.unwrap()].concat();
        let kept: BTreeSet<_> = kept.into_iter().map(|envelope| envelope.message.id).collect();
        assert!(unacked.is_subset(&kept), "lost: {:?}", unacked.difference(&kept));
        assert!(
            acked.is_disjoint(&kept),
            "acknowledged messages reappeared: {:?}",
            acked.intersection(&kept)
        );

        let fails_at = disk.0.lock().syncs + rng.random_range(1..20);
        disk.0.lock().fails_at = Some(fails_at);
        while disk.0.lock().syncs < fails_at {
            // Some batches go to the journal, and some to the tables.
            let largest = if rng.random_ratio(1, 8) { 300_000 } else { 9000 };
            let sends =
                (0..3).map(|_| mailboxes.send(Message::to("post", vec![7; rng.random_range(0..largest)])));
            unacked.extend(
                futures_util::future::join_all(sends).await.into_iter().flatten().map(|receipt| receipt.id),
            );
            let batch = mailboxes.fetch(Receive::of("post").prefetch(2), std::time::Duration::ZERO).await;
            for delivery in batch.into_iter().flatten() {
                let id = delivery.id.clone();
                unacked.remove(&id);
                acked.extend(delivery.ack().await.ok().map(|()| id));
            }
        }
        tokio::time::sleep(std::time::Duration::from_secs(30)).await;
        assert_eq!(
            node.directory().snapshot().endpoints(SERVICE),
            [],
            "the service must have left the directory"
        );
        assert!(
            node.tree()
                .iter()
                .any(|actor| actor.last_failure.as_ref().is_some_and(|why| why.contains("on fire")))
        );
        assert_eq!(disk.0.lock().syncs, fails_at, "a failed sync is never retried");
        disk = disk.after_power_cut(&mut rng);
    }
    assert!(
        unacked.len() > 20 && acked.len() > 20,
        "{} unacknowledged, {} acknowledged",
        unacked.len(),
        acked.len()
    );
}
