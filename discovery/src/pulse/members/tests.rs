//! Tests of neighbours, buckets and liveness.

use std::collections::VecDeque;

use super::*;

fn timeouts() -> Timeouts {
    let silence = Duration::from_secs(1);
    Timeouts {
        silence,
        suspect_silence: silence,
        urgent: silence,
        retention: silence * 10,
        stale_report_window: silence * 4,
    }
}

/// The membership tables of `count` nodes, each of which knows all the others.
fn membership_tables(count: u8) -> Vec<Members> {
    let now = Instant::now();
    // Derive the ids by hashing, like real ids, so that they are in no particular order.
    let ids: Vec<_> = (0..count).map(|number| NodeId::of_public_key(&[number])).collect();
    let table_for = |own: &NodeId| {
        let mut members = Members::new(*own, timeouts());
        for id in &ids {
            members.store_record(sealed(*id, 1, 1), now);
            members.record_liveness(*id, Duration::ZERO, now);
        }
        members.check_alive(now, now);
        members
    };
    ids.iter().map(table_for).collect()
}

/// A record for the membership table. Its signed form is empty, because the table does not verify it.
fn sealed(id: NodeId, generation: u64, version: u64) -> Sealed {
    let record = NodeRecord {
        mesh: "test".to_owned(),
        id,
        name: String::new(),
        incarnation: 1,
        generation,
        version,
        state: NodeState::Ready,
        addresses: Vec::new(),
        zone: None,
        services: Vec::new(),
    };
    Sealed { text: "".into(), record: Arc::new(record) }
}

/// Floods an update from the node `from`, while the node `silent` forwards nothing. Returns how many nodes
/// receive the update, and the maximum number of hops.
fn flood_reach(all: &[Members], from: NodeId, silent: NodeId) -> (usize, usize) {
    let neighbours: BTreeMap<_, _> = all.iter().map(|members| (members.own, members.neighbours())).collect();
    let mut distances = BTreeMap::from([(from, 0)]);
    let mut queue = VecDeque::from([from]);
    while let Some(at) = queue.pop_front() {
        for next in neighbours[&at].iter().filter(|_| at != silent) {
            if !distances.contains_key(next) {
                distances.insert(*next, distances[&at] + 1);
                queue.push_back(*next);
            }
        }
    }
    (distances.len(), distances.into_values().max().unwrap_or(0))
}

#[test]
fn neighbours_are_mutual_and_each_node_has_up_to_four() {
    for count in [1, 2, 3, 5, 10, 60, 200] {
        let all = membership_tables(count);
        let neighbours: BTreeMap<_, _> =
            all.iter().map(|members| (members.own, members.neighbours())).collect();
        for (id, adjacent) in &neighbours {
            assert!(adjacent.len() >= usize::from(count - 1).min(2) && adjacent.len() <= 4, "{adjacent:?}");
            assert!(adjacent.iter().all(|other| neighbours[other].contains(id)), "of {count}");
        }
    }
}

#[test]
fn one_non_forwarding_node_causes_no_partition_and_paths_are_short() {
    for count in [3_u8, 4, 8, 30, 200] {
        let all = membership_tables(count);
        for (from, silent) in [(0, 1), (1, 2), (2, 0)] {
            let (nodes, hops) = flood_reach(&all, all[from].own, all[silent].own);
            assert_eq!(nodes, usize::from(count));
            assert!(hops <= 9, "{hops} hops between {count} nodes");
        }
    }
}

#[test]
fn equal_membership_gives_equal_buckets() {
    let (now, all) = (Instant::now(), membership_tables(100));
    let unit = AgeUnit::new(Duration::from_secs(1), timeouts().silence);
    assert_eq!(
        (
            all[0].prefix_bits(),
            membership_tables(200)[0].prefix_bits(),
            membership_tables(20)[0].prefix_bits()
        ),
        (1, 2, 0)
    );
    let hashes = |members: &Members| {
        let buckets = members.buckets(2, unit, now);
        let hashes =
            buckets.iter().map(|bucket| (bucket.members_hash, bucket.records_hash, bucket.ages.len()));
        hashes.collect::<Vec<_>>()
    };
    let expected = hashes(&all[0]);
    assert!(all.iter().all(|members| hashes(members) == expected));
    assert_eq!(expected.iter().map(|(_, _, nodes)| nodes).sum::<usize>(), 100);
}

#[test]
fn an_age_applies_to_the_node_at_its_position() {
    let mut members = membership_tables(100).remove(0);
    let later = Instant::now() + Duration::from_secs(2);
    let living: Vec<_> = members.living().map(|(id, _)| *id).collect();
    let target = living[61];
    let bucket = bucket_of(target, 2);
    let position = living.iter().filter(|id| bucket_of(**id, 2) == bucket && **id < target).count();
    let age = |at: usize, nth: usize| (at == bucket && nth == position).then_some(Duration::ZERO);
    members.merge_ages(2, age, later);
    let alive = members.check_alive(later, later).alive;
    assert_eq!(alive, Some(BTreeSet::from([members.own, target])));
}

#[test]
fn a_new_version_changes_the_records_hash_and_a_new_generation_the_members_hash() {
    let now = Instant::now();
    let unit = AgeUnit::new(Duration::from_secs(1), timeouts().silence);
    let mut members = membership_tables(40).remove(0);
    let (changed, other) = (members.own, NodeId::of_public_key(&[7]));
    let before = members.buckets(0, unit, now).remove(0);
    members.store_record(sealed(other, 1, 2), now);
    let later = members.buckets(0, unit, now).remove(0);
    assert!(later.members_hash == before.members_hash && later.records_hash != before.records_hash);
    members.store_record(sealed(changed, 2, 1), now);
    assert_ne!(members.buckets(0, unit, now).remove(0).members_hash, before.members_hash);
}

#[test]
fn the_latest_heartbeat_counts_and_dead_nodes_are_eventually_forgotten() {
    let (now, own, other) = (Instant::now(), NodeId::of_public_key(&[0]), NodeId::of_public_key(&[1]));
    let second = Duration::from_secs(1);
    let mut members = Members::new(own, timeouts());
    members.store_record(sealed(own, 1, 1), now);
    members.store_record(sealed(other, 1, 1), now);
    let check = members.check_alive(now, now);
    assert_eq!(check.alive, Some(BTreeSet::from([own])), "a record alone does not prove liveness");

    members.record_liveness(other, Duration::from_millis(100), now + second);
    members.record_liveness(other, Duration::from_millis(800), now + second);
    let check = members.check_alive(now + second, now + second);
    assert_eq!(check.alive, Some(BTreeSet::from([own, other])));
    let dies_at = now + second + second - Duration::from_millis(100);
    assert_eq!(check.next_death, Some(dies_at));

    assert_eq!(members.check_alive(dies_at, dies_at).alive, Some(BTreeSet::from([own])));
    assert_eq!(members.next_dead(own), Some(other));
    let late = dies_at + timeouts().retention;
    assert_eq!(members.check_alive(late, late).forgotten, [other]);
    assert_eq!(members.len(), 1);
}

#[test]
fn known_live_nodes_keep_their_liveness_across_a_restart() {
    let (now, other) = (Instant::now(), NodeId::of_public_key(&[1]));
    let mut members = membership_tables(2).remove(0);
    members.store_record(sealed(other, 9, 1), now);
    assert_eq!(members.check_alive(now, now).alive, None, "nothing has changed");
}
