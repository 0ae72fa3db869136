//! Tests of starting, stopping and restarting gossip.

use std::time::Duration;

use qmesh_transport::{Authority, Identity};
use tokio::time::Instant;

use super::*;
use crate::{Announcement, record::Order};

/// A carrier (the transport of gossip messages) that drops every message.
struct NullCarrier;

impl Carrier for NullCarrier {
    fn send(&self, _to: NodeId, _message: Bytes) {}
}

struct PanickingCarrier;

impl Carrier for PanickingCarrier {
    fn send(&self, _to: NodeId, _message: Bytes) {
        panic!("no carrier");
    }
}

struct Fixture {
    credentials: Credentials,
    gossip: Gossip,
}

fn fixture() -> Fixture {
    fixture_with(Arc::new(NullCarrier))
}

fn fixture_with(carrier: Arc<dyn Carrier>) -> Fixture {
    let credentials = Identity::issued_by(&Authority::ephemeral("test").unwrap()).credentials("me").unwrap();
    let directory = Directory::new(credentials.id());
    let gossip = Gossip::new(Config::local(), credentials.clone(), carrier, directory);
    Fixture { credentials, gossip }
}

impl Fixture {
    /// Signs a record of this node.
    fn seal(&self, generation: u64, version: u64) -> Sealed {
        let announcement = Announcement::ready();
        Sealed::seal(&self.credentials, Order { incarnation: 1, generation, version }, &announcement).unwrap()
    }

    /// The version of our record that chitchat has.
    async fn own_version(&self) -> u64 {
        tokio::time::sleep(Duration::from_millis(1)).await;
        let chitchat = self.gossip.run.lock().as_ref().unwrap().handle.chitchat();
        let mut chitchat = chitchat.lock().await;
        let own = chitchat.self_node_state();
        assert_eq!(own.key_values().count(), usize::from(own.max_version() > 0));
        own.max_version()
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_loop_reports_its_error_and_can_restart() {
    let fixture = fixture();
    fixture.gossip.start(fixture.seal(1, 1)).await;
    fixture.gossip.run.lock().as_ref().unwrap().handle.abort();
    assert_eq!(fixture.gossip.stopped().await, GossipStopped::Broken);
    assert_eq!(fixture.gossip.stopped().await, GossipStopped::Broken);

    fixture.gossip.start(fixture.seal(2, 2)).await;
    assert!(tokio::time::timeout(Duration::from_secs(5), fixture.gossip.stopped()).await.is_err());
    assert_eq!(fixture.own_version().await, 2);
}

#[tokio::test(start_paused = true)]
async fn the_chitchat_version_equals_the_record_version() {
    let fixture = fixture();
    fixture.gossip.start(fixture.seal(1, 5)).await;
    assert_eq!(fixture.own_version().await, 5);
    fixture.gossip.announce(fixture.seal(1, 6));
    fixture.gossip.announce(fixture.seal(1, 7));
    assert_eq!(fixture.own_version().await, 7);
}

#[tokio::test(start_paused = true)]
async fn a_newer_generation_of_this_node_stops_gossip() {
    let fixture = fixture();
    fixture.gossip.start(fixture.seal(10, 1)).await;
    let higher_generation = encode_record_push(&fixture.seal(500, 1));
    fixture.gossip.received(NodeId::from_bytes([9; 16]), higher_generation.into());
    assert_eq!(fixture.gossip.stopped().await, GossipStopped::Superseded { generation: 500 });
    assert_eq!(fixture.gossip.newest_generation(), 500);
}

#[tokio::test(start_paused = true)]
async fn a_stop_is_graceful_and_wakes_waiters() {
    let fixture = fixture();
    fixture.gossip.start(fixture.seal(1, 1)).await;
    let (stopped, ()) = tokio::join!(fixture.gossip.stopped(), fixture.gossip.stop());
    // `InOrder` means a graceful stop.
    assert_eq!(stopped, GossipStopped::InOrder);
    assert_eq!(fixture.gossip.stopped().await, GossipStopped::InOrder);
}

#[tokio::test(start_paused = true)]
async fn restarting_running_gossip_is_not_reported_as_a_stop() {
    let fixture = fixture();
    fixture.gossip.start(fixture.seal(1, 1)).await;
    let restart = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        fixture.gossip.start(fixture.seal(2, 2)).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        fixture.gossip.stop().await;
    };
    let started_at = Instant::now();
    let (stopped, ()) = tokio::join!(fixture.gossip.stopped(), restart);
    assert_eq!((stopped, started_at.elapsed()), (GossipStopped::InOrder, Duration::from_secs(2)));
}

#[tokio::test(start_paused = true)]
async fn messages_beyond_the_inbox_are_dropped_and_counted() {
    let fixture = fixture();
    fixture.gossip.start(fixture.seal(1, 1)).await;
    let peer = NodeId::from_bytes([9; 16]);
    let syn = Message::Syn { digest: Vec::new(), mesh: "test".into() }.encode();
    for _ in 0..Config::local().inbox_messages_max + 3 {
        fixture.gossip.received(peer, syn.clone().into());
    }
    assert_eq!(fixture.gossip.stats().inbox_full, 3);
    assert!(fixture.gossip.stats().rejected.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_panic_of_the_loop_is_reported_once_after_the_restart() {
    let peer = fixture().credentials.id();
    let fixture = fixture_with(Arc::new(PanickingCarrier));
    fixture.gossip.start(fixture.seal(1, 1)).await;
    fixture.gossip.greet(peer);
    let stopped = tokio::time::timeout(Duration::from_secs(5), fixture.gossip.stopped()).await;
    assert_eq!(stopped.unwrap(), GossipStopped::Broken);
    fixture.gossip.start(fixture.seal(2, 2)).await;
    assert_eq!(fixture.gossip.take_panic().as_deref(), Some("no carrier"));
    assert_eq!(fixture.gossip.take_panic(), None);
}
