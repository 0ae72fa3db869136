//! The simulated mesh. Each node starts with sessions to its neighbours only.

use std::collections::VecDeque;

use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::{super::joins::Joins, *};

/// The resolution of the simulation, and the default latency.
const STEP: Duration = Duration::from_millis(2);

pub(super) fn id(node: usize) -> NodeId {
    NodeId::from_bytes(xxh3_128(&(node as u64).to_be_bytes()).to_be_bytes())
}

pub(super) struct Mesh {
    now: Instant,
    nodes: Vec<Node>,
    numbers: BTreeMap<NodeId, usize>,
    /// The pairs of nodes between which all messages are lost.
    pub(super) broken: BTreeSet<(usize, usize)>,
    pub(super) loss_one_in: u64,
    /// One message of a roll call that will be lost.
    pub(super) lost_batch: Option<LostBatch>,
    pub(super) latency: Duration,
    pub(super) sent: usize,
    /// Each verdict: the judging node, and the dead one.
    pub(super) deaths: Vec<(usize, usize)>,
}

pub(super) struct LostBatch {
    /// The sender and the receiver.
    pub(super) link: (usize, usize),
    /// The number of batches that pass first.
    pub(super) after: usize,
}

struct Node {
    detector: Detector,
    sessions: BTreeSet<NodeId>,
    alive: BTreeSet<NodeId>,
    view: u64,
    /// Messages with their arrival times. They queue up while the node is stopped.
    inbox: VecDeque<(Instant, NodeId, Liveness)>,
    is_stopped: bool,
    needs_poll: bool,
}

impl Mesh {
    /// Creates a mesh at rest.
    pub(super) fn new(config: &Config, count: usize) -> Self {
        let mut mesh = Self::just_joined(config, count);
        (0..count)
            .for_each(|node| mesh.input(node, |detector, now| detector.members.joins = Joins::new(now)));
        mesh
    }

    /// Makes every node count one join for each of these generations, without adding members.
    pub(super) fn record_joins(&mut self, generations: impl IntoIterator<Item = u64>) {
        for generation in generations {
            for node in 0..self.nodes.len() {
                self.input(node, |detector, now| {
                    detector.members.joins.record(generation, &detector.timing, detector.nodes_max, now);
                });
            }
        }
    }

    /// Creates a mesh whose nodes have all joined at this moment.
    pub(super) fn just_joined(config: &Config, count: usize) -> Self {
        let now = Instant::now();
        let ids: Vec<_> = (0..count).map(id).collect();
        let node = |own: &NodeId| {
            let mut detector = Detector::new(*own, config, now);
            for id in ids.iter().copied().filter(|id| id != own) {
                detector.register(id, 1, now);
                detector.members.confirm(id, now);
            }
            let sessions = neighbours(*own, ids.iter().copied()).into_iter().collect();
            let (alive, inbox) = (BTreeSet::new(), VecDeque::new());
            Node { detector, sessions, alive, view: 0, inbox, is_stopped: false, needs_poll: true }
        };
        let mut mesh = Self {
            now,
            nodes: ids.iter().map(node).collect(),
            numbers: ids.iter().copied().zip(0..).collect(),
            broken: BTreeSet::new(),
            loss_one_in: u64::MAX,
            lost_batch: None,
            latency: STEP,
            sent: 0,
            deaths: Vec::new(),
        };
        mesh.run(STEP);
        mesh
    }

    pub(super) fn stop(&mut self, nodes: impl IntoIterator<Item = usize>) {
        nodes.into_iter().for_each(|node| self.nodes[node].is_stopped = true);
    }

    pub(super) fn resume(&mut self, nodes: impl IntoIterator<Item = usize>) {
        nodes.into_iter().for_each(|node| self.nodes[node].is_stopped = false);
    }

    /// Closes all sessions of a node, without reporting them as lost.
    pub(super) fn disconnect(&mut self, node: usize) {
        for peer in std::mem::take(&mut self.nodes[node].sessions) {
            self.nodes[self.numbers[&peer]].sessions.remove(&id(node));
        }
    }

    /// Leaves a node with one session, and no way to open another one.
    pub(super) fn firewall(&mut self, node: usize, peer: usize) {
        self.disconnect(node);
        let others = (0..self.nodes.len()).filter(|other| *other != peer);
        self.broken.extend(others.map(|other| (node.min(other), node.max(other))));
        self.dial(node, peer);
    }

    /// Stops a node gracefully. The other nodes then dial their new neighbours, as the runtime does.
    pub(super) fn leave(&mut self, node: usize) {
        self.stop([node]);
        self.disconnect(node);
        let running = Vec::from_iter((0..self.nodes.len()).filter(|other| !self.nodes[*other].is_stopped));
        let ids = Vec::from_iter(running.iter().copied().map(id));
        for other in running {
            self.input(other, |detector, _| detector.remove(id(node)));
            for peer in neighbours(id(other), ids.iter().copied()) {
                if !self.nodes[other].sessions.contains(&peer) {
                    self.dial(other, self.numbers[&peer]);
                }
            }
        }
    }

    pub(super) fn input(&mut self, node: usize, input: impl FnOnce(&mut Detector, Instant)) {
        input(&mut self.nodes[node].detector, self.now);
        self.nodes[node].needs_poll = true;
    }

    pub(super) fn peers(&self, node: usize) -> Vec<usize> {
        self.nodes[node].sessions.iter().map(|id| self.numbers[id]).collect()
    }

    pub(super) fn alive(&self, node: usize) -> &BTreeSet<NodeId> {
        &self.nodes[node].alive
    }

    pub(super) fn roll_calls(&self, node: usize) -> u64 {
        self.nodes[node].detector.roll_calls()
    }

    /// Asserts that every other node has declared these nodes dead, once, and has never declared another one
    /// dead.
    #[track_caller]
    pub(super) fn assert_dead(&self, dead: impl IntoIterator<Item = usize>) {
        let dead: BTreeSet<_> = dead.into_iter().collect();
        for node in (0..self.nodes.len()).filter(|node| !dead.contains(node)) {
            let verdicts = self.deaths.iter().filter(|(judge, _)| *judge == node);
            let mut declared: Vec<_> = verdicts.map(|(_, dead)| *dead).collect();
            declared.sort_unstable();
            assert_eq!(declared, Vec::from_iter(dead.clone()), "node {node} of {}", self.nodes.len());
            assert_eq!(self.alive(node).len(), self.nodes.len() - 1 - dead.len());
        }
    }

    pub(super) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += STEP;
            (0..self.nodes.len()).for_each(|node| self.step(node));
        }
    }

    fn step(&mut self, number: usize) {
        let (now, node) = (self.now, &mut self.nodes[number]);
        if node.is_stopped {
            return;
        }
        while let Some((_, from, message)) = node.inbox.pop_front_if(|(at, _, _)| *at <= now) {
            node.detector.received(from, message, now);
            node.needs_poll = true;
        }
        if !std::mem::take(&mut node.needs_poll) && now < node.detector.wakes_at() {
            return;
        }
        let reaches = |peer| node.sessions.contains(&peer);
        let cx = Context { now, view: node.view, reaches: &reaches };
        let Effects { messages, dials, .. } = node.detector.poll(&cx);
        assert!(node.detector.wakes_at() > now, "a poll does all work that is due");
        if let Some(alive) = node.detector.take_change() {
            self.deaths.extend(node.alive.difference(&alive).map(|dead| (number, self.numbers[dead])));
            node.view = alive.iter().chain([&id(number)]).fold(0, |view, id| view ^ xxh3_64(id.as_bytes()));
            (node.alive, node.needs_poll) = (alive, true);
        }
        for (to, message) in messages {
            let to = self.numbers[&to];
            self.sent += 1;
            let is_lost = xxh3_64(&(self.sent as u64).to_be_bytes()).is_multiple_of(self.loss_one_in);
            let is_lost = is_lost || (!message.present.is_empty() && self.loses_batch((number, to)));
            if !is_lost && self.is_linked(number, to) {
                self.nodes[to].inbox.push_back((now + self.latency, id(number), message));
            }
        }
        dials.into_iter().for_each(|peer| self.dial(number, self.numbers[&peer]));
    }

    fn loses_batch(&mut self, link: (usize, usize)) -> bool {
        let Some(lost) = self.lost_batch.take_if(|lost| lost.link == link) else { return false };
        self.lost_batch = lost.after.checked_sub(1).map(|after| LostBatch { link, after });
        self.lost_batch.is_none()
    }

    fn dial(&mut self, from: usize, to: usize) {
        if self.is_linked(from, to) && !self.nodes[to].is_stopped {
            for (node, peer) in [(from, id(to)), (to, id(from))] {
                self.nodes[node].sessions.insert(peer);
                self.input(node, |detector, now| detector.greet(peer, now));
            }
        }
    }

    fn is_linked(&self, one: usize, other: usize) -> bool {
        !self.broken.contains(&(one.min(other), one.max(other)))
    }
}
