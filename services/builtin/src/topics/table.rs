//! The publishing side of a node: the mesh's subscriptions, and the routing of each message. Pure.

mod blocking;
mod follower;
mod groups;
mod last_values;

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use slab::Slab;
use tokio::time::Instant;

use self::{follower::Follower, last_values::LastValues};
use crate::{
    rate::Rate,
    topics::{
        Interest, Message, Parts, Published, Subscribe, TopicError, TopicRow, WhenSlow,
        filters::{FilterTree, check_topic},
        frames::Frame,
        subscriber::{Credit, Subscriber},
    },
};

/// Maximum subscriptions per node, shared fairly among callers. Further ones are rejected. A subscription
/// counts once per 8 levels or 256 bytes of its filter.
pub(super) const SUBSCRIPTIONS_MAX: usize = 100_000;
/// How long this node keeps counting the messages that an unreachable *follower* (a node that subscribes to
/// this node's messages) misses. After that, the follower's subscribers learn of the gap but not of its size.
pub(super) const ABSENCE_MAX: Duration = Duration::from_secs(60);
/// Maximum topics whose subscribers are cached.
pub(super) const ROUTES_MAX: usize = 1024;
/// Maximum topics with individual message counts. Idle topics are evicted.
const COUNTED_MAX: usize = 1000;

/// All subscriptions of the mesh, as this node knows them.
#[derive(Default)]
pub(super) struct Table {
    targets: Slab<Target>,
    /// The keys of `targets`, by filter. A *target* is a local or remote subscription.
    tree: FilterTree<usize, ()>,
    /// The targets on this node, by the ids of their subscriptions.
    local_targets: BTreeMap<u64, usize>,
    followers: Slab<Follower>,
    /// A cache of the targets of each topic.
    routes: HashMap<Box<str>, Route>,
    counters: Slab<TopicCounter>,
    last_values: LastValues,
    /// The group members that the current message goes to.
    picked: Vec<usize>,
    /// The followers that the current message goes to.
    reached: Vec<usize>,
    /// The number of streams to followers started so far.
    streams: u64,
    /// A logical clock that records when each queue group member was last picked, for round robin.
    pick_clock: u64,
    pub(super) published: u64,
}

/// A local or remote subscription to which messages are routed.
struct Target {
    id: u64,
    request: Subscribe,
    location: Location,
    /// The number of messages routed to this target, including those that were dropped.
    offered: u64,
    /// The weight of its unread messages, if it is a blocking subscription. A message weighs 1, plus 1 for
    /// each full 64 KiB.
    unread: usize,
    /// Whether the target is local, or its node has announced it on the current stream.
    is_live: bool,
    /// The value of `pick_clock` when this target was last picked in its group.
    picked_at: u64,
    /// Whether a publisher has timed out waiting for this target since the target last accepted a message.
    is_stuck: bool,
    /// When a warning about this target blocking publishers was last logged.
    warned_at: Option<Instant>,
}

enum Location {
    Local {
        subscriber: Arc<Subscriber>,
        credit: Option<Arc<Credit>>,
    },
    /// On the follower with this key in `Table::followers`.
    Remote(usize),
}

/// The targets of one topic.
struct Route {
    ungrouped: Vec<usize>,
    groups: Vec<Vec<usize>>,
    /// The blocking targets among `ungrouped`.
    blocking_targets: Vec<usize>,
    /// The topic's key in `Table::counters`, if its messages are counted.
    counter: Option<usize>,
}

struct TopicCounter {
    topic: String,
    messages: Rate,
}

/// A message to be published.
#[derive(Clone, Copy)]
pub(super) struct Offer<'a> {
    pub(super) parts: Parts<'a>,
    /// The publication time, if the message is retained.
    pub(super) retained_at: Option<u64>,
    /// The connection of the external client that published the message, as in
    /// [`Sink::wants`](super::Sink::wants). The upper 32 bits identify the client, and the lower 32 bits its
    /// connection.
    pub(super) origin: u64,
}

/// One stream to a follower. It is stale once the follower has opened another one.
#[derive(Clone, Copy, Debug)]
pub(super) struct FollowerStream {
    follower: usize,
    number: u64,
}

impl Table {
    /// Delivers a message to all its subscribers. Returns `None`, and delivers to none, if a subscriber
    /// blocks the publisher.
    pub(super) fn publish(
        &mut self,
        offer: Offer<'_>,
        node: &Arc<str>,
    ) -> Result<Option<Published>, TopicError> {
        let Offer { parts, retained_at, origin } = offer;
        let route = match self.routes.get(parts.topic) {
            Some(route) => route,
            None => {
                self.add_route(parts.topic)?;
                &self.routes[parts.topic]
            }
        };
        let (targets, followers) = (&mut self.targets, &mut self.followers);
        if route.pick(offer, targets, followers, &mut self.picked).is_err() {
            return Ok(None);
        }
        let mut message = None;
        if let Some(unix_ms) = retained_at {
            self.last_values.store(message.insert(Message::copy_of(parts, node)), unix_ms)?;
        }
        self.published += 1;
        if let Some(counter) = route.counter {
            self.counters[counter].messages.total += 1;
        }
        self.pick_clock += 1;
        let (mut local_count, mut remote_count, mut to_redirect) = (0, 0, Vec::new());
        for key in route.ungrouped.iter().chain(&self.picked) {
            let target = &mut targets[*key];
            target.offered += 1;
            let is_accepted = match &target.location {
                Location::Local { subscriber, credit } => {
                    let mut shared = || message.get_or_insert_with(|| Message::copy_of(parts, node)).clone();
                    let is_accepted = subscriber.wants(origin) && subscriber.push(&shared(), credit.as_ref());
                    local_count += u32::from(is_accepted);
                    if !is_accepted && !subscriber.wants(origin) {
                        // If a group member has left since it was picked, redirect its message below.
                        to_redirect.extend(target.request.group.clone().map(|group| (group, shared())));
                    }
                    is_accepted
                }
                Location::Remote(follower) => {
                    let picked = target.request.group.is_some().then_some(target.id);
                    let is_accepted = target.is_live
                        && followers[*follower].offer(offer, picked, || self.reached.push(*follower));
                    remote_count += u32::from(is_accepted);
                    is_accepted
                }
            };
            if is_accepted {
                target.record_accepted(parts, self.pick_clock);
            }
        }
        let nodes = self.reached.drain(..).map(|follower| followers[follower].put_message(offer)).count();
        for (group, message) in to_redirect {
            local_count += u32::from(self.redirect(&group, &message, origin, 0));
        }
        let nodes = u32::try_from(nodes).unwrap_or(u32::MAX) + u32::from(local_count > 0);
        Ok(Some(Published { nodes, subscribers: local_count + remote_count }))
    }

    fn add_route(&mut self, topic: &str) -> Result<(), TopicError> {
        check_topic(topic)?;
        let (mut ungrouped, mut groups) = (Vec::new(), BTreeMap::<&str, Vec<usize>>::new());
        self.tree.find(topic, &mut |key, ()| match &self.targets[key].request.group {
            Some(group) => groups.entry(group).or_default().push(key),
            None => ungrouped.push(key),
        });
        let blocking_targets =
            ungrouped.iter().copied().filter(|key| self.targets[*key].is_blocking()).collect();
        let groups = groups.into_values().collect();
        // Do not count reply topics, which are used only once.
        let counter = if topic.starts_with("_INBOX.") { None } else { self.counter_for(topic) };
        if self.routes.len() >= ROUTES_MAX {
            self.routes.clear();
        }
        self.routes.insert(topic.into(), Route { ungrouped, groups, blocking_targets, counter });
        Ok(())
    }

    fn counter_for(&mut self, topic: &str) -> Option<usize> {
        let known = self.counters.iter().find(|(_, counter)| counter.topic == topic).map(|(key, _)| key);
        let has_capacity = self.counters.len() < COUNTED_MAX;
        let counter = || TopicCounter { topic: topic.to_owned(), messages: Rate::default() };
        known.or_else(|| has_capacity.then(|| self.counters.insert(counter())))
    }

    /// Adds a local subscription, and queues the matching last values for it.
    pub(super) fn add_local(&mut self, subscriber: &Arc<Subscriber>, credit: Option<Arc<Credit>>) {
        for last in self.last_values.of(&subscriber.request) {
            subscriber.update_queue(|queue| queue.push_last_value(last.message.clone(), last.unix_ms));
        }
        let location = Location::Local { subscriber: Arc::clone(subscriber), credit };
        let key = self.add(subscriber.id, subscriber.request.clone(), location);
        self.local_targets.insert(subscriber.id, key);
    }

    pub(super) fn remove_local(&mut self, id: u64) {
        if let Some(key) = self.local_targets.remove(&id) {
            self.remove(key);
        }
    }

    /// Records capacity freed by a local subscriber.
    pub(super) fn credit_local(&mut self, id: u64, weight: usize) {
        if let Some(key) = self.local_targets.get(&id) {
            self.targets[*key].unread = self.targets[*key].unread.saturating_sub(weight);
        }
    }

    fn add(&mut self, id: u64, request: Subscribe, location: Location) -> usize {
        let key = self.targets.vacant_key();
        self.tree.insert(&request.filter, key, ());
        self.routes.clear();
        self.targets.insert(Target {
            id,
            request,
            location,
            offered: 0,
            unread: 0,
            is_live: true,
            picked_at: 0,
            is_stuck: false,
            warned_at: None,
        })
    }

    fn remove(&mut self, key: usize) {
        let target = self.targets.remove(key);
        self.tree.remove(&target.request.filter, key);
        self.routes.clear();
    }

    /// Starts a stream to the follower `node`. If the follower is known and has not restarted (its `run` is
    /// unchanged), its message counts carry over. Otherwise they start from zero under the new `epoch`.
    pub(super) fn attach(&mut self, node: &str, run: u64, epoch: u64) -> FollowerStream {
        let known = self.followers.iter().find(|(_, follower)| follower.node == node).map(|(key, _)| key);
        let follower = match known {
            Some(key) if self.followers[key].run == run => key,
            _ => {
                known.into_iter().for_each(|key| self.remove_follower(key));
                self.followers.insert(Follower::new(node, run, epoch))
            }
        };
        self.streams += 1;
        self.deactivate_targets(follower);
        self.followers[follower].begin(self.streams, self.published > 0);
        FollowerStream { follower, number: self.streams }
    }

    /// Closes a stream to a follower. If the stream was aborted, the messages that the follower misses are
    /// still counted for `ABSENCE_MAX`.
    pub(super) fn detach(&mut self, stream: FollowerStream, aborted_at: Option<Instant>) {
        let Some(follower) = self.follower(stream) else { return };
        match aborted_at {
            Some(now) => {
                follower.mark_unreachable(now);
                self.deactivate_targets(stream.follower);
            }
            None => self.remove_follower(stream.follower),
        }
    }

    fn deactivate_targets(&mut self, follower: usize) {
        for key in self.followers[follower].targets.values() {
            let target = &mut self.targets[*key];
            (target.is_live, target.unread) = (false, 0);
        }
    }

    fn remove_follower(&mut self, follower: usize) {
        let mut follower = self.followers.remove(follower);
        follower.wake();
        follower.targets.values().for_each(|key| self.remove(*key));
    }

    fn follower(&mut self, stream: FollowerStream) -> Option<&mut Follower> {
        self.followers.get_mut(stream.follower).filter(|follower| follower.stream == Some(stream.number))
    }

    /// Applies a change to a follower's subscriptions.
    pub(super) fn apply_interest(
        &mut self,
        stream: FollowerStream,
        interest: Interest,
    ) -> Result<(), TopicError> {
        let follower = self.follower(stream).ok_or(TopicError::Stopped)?;
        match interest {
            Interest::Add { id, request } => return self.add_remote(stream.follower, id, request),
            Interest::Remove { id } => {
                follower.targets.remove(&id).into_iter().for_each(|key| self.remove(key))
            }
            Interest::Read { id, weight } => {
                if let Some(key) = follower.targets.get(&id).copied() {
                    self.targets[key].unread = self.targets[key].unread.saturating_sub(weight);
                }
            }
            Interest::Complete => {
                follower.is_complete = true;
                let targets = &mut self.followers[stream.follower].targets;
                let stale: Vec<_> = targets.extract_if(.., |_, key| !self.targets[*key].is_live).collect();
                stale.into_iter().for_each(|(_, key)| self.remove(key));
            }
        }
        Ok(())
    }

    fn add_remote(&mut self, at: usize, id: u64, request: Subscribe) -> Result<(), TopicError> {
        request.check()?;
        self.followers[at].check_capacity()?;
        if let Some(key) = self.followers[at].targets.get(&id).copied() {
            self.targets[key].is_live = true;
            self.followers[at].put(Frame::Count { id, offered: self.targets[key].offered });
            return Ok(());
        }
        let follower = &mut self.followers[at];
        if !follower.is_complete {
            // Send the `Hello` frame again, because this node may have published its first message since the
            // stream began.
            follower.put_hello(self.published > 0);
        }
        let mut dropped = 0;
        let mut last_values = self.last_values.of(&request);
        // Send the last values before the confirmation, so that the subscriber has them when `subscribe`
        // returns.
        for last in last_values.by_ref() {
            if follower.is_full() {
                dropped += 1;
            } else {
                follower.put(Frame::Last { id, unix_ms: last.unix_ms, parts: last.message.parts() });
            }
        }
        drop(last_values);
        follower.put(Frame::Count { id, offered: dropped });
        let key = self.add(id, request, Location::Remote(at));
        self.targets[key].offered = dropped;
        self.followers[at].targets.insert(id, key);
        Ok(())
    }

    /// Returns the next bytes for a follower, or `None` if the stream is stale, or if `is_closing` and
    /// nothing is queued.
    pub(super) fn poll_bytes(
        &mut self,
        stream: FollowerStream,
        is_closing: bool,
        cx: &Context<'_>,
    ) -> Poll<Option<Bytes>> {
        let Some(follower) = self.follower(stream) else { return Poll::Ready(None) };
        let must_send_counts = follower.take_counts_due();
        let follower = &mut self.followers[stream.follower];
        if must_send_counts {
            let live =
                follower.targets.values().map(|key| &self.targets[*key]).filter(|target| target.is_live);
            let counts: Vec<_> =
                live.map(|target| Frame::Count { id: target.id, offered: target.offered }).collect();
            counts.into_iter().for_each(|count| follower.put(count));
        }
        let bytes = follower.take();
        if bytes.is_none() && !is_closing {
            follower.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(bytes)
    }

    /// Whether this node has received all subscriptions of `node`.
    pub(super) fn has_subscriptions_of(&self, node: &str) -> bool {
        self.followers.iter().any(|(_, follower)| follower.node == node && follower.is_complete)
    }

    /// Computes the rates, and evicts long-absent nodes and excess idle topics.
    pub(super) fn tick(&mut self, now: Instant) {
        let is_gone = |follower: &Follower| follower.lost_at.is_some_and(|since| now - since >= ABSENCE_MAX);
        let gone: Vec<_> =
            self.followers.iter().filter(|(_, one)| is_gone(one)).map(|(key, _)| key).collect();
        gone.into_iter().for_each(|follower| self.remove_follower(follower));
        self.counters.iter_mut().for_each(|(_, counter)| counter.messages.tick());
        if self.counters.len() >= COUNTED_MAX {
            self.counters.retain(|_, counter| counter.messages.per_second > 0);
            self.routes.clear();
        }
    }

    pub(super) fn rows(&self) -> Vec<TopicRow> {
        let row = |TopicCounter { topic, messages }: &TopicCounter| {
            let mut subscribers = 0;
            self.tree.find(topic, &mut |key, ()| subscribers += u64::from(self.targets[key].is_live));
            let (published, per_second, is_retained) =
                (messages.total, messages.per_second, self.last_values.has(topic));
            TopicRow { topic: topic.clone(), published, per_second, subscribers, is_retained }
        };
        self.counters.iter().map(|(_, counter)| row(counter)).collect()
    }
}

impl Offer<'_> {
    /// The id of the external caller that published the message. It is 0 for the application itself and for
    /// callers of the topics service.
    const fn publisher(&self) -> u64 {
        self.origin >> 32
    }
}

impl Route {
    /// Picks a member of each group and stores the members in `picked`. If a target makes the publisher wait,
    /// returns that target's key as the error.
    fn pick(
        &self,
        offer: Offer<'_>,
        targets: &Slab<Target>,
        followers: &Slab<Follower>,
        picked: &mut Vec<usize>,
    ) -> Result<(), usize> {
        let wants = |key: &&usize| targets[**key].wants(offer);
        let is_full = |key: &usize| !targets[*key].has_capacity(followers);
        if let Some(key) = self.blocking_targets.iter().filter(wants).find(|key| is_full(key)) {
            return Err(*key);
        }
        picked.clear();
        for members in &self.groups {
            match members.iter().filter(wants).min_by_key(|key| (is_full(key), targets[**key].picked_at)) {
                Some(key) if targets[*key].is_blocking() && is_full(key) => return Err(*key),
                Some(key) => picked.push(*key),
                // No member can take the message. Pick a remote member anyway (for example, one whose stream
                // was aborted), so that it later learns how many messages the group missed.
                None => picked.extend(
                    members.iter().find(|key| matches!(targets[**key].location, Location::Remote(_))),
                ),
            }
        }
        Ok(())
    }
}

impl Target {
    fn record_accepted(&mut self, parts: Parts<'_>, picked_at: u64) {
        (self.picked_at, self.is_stuck) = (picked_at, false);
        if self.is_blocking() {
            self.unread += parts.weight();
        }
    }

    fn is_blocking(&self) -> bool {
        self.request.when_slow == WhenSlow::Wait
    }

    fn wants(&self, offer: Offer<'_>) -> bool {
        match &self.location {
            Location::Local { subscriber, .. } => subscriber.wants(offer.origin),
            Location::Remote(_) => self.is_live,
        }
    }

    fn has_capacity(&self, followers: &Slab<Follower>) -> bool {
        let is_congested =
            matches!(self.location, Location::Remote(follower) if followers[follower].is_congested());
        self.unread < self.request.capacity && !is_congested
    }
}
