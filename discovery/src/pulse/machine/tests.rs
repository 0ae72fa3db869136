//! Tests of several pulse state machines that exchange messages in simulated time.

mod liars;
mod links;

use std::collections::{BTreeMap, VecDeque};

use qmesh_test_support::size;
use qmesh_transport::{Authority, Identity};
use rustls_pki_types::UnixTime;
use xxhash_rust::xxh3::xxh3_64;

use super::*;
use crate::{Announcement, Directory, record::Order};

const MILLIS: Duration = Duration::from_millis(1);

/// A simulated mesh: the nodes, and the network between them.
struct World {
    identity: Identity,
    config: Config,
    now: Instant,
    nodes: BTreeMap<NodeId, Node>,
    ids: Vec<NodeId>,
    /// The messages in flight: arrival time, sender, recipient and content.
    queue: VecDeque<(Instant, NodeId, NodeId, Bytes)>,
    /// The nodes on one side of a partition.
    partitioned: BTreeSet<NodeId>,
    /// A remote node, and the only node with which it can exchange messages (its gateway).
    remote: Option<(NodeId, NodeId)>,
    /// Nodes that receive no message.
    cannot_receive: BTreeSet<NodeId>,
    /// Nodes whose messages are all lost.
    cannot_send: BTreeSet<NodeId>,
    /// How long a message takes.
    delay: Duration,
    /// The percentage of messages that are lost.
    loss: u64,
    /// How many messages were sent so far.
    sent: u64,
    /// How many bytes were sent so far.
    bytes: usize,
    /// Nodes whose own messages are suppressed, so that a test can send messages in their name.
    scripted_nodes: BTreeSet<NodeId>,
    rejected: Vec<Rejection>,
}

struct Node {
    machine: Machine,
    directory: Directory,
}

impl World {
    fn new() -> Self {
        Self {
            identity: Identity::seeded(&Authority::ephemeral("test").unwrap(), 1),
            config: Config::local(),
            now: Instant::now(),
            nodes: BTreeMap::new(),
            ids: Vec::new(),
            queue: VecDeque::new(),
            partitioned: BTreeSet::new(),
            remote: None,
            cannot_receive: BTreeSet::new(),
            cannot_send: BTreeSet::new(),
            delay: MILLIS,
            loss: 0,
            sent: 0,
            bytes: 0,
            scripted_nodes: BTreeSet::new(),
            rejected: Vec::new(),
        }
    }

    /// A mesh of `count` nodes that know each other.
    fn of(count: usize) -> Self {
        let mut world = Self::new();
        for number in 0..count {
            world.join(&format!("node-{number}"), 1);
            world.run(MILLIS * 17);
        }
        world.run(MILLIS * 1_000);
        world.assert_all_see(count);
        world
    }

    /// Starts a node, and opens a session (`greet`) between it and one of the existing nodes.
    fn join(&mut self, name: &str, generation: u64) -> NodeId {
        let credentials = self.identity.credentials(name).unwrap();
        let id = credentials.id();
        let node = Node { machine: Machine::new(&self.config, credentials), directory: Directory::new(id) };
        self.nodes.insert(id, node);
        let own = self.seal(name, generation, 1, NodeState::Ready);
        // Add the node's own record to its directory, as `GopherMap` does.
        self.nodes[&id].directory.apply(Event::Records(vec![Arc::clone(&own.record)]));
        self.act(id, |machine, now| machine.start(own, now));
        if let Some(gateway) = self.ids.get(self.ids.len() / 2).copied().filter(|gateway| *gateway != id) {
            self.act(id, |machine, now| machine.greet(gateway, now));
            self.act(gateway, |machine, now| machine.greet(id, now));
        }
        self.ids.retain(|known| *known != id);
        self.ids.push(id);
        id
    }

    /// Signs a record for the node with this name.
    fn seal(&self, name: &str, generation: u64, version: u64, state: NodeState) -> Sealed {
        let announcement = Announcement { state, addresses: Vec::new(), zone: None, services: Vec::new() };
        let order = Order { incarnation: 1, generation, version };
        Sealed::seal(&self.identity.credentials(name).unwrap(), order, &announcement).unwrap()
    }

    fn kill(&mut self, id: NodeId) {
        self.nodes.remove(&id);
        self.ids.retain(|known| *known != id);
    }

    /// Runs one step of a node's machine, applies the resulting events and sends the resulting messages.
    fn act(&mut self, id: NodeId, act: impl FnOnce(&mut Machine, Instant) -> Effects) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let Effects { messages, events, rejected } = act(&mut node.machine, self.now);
        events.into_iter().for_each(|event| node.directory.apply(event));
        self.rejected.extend(rejected);
        if self.scripted_nodes.contains(&id) {
            return;
        }
        for (to, message) in messages {
            self.send(id, to, message.encode());
        }
    }

    fn send(&mut self, from: NodeId, to: NodeId, message: Bytes) {
        self.bytes += message.len();
        let is_reachable = self.remote.is_none_or(|(remote, gateway)| {
            [from, to].iter().all(|id| *id != remote) || [from, to].contains(&gateway)
        });
        let is_reachable =
            is_reachable && !self.cannot_send.contains(&from) && !self.cannot_receive.contains(&to);
        self.sent += 1;
        let is_lost = xxh3_64(&self.sent.to_be_bytes()) % 100 < self.loss;
        if is_reachable && !is_lost && self.partitioned.contains(&from) == self.partitioned.contains(&to) {
            self.queue.push_back((self.now + self.delay, from, to, message));
        }
    }

    /// Advances simulated time, delivering messages and firing timers.
    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let wakes = self.nodes.iter().filter_map(|(id, node)| Some((node.machine.wakes_at()?, *id)));
            let wake = wakes.min();
            let arrival = self.queue.front().map(|message| message.0);
            let next = arrival.into_iter().chain(wake.map(|wake| wake.0)).min();
            let Some(next) = next.filter(|next| *next <= end) else { break };
            self.now = self.now.max(next);
            if arrival == Some(next)
                && let Some((_, from, to, message)) = self.queue.pop_front()
            {
                let date = UnixTime::now();
                self.act(to, |machine, now| {
                    machine.received(from, message, Now { wall: date, instant: now })
                });
            } else if let Some((_, id)) = wake {
                self.act(id, Machine::tick);
            }
        }
        self.now = end;
    }

    /// Runs until all `viewers` see exactly the `expected` nodes. Returns how long that took.
    fn run_until_views_match(
        &mut self,
        limit: Duration,
        viewers: &[NodeId],
        expected: &[NodeId],
    ) -> Duration {
        let started_at = self.now;
        let expected: BTreeSet<_> = expected.iter().copied().collect();
        while !viewers.iter().all(|viewer| self.view(*viewer) == expected) {
            assert!(self.now - started_at < limit, "the views did not converge within {limit:?}");
            self.run(MILLIS * 5);
        }
        self.now - started_at
    }

    fn view(&self, viewer: NodeId) -> BTreeSet<NodeId> {
        self.nodes[&viewer].directory.snapshot().nodes().map(|record| record.id).collect()
    }

    fn assert_all_see(&self, count: usize) {
        for id in self.nodes.keys() {
            assert_eq!(self.view(*id).len(), count, "the number of nodes seen by {id}");
        }
    }

    /// Suppresses a node's own messages, so that only the test sends messages in that node's name.
    fn make_scripted(&mut self, id: NodeId) {
        self.scripted_nodes.insert(id);
    }
}

#[test]
fn a_joining_node_is_known_everywhere_within_a_few_messages() {
    let mut world = World::of(60);
    world.join("late", 1);
    let ids = world.ids.clone();
    let took = world.run_until_views_match(MILLIS * 100, &ids, &ids);
    assert!(took <= MILLIS * 20, "{took:?}");
}

#[test]
fn dead_nodes_leave_all_directories_within_two_seconds_at_about_the_same_time() {
    let mut world = World::of(60);
    world.kill(world.ids[7]);
    let ids = world.ids.clone();
    let any_view_shrank = |world: &World| ids.iter().any(|id| world.view(*id).len() < 60);
    let started_at = world.now;
    while !any_view_shrank(&world) {
        world.run(MILLIS * 5);
    }
    let first = world.now - started_at;
    let last = first + world.run_until_views_match(MILLIS * 500, &ids, &ids);
    assert!(first >= world.config.silence_min && last < MILLIS * 2_000, "{first:?} to {last:?}");
    assert!(last - first < MILLIS * 400, "{first:?} to {last:?}");
}

#[test]
fn survivors_converge_when_half_of_the_nodes_die_at_once() {
    let mut world = World::of(60);
    for _ in 0..30 {
        world.kill(world.ids[0]);
    }
    let ids = world.ids.clone();
    world.run_until_views_match(MILLIS * 6_000, &ids, &ids);
}

#[test]
fn a_pause_below_the_minimum_timeout_is_tolerated() {
    let mut world = World::of(size::of(20, 100));
    let paused = world.ids[11];
    world.make_scripted(paused);
    world.run(world.config.silence_min);
    world.scripted_nodes.clear();
    let ids = world.ids.clone();
    for _ in 0..40 {
        world.run(MILLIS * 50);
        world.assert_all_see(ids.len());
    }
}

#[test]
fn a_resumed_node_does_not_declare_its_peers_dead() {
    let mut world = World::of(10);
    let ids = world.ids.clone();
    // Pause all nodes at once, as when their host is suspended: no message is in flight, and no timer fires.
    world.queue.clear();
    world.now += Duration::from_mins(1);
    for _ in 0..40 {
        world.run(MILLIS * 50);
        world.assert_all_see(ids.len());
    }
    world.kill(ids[3]);
    let rest = world.ids.clone();
    world.run_until_views_match(MILLIS * 2_000, &rest, &rest);
}

#[test]
fn a_change_is_sent_immediately_and_a_burst_is_batched() {
    let mut world = World::of(40);
    let author = world.ids[5];
    let before = world.bytes;
    for version in 2..100 {
        let own = world.seal("node-5", 1, version, NodeState::Ready);
        world.act(author, |machine, now| machine.announce(own, now));
    }
    let all_have_version = |world: &World, version| {
        let has_version =
            |id: &NodeId| world.nodes[id].directory.snapshot().node(author).unwrap().version >= version;
        // Skip the author, whose directory is updated by `GopherMap` and not by the machine.
        world.ids.iter().filter(|id| **id != author).all(has_version)
    };
    world.run(MILLIS * 20);
    assert!(all_have_version(&world, 2), "the first version is forwarded at once");
    world.run(world.config.interval * 4);
    assert!(all_have_version(&world, 99), "the last version follows with the next pulses");
    let per_node = (world.bytes - before) / 40;
    assert!(per_node < 20_000, "{per_node} bytes for 98 versions");
}

#[test]
fn a_departed_node_is_not_a_neighbour_and_is_eventually_forgotten() {
    let mut world = World::of(10);
    let leaver = world.ids[4];
    let gone = world.seal("node-4", 1, 2, NodeState::Gone);
    world.act(leaver, |machine, now| machine.announce(gone, now));
    let rest: Vec<_> = world.ids.iter().copied().filter(|id| *id != leaver).collect();
    // Allow for two or three hops of a millisecond each.
    world.run(MILLIS * 4);
    world.run_until_views_match(MILLIS, &rest, &rest);
    world.kill(leaver);
    world.run(world.config.dead_grace + MILLIS * 5_000);
    assert!(rest.iter().all(|id| world.nodes[id].machine.nodes() == 9));
    world.assert_all_see(9);
}

#[test]
fn a_superseded_generation_stops_and_reports_the_newer_one() {
    let mut world = World::of(4);
    let id = world.ids[1];
    world.kill(id);
    world.join("node-1", 500);
    world.run(MILLIS * 100);
    world.kill(id);
    world.join("node-1", 7);
    world.run(MILLIS * 500);
    let stop_reason = world.nodes[&id].machine.stop_reason();
    assert_eq!(stop_reason, Some(GossipStopped::Superseded { generation: 500 }));
}

size::also_in_full!(a_pause_below_the_minimum_timeout_is_tolerated);
