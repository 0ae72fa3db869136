//! Tests of false reports that need a valid signature, and of the filter's state.

use qmesh_transport::{Authority, Identity};

use super::*;
use crate::{
    Announcement,
    record::{Order, Sealed},
};

const OWN_GENERATION: u64 = 100;

/// The filter of one node, and the identity that issues credentials for the nodes of its mesh.
struct Fixture {
    identity: Identity,
    filter: Filter,
}

fn fixture() -> Fixture {
    let identity = Identity::issued_by(&Authority::ephemeral("test").unwrap());
    let mut filter = Filter::new(identity.credentials("me").unwrap(), 10);
    filter.start_run(OWN_GENERATION);
    Fixture { identity, filter }
}

fn now() -> Now {
    Now { wall: UnixTime::now(), instant: Instant::now() }
}

/// Signs a record for the node with these credentials.
fn seal(credentials: &Credentials, generation: u64, version: u64) -> Sealed {
    let announcement = Announcement::ready();
    Sealed::seal(credentials, Order { incarnation: 1, generation, version }, &announcement).unwrap()
}

/// An honest delta about a record.
fn delta_for(sealed: &Sealed) -> NodeDelta {
    let (generation, version) = sealed.record.order();
    let entry = Entry { key: KEY.into(), value: sealed.text.to_string(), version, status: Status::Set };
    NodeDelta {
        member: MemberId::new(sealed.record.id, generation),
        gc_version: 0,
        from: 7,
        entries: vec![entry],
        newest: None,
    }
}

fn entry(id: NodeId, generation: u64, heartbeat: u64) -> DigestEntry {
    DigestEntry { member: MemberId::new(id, generation), heartbeat, gc_version: 0, version: 1 }
}

fn syn(entries: Vec<DigestEntry>) -> Message {
    Message::Syn { digest: entries, mesh: "test".into() }
}

impl Fixture {
    fn credentials(&self, name: &str) -> Credentials {
        self.identity.credentials(name).unwrap()
    }

    /// Filters a message from an unknown node.
    fn check_message(&mut self, message: Message) -> FilterResult {
        let from = self.credentials("messenger").id();
        self.filter.check_message(from, message, now())
    }

    /// Filters an `Ack` message that contains `delta`.
    fn ack(&mut self, delta: NodeDelta) -> FilterResult {
        self.check_message(Message::Ack { delta: vec![delta] })
    }
}

fn is_empty(filtered: &FilterResult) -> bool {
    match filtered.message.as_ref() {
        Some(Message::Syn { digest, .. }) => digest.is_empty(),
        Some(Message::Ack { delta }) => delta.is_empty(),
        Some(Message::SynAck { digest, delta }) => digest.is_empty() && delta.is_empty(),
        Some(Message::BadCluster) | None => true,
    }
}

#[track_caller]
fn check_rejected(filtered: &FilterResult, rejection: Rejection) {
    assert_eq!(filtered.rejected, [rejection]);
    assert!(is_empty(filtered) && filtered.records.is_empty(), "{filtered:?}");
}

#[test]
fn a_valid_record_passes_as_a_delta_from_version_zero() {
    let mut fixture = fixture();
    let sealed = seal(&fixture.credentials("peer"), 5, 3);
    let filtered = fixture.ack(delta_for(&sealed));
    assert_eq!(filtered.records, [Arc::clone(&sealed.record)]);
    assert_eq!(
        filtered.message,
        Some(Message::Ack { delta: vec![NodeDelta { from: 0, ..delta_for(&sealed) }] })
    );
}

#[test]
fn an_echo_of_our_record_is_rejected_only_if_modified() {
    let mut fixture = fixture();
    let mut echo = delta_for(&seal(&fixture.filter.credentials, OWN_GENERATION, 3));
    let filtered = fixture.ack(echo.clone());
    assert!(
        is_empty(&filtered) && filtered.rejected.is_empty() && filtered.records.is_empty(),
        "{filtered:?}"
    );
    echo.entries[0].version = 4;
    check_rejected(&fixture.ack(echo), Rejection::AboutUs);
}

#[test]
fn a_genuine_record_under_another_version_or_generation_is_rejected() {
    let mut fixture = fixture();
    let sealed = seal(&fixture.credentials("peer"), 5, 3);
    let mut later = delta_for(&sealed);
    later.entries[0].version = 1_000;
    check_rejected(&fixture.ack(later), Rejection::Version);
    let mut newer = delta_for(&sealed);
    newer.member.generation = 6;
    check_rejected(&fixture.ack(newer), Rejection::Version);
}

#[test]
fn an_already_verified_record_under_another_version_is_rejected() {
    let mut fixture = fixture();
    let sealed = seal(&fixture.credentials("peer"), 5, 3);
    fixture.ack(delta_for(&sealed));
    let mut later = delta_for(&sealed);
    later.entries[0].version = 1_000;
    check_rejected(&fixture.ack(later), Rejection::Version);
}

#[test]
fn a_genuine_record_under_another_nodes_id_is_rejected() {
    let mut fixture = fixture();
    let sealed = seal(&fixture.credentials("liar"), 5, 3);
    let victim = fixture.credentials("victim").id();
    let lie = NodeDelta { member: MemberId::new(victim, 5), ..delta_for(&sealed) };
    check_rejected(&fixture.ack(lie), Rejection::Unverified);
}

#[test]
fn a_record_by_another_authority_is_rejected() {
    let mut fixture = fixture();
    let stranger = Identity::issued_by(&Authority::ephemeral("test").unwrap()).credentials("peer").unwrap();
    check_rejected(&fixture.ack(delta_for(&seal(&stranger, 5, 3))), Rejection::Unverified);
}

#[test]
fn replayed_old_state_is_ignored_but_not_rejected() {
    let mut fixture = fixture();
    let peer = fixture.credentials("peer");
    fixture.ack(delta_for(&seal(&peer, 5, 3)));
    for (generation, version) in [(5, 2), (4, 9)] {
        let filtered = fixture.ack(delta_for(&seal(&peer, generation, version)));
        assert!(
            is_empty(&filtered) && filtered.rejected.is_empty() && filtered.records.is_empty(),
            "{filtered:?}"
        );
    }
}

#[test]
fn superseded_runs_under_a_retired_root_are_ignored_but_not_rejected() {
    let mut fixture = fixture();
    let (me, peer) = (fixture.credentials("me"), fixture.credentials("peer"));
    fixture.ack(delta_for(&seal(&peer, 5, 3)));
    let retired = Identity::issued_by(&Authority::ephemeral("test").unwrap()).credentials("peer").unwrap();
    for id in [me.id(), peer.id()] {
        let earlier = NodeDelta { member: MemberId::new(id, 4), ..delta_for(&seal(&retired, 4, 1)) };
        let filtered = fixture.ack(earlier);
        assert!(is_empty(&filtered) && filtered.rejected.is_empty(), "{filtered:?}");
    }
}

#[test]
fn the_same_record_is_verified_once() {
    let mut fixture = fixture();
    let delta = delta_for(&seal(&fixture.credentials("peer"), 5, 3));
    fixture.ack(delta.clone());
    // A century later the certificate has expired, so a second verification of the record would fail.
    let century = Duration::from_hours(24 * 365 * 100);
    let later = Now { wall: UnixTime::since_unix_epoch(century), ..now() };
    let from = fixture.credentials("messenger").id();
    let filtered = fixture.filter.check_message(from, Message::Ack { delta: vec![delta.clone()] }, later);
    assert!(!is_empty(&filtered) && filtered.records.is_empty());

    let mut fresh = Filter::new(fixture.credentials("me"), 10);
    let filtered = fresh.check_message(from, Message::Ack { delta: vec![delta] }, later);
    assert_eq!(filtered.rejected, [Rejection::Unverified]);
}

#[test]
fn verification_stops_after_too_many_bad_records() {
    let mut fixture = fixture();
    let sealed = seal(&fixture.credentials("liar"), 5, 3);
    let lie = |number: u8| NodeDelta {
        member: MemberId::new(NodeId::from_bytes([number; 16]), 5),
        ..delta_for(&sealed)
    };
    let filtered = fixture.check_message(Message::Ack { delta: (0..200).map(lie).collect() });
    assert_eq!(filtered.rejected.len(), FAILURES_PER_MESSAGE_MAX + 1);
}

#[test]
fn a_digest_keeps_only_verified_nodes_and_its_sender() {
    let mut fixture = fixture();
    let peer = fixture.credentials("peer");
    let report = || syn(vec![entry(peer.id(), 5, 9)]);
    let filtered = fixture.check_message(report());
    assert!(is_empty(&filtered));
    assert_eq!((filtered.unproven, filtered.rejected), (1, vec![]));

    let filtered = fixture.filter.check_message(peer.id(), report(), now());
    assert!(!is_empty(&filtered), "a node's report about itself is accepted");
    assert!(!is_empty(&fixture.check_message(report())), "later reports about the node are accepted");
}

#[test]
fn a_record_validates_its_digest_entry_in_the_same_message() {
    let mut fixture = fixture();
    let sealed = seal(&fixture.credentials("peer"), 5, 3);
    let digest = vec![entry(sealed.record.id, 5, 9)];
    let filtered =
        fixture.check_message(Message::SynAck { digest: digest.clone(), delta: vec![delta_for(&sealed)] });
    let Some(Message::SynAck { digest: kept, .. }) = filtered.message else { panic!("{filtered:?}") };
    assert_eq!(kept, digest);
}

#[test]
fn an_earlier_generation_is_not_accepted_again() {
    let mut fixture = fixture();
    let peer = fixture.credentials("peer");
    fixture.ack(delta_for(&seal(&peer, 5, 3)));
    let filtered = fixture.filter.check_message(peer.id(), syn(vec![entry(peer.id(), 4, 9)]), now());
    assert!(is_empty(&filtered) && filtered.rejected.is_empty(), "{filtered:?}");
}

#[test]
fn a_newer_generation_of_this_node_counts_only_if_this_node_signed_it() {
    let mut fixture = fixture();
    let me = fixture.credentials("me");
    let filtered = fixture.check_message(syn(vec![entry(me.id(), 900, 9)]));
    assert!(is_empty(&filtered));
    let stranger = seal(&fixture.credentials("liar"), 900, 1);
    let lie = NodeDelta { member: MemberId::new(me.id(), 900), ..delta_for(&stranger) };
    check_rejected(&fixture.ack(lie), Rejection::Unverified);
    assert_eq!(fixture.filter.newest_own_generation(), 0);

    let filtered = fixture.ack(delta_for(&seal(&me, 900, 1)));
    assert!(is_empty(&filtered) && filtered.records.is_empty(), "our own record does not reach chitchat");
    assert_eq!(fixture.filter.newest_own_generation(), 900);
    fixture.ack(delta_for(&seal(&me, 50, 1)));
    assert_eq!(fixture.filter.newest_own_generation(), 900);
}

#[test]
fn our_heartbeat_as_reported_by_peers_is_forwarded_and_recorded() {
    let mut fixture = fixture();
    let me = fixture.credentials("me").id();
    let filtered = fixture.check_message(syn(vec![entry(me, OWN_GENERATION, 77)]));
    assert_eq!(filtered.own_heartbeat, Some(77));
    assert!(!is_empty(&filtered), "chitchat needs the entry to see which version the peer has");
}

#[test]
fn a_heartbeat_is_checked_against_the_age_of_its_generation() {
    let wall = UnixTime::since_unix_epoch(Duration::from_hours(24 * 365 * 50));
    let now = wall.as_secs() * 1_000;
    let day = 24 * 3_600 * 1_000;
    // The limit is above one heartbeat per millisecond, which no real node reaches, and below a hundred per
    // millisecond.
    for age in [0, day, 365 * day] {
        assert!(heartbeat_max(now - age, CLOCK_ERROR_MAX, wall) > age);
        assert!(heartbeat_max(now - age, CLOCK_ERROR_MAX, wall) < (age + 31 * day) * 100);
    }
    // A generation can be in the future if a clock went back. That run is treated as newly started.
    assert!(heartbeat_max(now + 365 * day, CLOCK_ERROR_MAX, wall) > day);
}

#[test]
fn only_an_increasing_heartbeat_proves_liveness() {
    let mut fixture = fixture();
    let sealed = seal(&fixture.credentials("peer"), 5, 3);
    let peer = sealed.record.id;
    fixture.ack(delta_for(&sealed));
    let mut report_heartbeat = |heartbeat| {
        fixture.check_message(syn(vec![entry(peer, 5, heartbeat)]));
        fixture.filter.nodes[&peer].runs[&5].heard_at.is_some()
    };
    assert_eq!([9, 9, 9, 8].map(&mut report_heartbeat), [false; 4]);
    assert!(report_heartbeat(10));
    assert!(fixture.filter.heard_directly_at().is_empty(), "another node reported the heartbeat");
}

#[test]
fn a_senders_own_first_heartbeat_proves_liveness() {
    let mut fixture = fixture();
    let peer = fixture.credentials("peer").id();
    let mut report_heartbeat = |heartbeat| {
        let now = now();
        fixture.filter.check_message(peer, syn(vec![entry(peer, 5, heartbeat)]), now);
        let heard_at = fixture.filter.nodes[&peer].runs[&5].heard_at;
        [heard_at == Some(now.instant), fixture.filter.heard_directly_at().get(&peer) == Some(&now.instant)]
    };
    assert_eq!([7, 7, 6, 8].map(&mut report_heartbeat), [[true; 2], [false; 2], [false; 2], [true; 2]]);
}

#[test]
fn a_digest_acknowledges_our_record_version() {
    let mut fixture = fixture();
    let [me, peer] = ["me", "peer"].map(|name| fixture.credentials(name).id());
    let ours = |generation, version| DigestEntry { version, ..entry(me, generation, 1) };
    let mut acknowledged_version = |entries| {
        fixture.filter.check_message(peer, syn(entries), now());
        fixture.filter.version_acked_by(peer)
    };
    assert_eq!(acknowledged_version(vec![ours(OWN_GENERATION, 4)]), 0, "the peer is still unknown");
    assert_eq!(
        acknowledged_version(vec![ours(OWN_GENERATION, 4), entry(peer, 5, 1)]),
        4,
        "the same message introduces the peer"
    );
    assert_eq!(
        acknowledged_version(vec![ours(OWN_GENERATION - 1, 9)]),
        4,
        "an earlier generation is ignored"
    );
    assert_eq!(acknowledged_version(vec![ours(OWN_GENERATION, 3)]), 4, "an older version is ignored");
    assert_eq!(acknowledged_version(vec![ours(OWN_GENERATION, 6)]), 6);
}

const LIMITS: SilenceLimits = SilenceLimits {
    unconfirmed: Duration::from_secs(1),
    silence: Duration::from_secs(3),
    retention: Duration::from_mins(2),
};

#[test]
fn dead_nodes_and_superseded_runs_expire_but_live_nodes_do_not() {
    let mut fixture = fixture();
    let [live, dead] = ["live", "dead"].map(|name| fixture.credentials(name));
    for sealed in [seal(&live, 4, 1), seal(&live, 5, 1), seal(&dead, 5, 1)] {
        fixture.ack(delta_for(&sealed));
    }
    let (filter, later) = (&mut fixture.filter, Instant::now() + LIMITS.retention * 2);
    assert!(!filter.has_expired(LIMITS.retention, Instant::now()));
    filter.mark_alive([live.id(), dead.id()].into_iter(), later);
    assert!(filter.has_expired(LIMITS.retention, later));
    assert_eq!(filter.evict(LIMITS, later).unwrap(), []);
    assert_eq!((filter.digest_nodes(), filter.has_expired(LIMITS.retention, later)), (3, false));

    let later = later + LIMITS.retention * 2;
    filter.mark_alive([live.id()].into_iter(), later);
    assert!(filter.has_expired(LIMITS.retention, later));
    assert_eq!(filter.evict(LIMITS, later).unwrap(), [dead.id()]);
    assert_eq!((filter.digest_nodes(), filter.has_expired(LIMITS.retention, later)), (2, false));
}

#[test]
fn a_forgotten_node_may_come_back_with_a_lower_generation() {
    let mut fixture = fixture();
    let peer = fixture.credentials("peer");
    fixture.ack(delta_for(&seal(&peer, 9, 1)));
    fixture.filter.evict(LIMITS, Instant::now() + LIMITS.retention * 2).unwrap();
    assert!(is_empty(&fixture.ack(delta_for(&seal(&peer, 9, 1)))), "peers still have the dead node's record");
    fixture.filter.readmit([peer.id()].iter());
    assert!(!is_empty(&fixture.ack(delta_for(&seal(&peer, 5, 1)))));
}

#[test]
fn the_number_of_nodes_is_limited() {
    let mut fixture = fixture();
    for number in 0..9 {
        let peer = fixture.credentials(&format!("peer-{number}"));
        assert!(!is_empty(&fixture.ack(delta_for(&seal(&peer, 5, 1)))));
    }
    assert_eq!(fixture.filter.digest_nodes(), 10);
    let late = seal(&fixture.credentials("late"), 5, 1);
    check_rejected(&fixture.ack(delta_for(&late)), Rejection::Full);
}

#[tokio::test(start_paused = true)]
async fn nodes_that_were_never_seen_alive_are_evicted_early_but_only_for_lack_of_space() {
    let mut fixture = fixture();
    let peers: Vec<_> = (0..9).map(|number| fixture.credentials(&format!("peer-{number}"))).collect();
    let started = Instant::now();
    for (batch, evictions) in [(&peers[..5], None), (&peers[5..], Some(7))] {
        for peer in batch {
            fixture.ack(delta_for(&seal(peer, 5, 1)));
        }
        fixture.filter.mark_alive(peers[..2].iter().map(Credentials::id), Instant::now());
        assert_eq!(fixture.filter.evict(LIMITS, started), None, "the reports may still arrive");
        let evicted = fixture.filter.evict(LIMITS, started + LIMITS.silence);
        assert_eq!(evicted.as_ref().map(Vec::len), evictions);
    }
    assert!(peers[..2].iter().all(|peer| fixture.filter.newest(peer.id()).is_some()));
}

#[tokio::test(start_paused = true)]
async fn an_evicted_record_stays_in_the_digest_until_it_expires_or_its_heartbeat_rises() {
    let mut fixture = fixture();
    let peers: Vec<_> = (0..9).map(|number| fixture.credentials(&format!("peer-{number}"))).collect();
    for peer in &peers {
        fixture.ack(delta_for(&seal(peer, 5, 1)));
    }
    let (later, id) = (Instant::now() + LIMITS.silence, peers[0].id());
    fixture.filter.evict(LIMITS, later).unwrap();
    for (heartbeat, is_unwanted) in [(7, true), (7, true), (8, false)] {
        fixture.check_message(syn(vec![entry(id, 5, heartbeat)]));
        assert_eq!(fixture.filter.unwanted(later).contains(&entry(id, 5, 0)), is_unwanted);
        assert_eq!(is_empty(&fixture.ack(delta_for(&seal(&peers[0], 5, 1)))), is_unwanted);
    }
    fixture.ack(delta_for(&seal(&fixture.credentials("new"), 5, 1)));
    assert_eq!(fixture.filter.digest_nodes() + fixture.filter.unwanted(later).len(), 10);
    assert_eq!(fixture.filter.unwanted(later + LIMITS.retention), []);
}
