//! Tests of the membership handle, `GopherMap`, on a node whose messages reach no peer.

use std::collections::BTreeSet;

use qmesh_transport::{Address, Authority, Identity};
use tokio::time::sleep;

use super::*;
use crate::{Change, NodeRecord, RECORD_BYTES_MAX, ServiceRecord, gossip::encode_record_push};

/// A carrier that records the recipient of each message.
#[derive(Default)]
struct Recipients(Mutex<Vec<NodeId>>);

impl Carrier for Recipients {
    fn send(&self, to: NodeId, _message: Bytes) {
        self.0.lock().push(to);
    }
}

fn credentials() -> Credentials {
    Identity::issued_by(&Authority::ephemeral("test").unwrap()).credentials("lobby").unwrap()
}

fn announcement() -> Announcement {
    Announcement {
        state: NodeState::Starting,
        addresses: vec![Address::memory("lobby")],
        zone: None,
        services: Vec::new(),
        is_stalled: false,
        unready: Vec::new(),
    }
}

async fn started() -> GopherMap {
    started_with(credentials(), Arc::default()).await
}

async fn started_with(credentials: Credentials, carrier: Arc<Recipients>) -> GopherMap {
    GopherMap::start(Config::local(), credentials, 100, announcement(), carrier).await.unwrap()
}

fn own_record(map: &GopherMap) -> Arc<NodeRecord> {
    Arc::clone(map.directory().snapshot().node(map.node.id).unwrap())
}

#[tokio::test]
async fn the_first_generation_is_the_incarnation_and_the_own_record_is_in_the_directory() {
    let own = own_record(&started().await);
    assert_eq!(own.order(), (100, 1));
    assert_eq!((own.name.as_str(), own.mesh.as_str(), own.incarnation), ("lobby", "test", 100));
}

#[tokio::test]
async fn only_changes_are_announced_and_only_once() {
    let map = started().await;
    map.announce(|own| own.state = NodeState::Ready).unwrap();
    map.announce(|own| own.state = NodeState::Ready).unwrap();
    let own = own_record(&map);
    assert_eq!((own.state, own.version), (NodeState::Ready, 2));
}

#[tokio::test]
async fn an_oversized_record_does_not_consume_a_version() {
    let map = started().await;
    let name = "x".repeat(RECORD_BYTES_MAX);
    let huge = ServiceRecord { name, version: String::new(), weight: 1, fingerprint: 0 };
    let refused = map.announce(|own| own.services.push(huge));
    assert!(matches!(refused, Err(AnnounceError::TooLarge(_))), "{refused:?}");
    map.announce(|own| own.state = NodeState::Ready).unwrap();
    let own = own_record(&map);
    assert_eq!((own.state, own.version), (NodeState::Ready, 2));
}

#[tokio::test(start_paused = true)]
async fn a_restart_picks_a_higher_generation_and_greets_known_nodes() {
    let credentials = credentials();
    let recipients = Arc::new(Recipients::default());
    let map = started_with(credentials.clone(), Arc::clone(&recipients)).await;
    let peer = NodeId::from_bytes([9; 16]);
    let record = NodeRecord { id: peer, ..NodeRecord::clone(&own_record(&map)) };
    map.directory().apply(Event::Records(vec![Arc::new(record)]));
    map.directory().apply(Event::Alive(BTreeSet::from([peer])));

    map.restart().await.unwrap();
    sleep(Duration::from_millis(1)).await;
    assert_eq!(own_record(&map).order(), (101, 2));
    assert!(recipients.0.lock().contains(&peer));
    recipients.0.lock().clear();

    let order = Order { incarnation: 5_000, generation: 5_000, version: 1 };
    let remembered = Sealed::seal(&credentials, order, &announcement()).unwrap();
    map.received(peer, encode_record_push(&remembered).into());
    map.restart().await.unwrap();
    sleep(Duration::from_millis(1)).await;
    assert_eq!(own_record(&map).order(), (5_001, 3));
    assert!(recipients.0.lock().contains(&peer));
}

#[tokio::test(start_paused = true)]
async fn leaving_is_announced_stops_gossip_and_is_permanent() {
    let map = started().await;
    let mut watch = map.directory().watch();
    watch.next().await;
    map.leave().await;
    assert_eq!(map.stopped().await, GossipStopped::InOrder);
    assert!(matches!(&watch.next().await[..], [Change::Left(_)]));
    assert_eq!(map.announce(|_| {}), Err(AnnounceError::Left));
    assert_eq!(map.restart().await, Err(StartError::Left));
}

#[tokio::test]
async fn a_suspicion_is_counted_but_declares_no_node_dead() {
    let map = started().await;
    map.suspect(map.node.id);
    assert_eq!(map.stats().suspicions, 1);
    assert!(map.directory().snapshot().node(map.node.id).is_some());
}

#[tokio::test]
async fn a_renewed_certificate_is_announced_but_another_nodes_is_rejected() {
    let identity = Identity::issued_by(&Authority::ephemeral("test").unwrap());
    let map = started_with(identity.credentials("lobby").unwrap(), Arc::default()).await;
    assert_eq!(map.renew(credentials()), Err(AnnounceError::OtherNode));
    map.renew(identity.credentials("lobby").unwrap()).unwrap();
    assert_eq!(own_record(&map).order(), (100, 2));
}
