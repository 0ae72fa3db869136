//! The state of a memory network: bound endpoints, links, and bytes in flight.
//!
//! This is a pure state machine: every change takes `now`, and future work is kept in a timer queue that a
//! driver processes. If no link has a delay, the queue holds only the idle timeouts of partitioned links, so
//! normally no timer runs.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap, VecDeque},
    num::NonZeroU64,
    task::Waker,
    time::Duration,
};

use rand::{SeedableRng, rngs::StdRng};
use tokio::time::Instant;

use super::{
    Link, MemoryConfig,
    binding::{Binding, BoundName, NameId},
    bottleneck::Bottleneck,
};
use crate::{
    NodeId, SessionClosed, SessionStats,
    mux::{Batch, Limits, Mux, SideRole},
};

/// One direction between two names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct Direction {
    pub(super) from: NameId,
    pub(super) to: NameId,
}

/// An endpoint that takes part in a session.
#[derive(Clone, Copy, Debug)]
pub(super) struct Participant {
    pub(super) name: NameId,
    pub(super) node: NodeId,
}

/// One side of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SideId {
    session: u64,
    role: SideRole,
}

pub(super) struct Network {
    pub(super) config: MemoryConfig,
    rng: StdRng,
    names: BTreeMap<String, NameId>,
    bound: BTreeMap<NameId, BoundName>,
    default_link: Link,
    links: HashMap<Direction, Link>,
    bottlenecks: BTreeMap<Direction, Bottleneck>,
    partitioned: BTreeSet<Direction>,
    paused: BTreeSet<NameId>,
    sessions: BTreeMap<u64, [SideState; 2]>,
    timers: BinaryHeap<Reverse<(Instant, u64, Timer)>>,
    /// The last id assigned to a binding, session or timer. Ids are never reused.
    last_id: u64,
}

struct SideState {
    /// The channel multiplexer of this side.
    mux: Mux,
    owner: Participant,
    /// The endpoint crashed: this side neither receives nor sends.
    crashed: bool,
    /// Batches of frames that were sent but not delivered yet, each with its arrival time. A partition can
    /// delay them further.
    in_flight: VecDeque<(Instant, Batch)>,
    /// When a timer next checks `in_flight`.
    arrival_due: Option<Instant>,
    /// Whether a timer is already set for this side's next turn at a bottleneck (a bandwidth limit). A side
    /// sends one packet per turn.
    awaits_turn: bool,
    /// The time since which the peer has been unreachable; `None` if it is reachable.
    unreachable_since: Option<Instant>,
    /// The number of live handles: the session handle and the channel halves.
    handles: usize,
    /// The number of bytes that this side has sent, and has received.
    sent: u64,
    received: u64,
}

/// A side and its peer.
struct Sides<S> {
    side: S,
    peer: S,
}

/// The check to run when a timer fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// The oldest in-flight batch from this side may have arrived.
    Arrival(SideId),
    /// The bottleneck may have capacity for a packet from this side.
    Turn(SideId),
    /// This side's idle timeout may have expired.
    IdleTimeout(SideId),
    /// This side may now detect that its peer restarted.
    Restart(SideId),
}

// === impl Network: the driver's view ===

impl Network {
    pub(super) fn new(seed: u64, config: MemoryConfig) -> Self {
        Self {
            config,
            rng: StdRng::seed_from_u64(seed),
            names: BTreeMap::new(),
            bound: BTreeMap::new(),
            default_link: Link::default(),
            links: HashMap::new(),
            bottlenecks: BTreeMap::new(),
            partitioned: BTreeSet::new(),
            paused: BTreeSet::new(),
            sessions: BTreeMap::new(),
            timers: BinaryHeap::new(),
            last_id: 0,
        }
    }

    /// When to call [`advance`](Self::advance) next.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.timers.peek().map(|Reverse((at, ..))| *at)
    }

    /// Fires all timers that are due by `now`.
    pub(super) fn advance(&mut self, now: Instant) {
        while self.next_due().is_some_and(|at| at <= now) {
            let Some(Reverse((at, _, timer))) = self.timers.pop() else { return };
            match timer {
                Timer::Arrival(side) => self.on_arrival_timer(side, at, now),
                Timer::Turn(side) => self.take_turn(side, now),
                Timer::IdleTimeout(side) => self.check_idle_timeout(side, now),
                Timer::Restart(side) => self.check_restart(side, now),
            }
        }
    }

    fn schedule(&mut self, at: Instant, timer: Timer) {
        let number = self.next_id();
        self.timers.push(Reverse((at, number, timer)));
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

// === impl Network: endpoints ===

impl Network {
    /// Binds `name`. Returns `None` if the name is in use.
    pub(super) fn bind(&mut self, name: &str, node: NodeId, now: Instant) -> Option<Binding> {
        let name = self.name_id(name);
        if self.bound.contains_key(&name) {
            return None;
        }
        let binding = Binding { name, number: self.next_id() };
        self.bound.insert(name, BoundName { binding, node, dials: Some(VecDeque::new()) });
        self.schedule_restart_checks(now);
        Some(binding)
    }

    /// Removes the endpoint. Its sessions stay open.
    pub(super) fn unbind(&mut self, binding: Binding) -> Option<BoundName> {
        if self.bound(binding).is_some() { self.bound.remove(&binding.name) } else { None }
    }

    /// Removes the endpoint and its side of every session, without notifying its peers.
    pub(super) fn crash(&mut self, name: &str, now: Instant) -> Option<BoundName> {
        let name = self.name_id(name);
        let removed = self.bound.remove(&name);
        for id in self.side_ids() {
            let Some(side) = self.side_mut(id).filter(|side| side.owner.name == name) else { continue };
            side.crashed = true;
            side.mux.end(SessionClosed::Transport("this endpoint crashed".to_owned()));
            self.flush(id, now);
        }
        if self.paused.remove(&name) {
            self.after_heal(now);
        }
        removed
    }

    pub(super) fn pause(&mut self, name: &str, now: Instant) {
        let name = self.name_id(name);
        self.paused.insert(name);
        self.update_all_reachability(now);
    }

    pub(super) fn resume(&mut self, name: &str, now: Instant) {
        let name = self.name_id(name);
        self.paused.remove(&name);
        self.after_heal(now);
    }

    pub(super) fn bound(&mut self, binding: Binding) -> Option<&mut BoundName> {
        self.bound.get_mut(&binding.name).filter(|bound| bound.binding == binding)
    }

    pub(super) fn bound_at(&mut self, name: NameId) -> Option<&mut BoundName> {
        self.bound.get_mut(&name)
    }

    /// Interns a name, whether or not it is bound.
    pub(super) fn name_id(&mut self, name: &str) -> NameId {
        if let Some(id) = self.names.get(name) {
            return *id;
        }
        let id = NameId(u32::try_from(self.names.len()).expect("fewer than four billion names"));
        self.names.insert(name.to_owned(), id);
        id
    }

    pub(super) fn direction(&mut self, from: &str, to: &str) -> Direction {
        Direction { from: self.name_id(from), to: self.name_id(to) }
    }
}

// === impl Network: links ===

impl Network {
    pub(super) fn set_link(&mut self, direction: Direction, link: Link) {
        self.links.insert(direction, link);
    }

    pub(super) fn set_bandwidth(&mut self, direction: Direction, limit: Option<NonZeroU64>, now: Instant) {
        match limit {
            Some(limit) => self.bottlenecks.insert(direction, Bottleneck::new(limit, now)),
            None => self.bottlenecks.remove(&direction),
        };
    }

    pub(super) fn set_default_link(&mut self, link: Link) {
        self.default_link = link;
    }

    pub(super) fn is_partitioned(&self, direction: Direction) -> bool {
        (!self.partitioned.is_empty() && self.partitioned.contains(&direction))
            || self.paused.contains(&direction.from)
    }

    /// Samples the latency of the next frame in `direction`.
    pub(super) fn sample_delay(&mut self, direction: Direction) -> Duration {
        self.link(direction).sample(&mut self.rng)
    }

    fn round_trip(&self, direction: Direction) -> Duration {
        self.link(direction).delay + self.link(direction.reversed()).delay
    }

    fn link(&self, direction: Direction) -> Link {
        self.links.get(&direction).copied().unwrap_or(self.default_link)
    }

    pub(super) fn cut(&mut self, directions: impl IntoIterator<Item = Direction>, now: Instant) {
        self.partitioned.extend(directions);
        self.update_all_reachability(now);
    }

    pub(super) fn heal(&mut self, directions: &[Direction], now: Instant) {
        for direction in directions {
            self.partitioned.remove(direction);
        }
        self.after_heal(now);
    }

    pub(super) fn heal_all(&mut self, now: Instant) {
        self.partitioned.clear();
        self.after_heal(now);
    }

    fn after_heal(&mut self, now: Instant) {
        self.update_all_reachability(now);
        self.schedule_restart_checks(now);
        for id in self.side_ids() {
            let Some(Sides { side, peer }) = self.pair(id) else { continue };
            let direction = side.direction_to(peer);
            if let Some((arrival, _)) = side.in_flight.front().filter(|_| !self.is_partitioned(direction)) {
                // Retransmit the frames that the partition held back.
                let at = (*arrival).max(now + self.link(direction).delay);
                self.schedule_arrival(id, at);
            }
        }
    }

    /// Updates the reachability of every side's peer after the partitions have changed.
    fn update_all_reachability(&mut self, now: Instant) {
        for id in self.side_ids() {
            self.update_reachability(id, now);
        }
    }
}

// === impl Network: sessions ===

impl Network {
    /// Creates a session between two endpoints that have accepted each other. Each side starts with one
    /// handle.
    pub(super) fn connect(&mut self, dialer: Participant, acceptor: Participant) -> [SideId; 2] {
        let session = self.next_id();
        let MemoryConfig { window, channels_max, .. } = self.config;
        let limits = Limits { channel_window: window, session_window: u32::MAX, channels_max };
        let side = |role, owner| SideState {
            mux: Mux::new(role, limits, limits, usize::MAX),
            owner,
            crashed: false,
            in_flight: VecDeque::new(),
            arrival_due: None,
            awaits_turn: false,
            unreachable_since: None,
            handles: 1,
            sent: 0,
            received: 0,
        };
        self.sessions.insert(session, [side(SideRole::Dialer, dialer), side(SideRole::Acceptor, acceptor)]);
        [SideRole::Dialer, SideRole::Acceptor].map(|role| SideId { session, role })
    }

    /// Runs a handle's action on its side of the session, then sends any resulting output. Most actions
    /// produce no output, and do not need to read the clock.
    #[inline]
    pub(super) fn act<T>(
        &mut self,
        id: SideId,
        now: impl FnOnce() -> Instant,
        act: impl FnOnce(&mut Mux) -> T,
    ) -> T {
        let side = self.side_mut(id).expect("a side lives as long as its handles");
        let result = act(&mut side.mux);
        if !side.mux.is_idle() {
            self.flush(id, now());
        }
        result
    }

    pub(super) fn add_handle(&mut self, id: SideId) {
        self.side_mut(id).expect("a side lives as long as its handles").handles += 1;
    }

    /// Records that a handle was dropped.
    pub(super) fn release(&mut self, id: SideId) {
        self.side_mut(id).expect("a side lives as long as its handles").handles -= 1;
        self.remove_session_if_closed(id);
    }

    pub(super) fn stats(&self, id: SideId) -> Option<SessionStats> {
        let Sides { side, peer } = self.pair(id)?;
        Some(SessionStats {
            round_trip: self.round_trip(side.direction_to(peer)),
            min_round_trip: None,
            bytes_sent: side.sent,
            bytes_received: side.received,
            packets_lost: 0,
        })
    }

    /// Sends a side's pending output after a change. Once the side has closed, it is unreachable for its
    /// peer.
    fn flush(&mut self, id: SideId, now: Instant) {
        if !self.bottlenecks.is_empty() && self.wait_for_turn(id, now) {
            return;
        }
        let Some(Sides { side, peer }) = self.pair_mut(id) else { return };
        let mut batch = Batch::default();
        side.mux.take(&mut batch, usize::MAX);
        let woken = side.mux.take_woken();
        let (ended, direction) = (side.mux.ended().is_some(), side.direction_to(peer));
        if !side.crashed && !batch.is_empty() {
            let arrival = now + self.sample_delay(direction);
            self.dispatch(id, arrival, batch, now);
        }
        woken.into_iter().for_each(Waker::wake);
        if ended {
            self.update_reachability(id.peer(), now);
            self.remove_session_if_closed(id);
        }
    }

    /// Schedules the next packet of an open side that sends through a bottleneck. Returns `false` for any
    /// other side.
    #[cold]
    fn wait_for_turn(&mut self, id: SideId, now: Instant) -> bool {
        let Some(Sides { side, peer }) = self.pair(id) else { return false };
        let Some(bottleneck) = self.bottlenecks.get(&side.direction_to(peer)) else { return false };
        let at = bottleneck.full_until(now).unwrap_or(now);
        let Some(side) = self.side_mut(id).filter(|side| side.mux.ended().is_none()) else { return false };
        side.mux.take_woken().into_iter().for_each(Waker::wake);
        if side.mux.has_output() && !std::mem::replace(&mut side.awaits_turn, true) {
            self.schedule(at, Timer::Turn(id));
        }
        true
    }

    /// Sends one packet from side `id`. It does so even if another session has just filled the bottleneck's
    /// queue, so that sessions take turns.
    fn take_turn(&mut self, id: SideId, now: Instant) {
        let Some([dialer, acceptor]) = self.sessions.get_mut(&id.session) else { return };
        let Sides { side, peer } = id.orient(dialer, acceptor);
        side.awaits_turn = false;
        let direction = side.direction_to(peer);
        if let Some(bottleneck) = self.bottlenecks.get_mut(&direction) {
            let mut batch = Batch::default();
            side.mux.take(&mut batch, bottleneck.packet_bytes());
            if !batch.is_empty() {
                let arrival = bottleneck.enqueue(batch.len(), now) + self.sample_delay(direction);
                self.dispatch(id, arrival, batch, now);
            }
        }
        self.flush(id, now);
    }

    fn dispatch(&mut self, id: SideId, arrival: Instant, batch: Batch, now: Instant) {
        let Some(side) = self.side_mut(id) else { return };
        // Never arrive before an earlier batch, so that bytes stay in order.
        let arrival = side.in_flight.back().map_or(arrival, |(last, _)| arrival.max(*last));
        side.sent += batch.len() as u64;
        side.in_flight.push_back((arrival, batch));
        if side.in_flight.len() > 1 {
            return;
        }
        if arrival <= now {
            self.deliver(id, now);
        } else {
            self.schedule_arrival(id, arrival);
        }
    }

    fn schedule_arrival(&mut self, id: SideId, at: Instant) {
        let Some(side) = self.side_mut(id).filter(|side| side.arrival_due.is_none_or(|due| at < due)) else {
            return;
        };
        side.arrival_due = Some(at);
        self.schedule(at, Timer::Arrival(id));
    }

    fn on_arrival_timer(&mut self, id: SideId, at: Instant, now: Instant) {
        // Ignore this timer if it was superseded by one for an earlier arrival.
        if let Some(side) = self.side_mut(id).filter(|side| side.arrival_due == Some(at)) {
            side.arrival_due = None;
            self.deliver(id, now);
        }
    }

    /// Delivers to the peer all batches from side `id` that have arrived.
    fn deliver(&mut self, id: SideId, now: Instant) {
        while let Some(Sides { side, peer }) = self.pair(id) {
            let is_partitioned = self.is_partitioned(side.direction_to(peer));
            let Some((arrival, _)) = side.in_flight.front().filter(|_| !is_partitioned) else { return };
            if *arrival > now {
                let at = *arrival;
                return self.schedule_arrival(id, at);
            }
            let Some(Sides { side, peer }) = self.pair_mut(id) else { return };
            let Some((_, batch)) = side.in_flight.pop_front() else { return };
            if !peer.crashed {
                peer.received += batch.len() as u64;
                batch.pieces().for_each(|piece| peer.mux.receive(piece));
                self.flush(id.peer(), now);
            }
        }
    }

    /// Starts a side's idle timeout if its peer has become unreachable, or clears it if the peer is
    /// reachable.
    fn update_reachability(&mut self, id: SideId, now: Instant) {
        let idle_timeout = self.config.idle_timeout;
        let Some(Sides { side, peer }) = self.pair(id) else { return };
        let is_reachable = peer.mux.ended().is_none() && !self.is_partitioned(peer.direction_to(side));
        let is_paused = self.paused.contains(&side.owner.name);
        let is_closed = side.mux.ended().is_some();
        let Some(side) = self.side_mut(id).filter(|_| !is_closed) else { return };
        if is_reachable || is_paused {
            side.unreachable_since = None;
        } else if side.unreachable_since.is_none() {
            side.unreachable_since = Some(now);
            self.schedule(now + idle_timeout, Timer::IdleTimeout(id));
        }
    }

    fn check_idle_timeout(&mut self, id: SideId, now: Instant) {
        let idle_timeout = self.config.idle_timeout;
        let Some(side) = self.side_mut(id) else { return };
        if side.unreachable_since.is_some_and(|since| since + idle_timeout <= now) {
            side.mux.end(SessionClosed::Silent);
            self.flush(id, now);
        }
    }

    /// Schedules a check for each session whose peer crashed. If the peer has restarted, the next packet
    /// reveals it.
    fn schedule_restart_checks(&mut self, now: Instant) {
        for id in self.side_ids() {
            let Some(Sides { side, peer }) = self.pair(id) else { continue };
            if side.mux.ended().is_none() && peer.crashed {
                let at = now + self.round_trip(side.direction_to(peer));
                self.schedule(at, Timer::Restart(id));
            }
        }
    }

    fn check_restart(&mut self, id: SideId, now: Instant) {
        let Some(Sides { side, peer }) = self.pair(id) else { return };
        let (direction, node) = (side.direction_to(peer), peer.owner.node);
        // Only an endpoint with the same key can reset the session.
        let has_restarted = self.bound.get(&direction.to).is_some_and(|bound| bound.node == node);
        if has_restarted && !self.is_partitioned(direction) && !self.is_partitioned(direction.reversed()) {
            let Some(side) = self.side_mut(id) else { return };
            side.mux.end(SessionClosed::Restarted);
            self.flush(id, now);
        }
    }

    fn remove_session_if_closed(&mut self, id: SideId) {
        let is_closed = |side: &SideState| side.handles == 0 && side.mux.ended().is_some();
        if self.sessions.get(&id.session).is_some_and(|sides| sides.iter().all(is_closed)) {
            self.sessions.remove(&id.session);
        }
    }

    fn side_ids(&self) -> Vec<SideId> {
        let both = |session: &u64| {
            [SideRole::Dialer, SideRole::Acceptor].map(|role| SideId { session: *session, role })
        };
        self.sessions.keys().flat_map(both).collect()
    }

    fn side_mut(&mut self, id: SideId) -> Option<&mut SideState> {
        self.pair_mut(id).map(|sides| sides.side)
    }

    fn pair(&self, id: SideId) -> Option<Sides<&SideState>> {
        let [dialer, acceptor] = self.sessions.get(&id.session)?;
        Some(id.orient(dialer, acceptor))
    }

    fn pair_mut(&mut self, id: SideId) -> Option<Sides<&mut SideState>> {
        let [dialer, acceptor] = self.sessions.get_mut(&id.session)?;
        Some(id.orient(dialer, acceptor))
    }
}

// === impl Direction ===

impl Direction {
    pub(super) const fn reversed(self) -> Self {
        Self { from: self.to, to: self.from }
    }
}

// === impl SideState ===

impl SideState {
    /// The direction in which this side sends frames to its peer.
    const fn direction_to(&self, peer: &Self) -> Direction {
        Direction { from: self.owner.name, to: peer.owner.name }
    }
}

// === impl SideId ===

impl SideId {
    const fn orient<S>(self, dialer: S, acceptor: S) -> Sides<S> {
        match self.role {
            SideRole::Dialer => Sides { side: dialer, peer: acceptor },
            SideRole::Acceptor => Sides { side: acceptor, peer: dialer },
        }
    }

    const fn peer(self) -> Self {
        let role = match self.role {
            SideRole::Dialer => SideRole::Acceptor,
            SideRole::Acceptor => SideRole::Dialer,
        };
        Self { session: self.session, role }
    }
}
