//! Tests of the membership handle, `GopherMap`, with a fake gossip protocol.

use std::collections::BTreeSet;

use async_trait::async_trait;
use qmesh_transport::{Address, Authority, Identity};

use super::*;
use crate::{Change, RECORD_BYTES_MAX, ServiceRecord};

/// A fake protocol that records the calls it gets.
#[derive(Default)]
struct FakeProtocol {
    calls: Mutex<Vec<Call>>,
    newest_generation: AtomicU64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Call {
    Start { generation: u64, version: u64 },
    Announce { state: NodeState, version: u64 },
    Greet(NodeId),
    Suspect(NodeId),
    Renew,
    Stop,
}

#[async_trait]
impl Membership for FakeProtocol {
    async fn start(&self, own: Sealed) {
        let (generation, version) = own.record.order();
        self.calls.lock().push(Call::Start { generation, version });
    }

    fn announce(&self, own: Sealed) {
        self.calls.lock().push(Call::Announce { state: own.record.state, version: own.record.version });
    }

    async fn acknowledged(&self) {}

    fn received(&self, _from: NodeId, _message: Bytes) {}

    /// Records the request to start gossip with a peer.
    fn greet(&self, peer: NodeId) {
        self.calls.lock().push(Call::Greet(peer));
    }

    // The tests do not check idle sessions (`part`), liveness reports (`heard`) or exits (`bury`).
    fn part(&self, _peer: NodeId) {}

    fn heard(&self, _peer: NodeId, _at: Instant) {}

    fn bury(&self, _peer: NodeId) {}

    fn suspect(&self, peer: NodeId) {
        self.calls.lock().push(Call::Suspect(peer));
    }

    fn renew(&self, _credentials: Credentials) {
        self.calls.lock().push(Call::Renew);
    }

    fn signed_record(&self, _id: NodeId) -> Option<Arc<str>> {
        None
    }

    fn recheck(&self) {}

    fn newest_generation(&self) -> u64 {
        self.newest_generation.load(Relaxed)
    }

    async fn stopped(&self) -> GossipStopped {
        // Report a graceful stop.
        GossipStopped::InOrder
    }

    async fn stop(&self) {
        self.calls.lock().push(Call::Stop);
    }

    fn stats(&self) -> GossipStats {
        GossipStats::default()
    }
}

async fn started() -> (GopherMap, Arc<FakeProtocol>) {
    started_with(credentials()).await
}

fn credentials() -> Credentials {
    Identity::issued_by(&Authority::ephemeral("test").unwrap()).credentials("lobby").unwrap()
}

async fn started_with(credentials: Credentials) -> (GopherMap, Arc<FakeProtocol>) {
    let announcement = Announcement {
        state: NodeState::Starting,
        addresses: vec![Address::memory("lobby")],
        zone: None,
        services: Vec::new(),
    };
    let protocol = Arc::new(FakeProtocol::default());
    let node = Node {
        id: credentials.id(),
        directory: Directory::new(credentials.id()),
        incarnation: 100,
        interval: Duration::from_millis(200),
        membership: Arc::<FakeProtocol>::clone(&protocol),
        own: Mutex::new(OwnRecord { credentials, announcement, generation: 0, version: 0 }),
        restart_lock: tokio::sync::Mutex::default(),
        suspicions: AtomicU64::new(0),
    };
    (GopherMap::start_prepared(node).await.unwrap(), protocol)
}

#[tokio::test]
async fn the_first_generation_is_the_incarnation_and_the_own_record_is_in_the_directory() {
    let (map, protocol) = started().await;
    assert_eq!(*protocol.calls.lock(), [Call::Start { generation: 100, version: 1 }]);
    let snapshot = map.directory().snapshot();
    let own = snapshot.nodes().next().unwrap();
    assert_eq!((own.name.as_str(), own.mesh.as_str(), own.incarnation), ("lobby", "test", 100));
}

#[tokio::test]
async fn only_changes_are_announced_and_only_once() {
    let (map, protocol) = started().await;
    map.announce(|own| own.state = NodeState::Ready).unwrap();
    map.announce(|own| own.state = NodeState::Ready).unwrap();
    assert_eq!(protocol.calls.lock()[1..], [Call::Announce { state: NodeState::Ready, version: 2 }]);
    assert_eq!(map.directory().snapshot().nodes().next().unwrap().state, NodeState::Ready);
}

#[tokio::test]
async fn an_oversized_record_does_not_consume_a_version() {
    let (map, protocol) = started().await;
    let name = "x".repeat(RECORD_BYTES_MAX);
    let huge = ServiceRecord { name, version: String::new(), weight: 1, fingerprint: 0 };
    let refused = map.announce(|own| own.services.push(huge));
    assert!(matches!(refused, Err(AnnounceError::TooLarge(_))), "{refused:?}");
    map.announce(|own| own.state = NodeState::Ready).unwrap();
    assert_eq!(protocol.calls.lock()[1..], [Call::Announce { state: NodeState::Ready, version: 2 }]);
}

#[tokio::test]
async fn a_restart_picks_a_higher_generation_and_greets_known_nodes() {
    let (map, protocol) = started().await;
    let peer = NodeId::from_bytes([9; 16]);
    let mut record = (**map.directory().snapshot().nodes().next().unwrap()).clone();
    record.id = peer;
    map.directory().apply(Event::Records(vec![Arc::new(record)]));
    map.directory().apply(Event::Alive(BTreeSet::from([peer])));

    map.restart().await.unwrap();
    protocol.newest_generation.store(5_000, Relaxed);
    map.restart().await.unwrap();
    let greet = Call::Greet(peer);
    let starts = [Call::Start { generation: 101, version: 2 }, Call::Start { generation: 5_001, version: 3 }];
    let [first, second] = starts;
    assert_eq!(protocol.calls.lock()[1..], [first, greet.clone(), second, greet]);
}

#[tokio::test(start_paused = true)]
async fn leaving_is_announced_stops_gossip_and_is_permanent() {
    let (map, protocol) = started().await;
    let mut watch = map.directory().watch();
    watch.next().await;
    map.leave().await;
    assert_eq!(
        protocol.calls.lock()[1..],
        [Call::Announce { state: NodeState::Gone, version: 2 }, Call::Stop]
    );
    assert!(matches!(&watch.next().await[..], [Change::Left(_)]));
    assert_eq!(map.announce(|_| {}), Err(AnnounceError::Left));
    assert_eq!(map.restart().await, Err(StartError::Left));
}

#[tokio::test]
async fn a_suspicion_is_counted_and_forwarded_but_declares_no_node_dead() {
    let (map, protocol) = started().await;
    let own = map.directory().snapshot().nodes().next().unwrap().id;
    map.suspect(own);
    assert_eq!(map.stats().suspicions, 1);
    assert_eq!(protocol.calls.lock()[1..], [Call::Suspect(own)]);
    assert!(map.directory().snapshot().node(own).is_some());
}

#[tokio::test]
async fn a_renewed_certificate_is_announced_but_another_nodes_is_rejected() {
    let identity = Identity::issued_by(&Authority::ephemeral("test").unwrap());
    let (map, protocol) = started_with(identity.credentials("lobby").unwrap()).await;
    assert_eq!(map.renew(credentials()), Err(AnnounceError::OtherNode));
    map.renew(identity.credentials("lobby").unwrap()).unwrap();
    assert_eq!(
        protocol.calls.lock()[1..],
        [Call::Renew, Call::Announce { state: NodeState::Starting, version: 2 }]
    );
}
