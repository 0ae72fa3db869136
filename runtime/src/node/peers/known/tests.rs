//! Tests the eviction and redial schedule of known peers.

use std::collections::BTreeSet;

use super::*;

fn id(number: u8) -> NodeId {
    NodeId::from_bytes([number; 16])
}

fn with_peers(count: u8) -> KnownPeers {
    let mut known = KnownPeers::new(id(255));
    (0..count).for_each(|number| known.record_present(id(number), "peer", &[Address::memory("peer")]));
    known
}

fn round(known: &mut KnownPeers, now_ms: u64) -> Vec<NodeId> {
    known.next_round(now_ms).iter().map(|peer| peer.id).collect()
}

#[test]
fn an_unresponsive_peer_is_redialled_forever_and_a_departed_peer_for_a_day() {
    let mut known = with_peers(3);
    known.record_missing(id(1), false, 0);
    known.record_missing(id(2), true, 0);
    let rounds: Vec<_> = (0..17).map(|_| round(&mut known, 0)).collect();
    let of = |peer| (0..17).filter(|at| rounds[*at].contains(&id(peer))).collect::<Vec<_>>();
    assert_eq!([of(0), of(1), of(2)], [vec![], vec![0, 1, 3, 7, 11, 15], vec![1, 2, 4, 8, 16]]);
    let later: BTreeSet<_> = (0..100).flat_map(|_| round(&mut known, u64::MAX)).collect();
    assert_eq!(later, [id(1)].into());
}

#[test]
fn the_most_recently_seen_peer_is_dialled_first_and_none_starves() {
    let mut known = with_peers(100);
    (0..100).for_each(|number| known.record_missing(id(number), false, number.into()));
    let rounds: Vec<_> = (0..25).map(|_| round(&mut known, 100)).collect();
    assert_eq!(rounds[0][0], id(99));
    assert!(rounds.iter().all(|round| round.len() == REDIALS_MAX));
    assert_eq!(rounds.into_iter().flatten().collect::<BTreeSet<_>>().len(), 100);
}

#[test]
fn new_peers_do_not_evict_the_other_side_of_a_partition() {
    let mut known = with_peers(2);
    known.record_missing(id(0), false, 0);
    known.record_missing(id(1), true, 5);
    (2..250).for_each(|number| known.record_present(id(number), "new", &[]));
    assert_eq!(known.peers.len(), PEERS_MAX);
    assert!(known.peers.contains_key(&id(0)) && !known.peers.contains_key(&id(1)));
}

#[test]
fn a_corrupt_file_or_a_newer_format_is_an_error() {
    let text = with_peers(2).stored();
    assert!((0..text.len()).all(|end| with_peers(0).restore(&text[..end], 0).is_err()));
    let newer = with_peers(0).restore(r#"{"format": 2, "peers": {}}"#, 0).unwrap_err();
    assert!(newer.contains("format 2"), "{newer}");
}

#[test]
fn a_refusal_removes_one_address_and_a_peer_without_addresses_is_removed() {
    let (mut known, [old, new]) = (with_peers(1), ["old", "new"].map(Address::memory));
    known.record_present(id(1), "moved", &[old.clone(), new.clone()]);
    known.record_missing(id(1), false, 0);
    known.record_refusal(id(1), &old);
    assert_eq!(known.next_round(0)[0].addresses, std::slice::from_ref(&new));
    known.record_refusal(id(1), &new);
    assert!(known.unresponsive_names().is_empty());
}
