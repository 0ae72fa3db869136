//! Tests with malicious members (liars), which send false reports.

use super::{
    super::super::wire::{Age, Entry},
    *,
};

fn pulse(unit: AgeUnit, buckets: Vec<Bucket>) -> Bytes {
    Message::Pulse(Pulse { unit, wants_response: true, buckets }).encode()
}

#[test]
fn a_liar_keeps_dead_nodes_listed_only_while_it_lies() {
    let mut world = World::of(8);
    let (liar, dead, viewer) = (world.ids[0], world.ids[3], world.ids[5]);
    world.kill(dead);
    let rest = world.ids.clone();
    for _ in 0..100 {
        world.run(MILLIS * 50);
        let unit = AgeUnit::new(MILLIS * 200, MILLIS * 1_800);
        let entry = Entry { id: dead, generation: 1, version: 1, age: Age(1) };
        let lie = Detail { unit, prefix_bits: 0, buckets: vec![0], entries: vec![entry] };
        world.send(liar, viewer, Message::Detail(lie).encode());
        assert!(world.view(viewer).contains(&dead));
    }
    world.run_until_views_match(MILLIS * 2_500, &rest, &rest);
}

#[test]
fn false_ages_cannot_declare_a_node_dead() {
    let mut world = World::of(8);
    let ids = world.ids.clone();
    let liar = ids[2];
    let unit = AgeUnit::new(MILLIS * 200, MILLIS * 1_800);
    let honest: Vec<_> = ids.iter().copied().filter(|id| *id != liar).collect();
    for age in [Age(254), Age::NEVER] {
        for _ in 0..100 {
            world.run(MILLIS * 20);
            for to in &honest {
                let entry = |id: &NodeId| Entry { id: *id, generation: 1, version: 1, age };
                let entries = ids.iter().map(entry).collect();
                let detail = Detail { unit, prefix_bits: 0, buckets: vec![0], entries };
                world.send(liar, *to, Message::Detail(detail).encode());
                let mut buckets = world.nodes[to].machine.members.buckets(0, unit, world.now);
                buckets[0].ages.iter_mut().for_each(|sent| *sent = age);
                world.send(liar, *to, pulse(unit, buckets));
            }
            world.assert_all_see(8);
        }
    }
}

#[test]
fn a_member_that_forwards_nothing_isolates_no_node() {
    let mut world = World::of(12);
    let ids = world.ids.clone();
    for silent in ids.iter().copied() {
        // The silent member forwards nothing, and only reports that it is alive.
        world.scripted_nodes = BTreeSet::from([silent]);
        for _ in 0..60 {
            world.run(MILLIS * 50);
            for to in &ids {
                world.send(silent, *to, pulse(AgeUnit::new(MILLIS, MILLIS), Vec::from([empty_bucket()])));
            }
            for viewer in ids.iter().filter(|id| **id != silent) {
                assert_eq!(world.view(*viewer).len(), 12, "seen by {viewer}");
            }
        }
        world.scripted_nodes.clear();
        world.run(MILLIS * 2_000);
    }
}

fn empty_bucket() -> Bucket {
    Bucket { members_hash: 0, records_hash: 0, ages: Vec::new() }
}

/// Sends a record from `liar` to `viewer`, and returns the viewer's rejections.
fn send_record(
    world: &mut World,
    liar: NodeId,
    viewer: NodeId,
    entry: Entry,
    text: &Arc<str>,
) -> Vec<Rejection> {
    let unit = AgeUnit::new(MILLIS * 200, MILLIS * 1_800);
    let records = vec![SentRecord { entry, text: Arc::clone(text) }];
    let message = Records { unit, purpose: Purpose::News, wanted: Vec::new(), records };
    world.rejected.clear();
    world.send(liar, viewer, Message::Records(message).encode());
    world.run(world.delay);
    std::mem::take(&mut world.rejected)
}

#[test]
fn only_records_signed_by_their_owner_are_accepted() {
    let mut world = World::of(4);
    let [viewer, liar, victim, _] = world.ids[..] else { panic!("four nodes") };
    let genuine = world.seal("node-2", 1, 5, NodeState::Gone).text;
    let entry = |id, generation, version| Entry { id, generation, version, age: Age(1) };
    let forged: Arc<str> = "AAAA".into();
    let mut inject = |entry, text: &Arc<str>| send_record(&mut world, liar, viewer, entry, text);
    assert_eq!(inject(entry(victim, 1, 9), &forged), [Rejection::Unverified]);
    assert_eq!(inject(entry(victim, 1, 9), &genuine), [Rejection::Version]);
    assert_eq!(inject(entry(victim, 2, 5), &genuine), [Rejection::Version]);
    assert_eq!(
        inject(entry(viewer, 9, 5), &genuine),
        [Rejection::Unverified],
        "another node's record under our id"
    );
    assert_eq!(inject(entry(NodeId::from_bytes([9; 16]), 9, 5), &genuine), [Rejection::Unverified]);
    world.assert_all_see(4);
    assert!(world.nodes[&viewer].machine.stop_reason().is_none());
}

#[test]
fn nodes_that_were_never_seen_alive_take_no_slot() {
    let mut world = World::of(4);
    let (viewer, liar) = (world.ids[0], world.ids[1]);
    let stranger = world.seal("stranger", 1, 1, NodeState::Ready);
    let id = stranger.record.id;
    for age in [Age::NEVER, Age(200)] {
        let entry = Entry { id, generation: 1, version: 1, age };
        assert_eq!(send_record(&mut world, liar, viewer, entry, &stranger.text), []);
    }
    assert_eq!(world.nodes[&viewer].machine.nodes(), 4);
}

#[test]
fn a_full_mesh_rejects_further_nodes_and_reports_it() {
    let mut world = World::new();
    world.config.nodes_max = 3;
    for number in 0..3 {
        world.join(&format!("node-{number}"), 1);
        world.run(MILLIS * 500);
    }
    let known = world.ids.clone();
    let late = world.join("late", 1);
    world.run(MILLIS * 3_000);
    assert!(world.rejected.contains(&Rejection::Full));
    assert!(known.iter().all(|id| !world.view(*id).contains(&late)));
}

#[test]
fn verification_stops_after_too_many_bad_records() {
    let mut world = World::of(2);
    let (viewer, liar) = (world.ids[0], world.ids[1]);
    let unit = AgeUnit::new(MILLIS * 200, MILLIS * 1_800);
    let entry = |version| Entry { id: liar, generation: 1, version, age: Age(1) };
    let forged = |version| SentRecord { entry: entry(version), text: "AAAA".into() };
    let records = (2..500).map(forged).collect();
    let message = Records { unit, purpose: Purpose::News, wanted: Vec::new(), records };
    world.send(liar, viewer, Message::Records(message).encode());
    world.run(world.delay);
    assert_eq!(world.rejected, [Rejection::Unverified; FAILURES_PER_MESSAGE_MAX + 1]);
}

#[test]
fn responses_to_a_flood_of_requests_are_rate_limited() {
    let mut world = World::of(30);
    let (viewer, liar) = (world.ids[0], world.ids[1]);
    // Suppress the liar's regular messages, so that it sends only the requests below.
    world.make_scripted(liar);
    let (before, started_at) = (world.bytes, world.now);
    let wanted = world.ids.clone();
    let mut request_bytes = 0;
    for _ in 0..1_000 {
        let unit = AgeUnit::new(MILLIS * 200, MILLIS * 1_800);
        let pulse_request = pulse(unit, vec![empty_bucket()]);
        let record_request =
            Records { unit, purpose: Purpose::Response, wanted: wanted.clone(), records: Vec::new() };
        let record_request = Message::Records(record_request).encode();
        request_bytes += pulse_request.len() + record_request.len();
        world.send(liar, viewer, pulse_request);
        world.send(liar, viewer, record_request);
        world.run(MILLIS);
    }
    assert_eq!(world.now - started_at, MILLIS * 1_000);
    let response_bytes = world.bytes - before - request_bytes;
    // In one second, the rate limit allows twenty `Detail` responses of about 1 KB each, and twenty `Records`
    // responses of about 25 KB each.
    assert!(response_bytes < 25 * 30 * 1_000, "{response_bytes} bytes");
}

#[test]
fn invalid_messages_are_counted_and_ignored() {
    let mut world = World::of(3);
    let (viewer, liar) = (world.ids[0], world.ids[1]);
    for bytes in [&b""[..], &[0], &[9, 0, 0, 0, 1], b"GET / HTTP/1.1\r\n"] {
        world.send(liar, viewer, Bytes::copy_from_slice(bytes));
    }
    world.run(world.delay);
    assert_eq!(world.rejected, [Rejection::Malformed; 4]);
    world.assert_all_see(3);
}

#[test]
fn responses_marked_as_truncated_are_followed_up_at_a_limited_rate() {
    let mut world = World::of(30);
    let (viewer, liar) = (world.ids[0], world.ids[1]);
    world.make_scripted(liar);
    let mut responses = 0;
    for _ in 0..1_000 {
        let unit = AgeUnit::new(MILLIS * 200, MILLIS * 1_800);
        let truncated =
            Records { unit, purpose: Purpose::TruncatedResponse, wanted: Vec::new(), records: Vec::new() };
        world.send(liar, viewer, Message::Records(truncated).encode());
        world.run(MILLIS);
        responses += world.queue.iter().filter(|(_, from, to, _)| (*from, *to) == (viewer, liar)).count();
    }
    // Expect twenty responses per second, plus the viewer's regular pulses.
    assert!((20..40).contains(&responses), "{responses} responses");
}

#[test]
fn an_announcement_flood_is_limited_to_three_records_per_interval_and_neighbour() {
    let mut world = World::of(30);
    let liar = world.ids[1];
    let before = world.bytes;
    for version in 2..2_000 {
        let own = world.seal("node-1", 1, version, NodeState::Ready);
        world.act(liar, |machine, now| machine.announce(own, now));
        world.run(MILLIS);
    }
    let record = world.seal("node-1", 1, 2_000, NodeState::Ready).text.len() + 64;
    let per_node = (world.bytes - before) / 30;
    // Allow fifteen records per second to each of four neighbours, plus half as much for reconciliation.
    let limit = 2 * 15 * 4 * record * 3 / 2;
    assert!(per_node < limit, "{per_node} bytes for each node in two seconds; limit {limit}");
    world.assert_all_see(30);
}

#[test]
fn repeatedly_reviving_dead_nodes_adds_little_traffic() {
    let mut world = World::of(30);
    let (liar, dead) = (world.ids[0], world.ids[3]);
    let before = world.bytes;
    world.run(MILLIS * 10_000);
    let idle_bytes = world.bytes - before;
    let all = world.ids.clone();
    world.kill(dead);
    let viewers = world.ids.clone();
    let (before, mut lies) = (world.bytes, 0);
    for _ in 0..100 {
        let unit = AgeUnit::new(MILLIS * 200, MILLIS * 1_800);
        // Claim that the dead node was heard from 575 ms ago (23 units of 25 ms), so that it appears alive.
        let reported = |id: &NodeId| if *id == dead { Age(23) } else { Age::NEVER };
        let entry = |id: &NodeId| Entry { id: *id, generation: 1, version: 1, age: reported(id) };
        let lie = Detail { unit, prefix_bits: 0, buckets: vec![0], entries: all.iter().map(entry).collect() };
        for viewer in viewers.iter().filter(|id| **id != liar) {
            let lie = Message::Detail(lie.clone()).encode();
            lies += lie.len();
            world.send(liar, *viewer, lie);
        }
        world.run(MILLIS * 100);
    }
    let attack_bytes = world.bytes - before - lies;
    assert!(attack_bytes < idle_bytes * 5, "{attack_bytes} bytes under attack, {idle_bytes} when idle");
}
