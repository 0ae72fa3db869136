//! The subscribing side of a node. A link follows one peer: it sends this node's subscriptions to the peer,
//! and delivers the peer's messages to local subscribers.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use qmesh::{Backoff, NodeRef, Receiver, Sender, ServiceClient as _};
use serde::{Deserialize, Serialize};
use tokio::{
    task::yield_now,
    time::{Instant, sleep, timeout, timeout_at},
};

use crate::topics::{
    Message, Parts, SERVICE, Subscribe, TopicExchangeClient,
    filters::{FilterTree, check_topic},
    frames::{Frame, REVISION, REVISION_ID},
    hub::Hub,
    message::WEIGHT_BYTES,
    subscriber::{Credit, Subscriber},
    table::{ABSENCE_MAX, ROUTES_MAX},
};

/// Maximum subscription changes queued for a node. Beyond it, the stream to that node restarts.
const CHANGES_MAX: usize = 262_144;
/// Timeout for a node's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Backoff between attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(2));
/// After this many messages, the task yields to their subscribers.
const MESSAGES_PER_YIELD: u32 = 128;

/// A subscription change that a node sends to the nodes it follows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Interest {
    /// The node has a subscription.
    Add {
        /// The node's id for the subscription. Later subscriptions have higher ids.
        id: u64,
        /// The subscription's parameters.
        request: Subscribe,
    },
    /// The subscription has ended.
    Remove {
        /// Its id.
        id: u64,
    },
    /// A blocking subscription has freed capacity.
    Read {
        /// Its id.
        id: u64,
        /// The number of messages read. Each full 64 KiB of a message counts as one more.
        weight: usize,
    },
    /// The node has sent all subscriptions that it had when the stream started.
    Complete,
}

/// The state shared between the hub and the task that follows a node.
#[derive(Default)]
pub(super) struct Link {
    change_stream: Mutex<Option<ChangeStream>>,
    /// The followed node has confirmed all subscriptions up to this id on the current stream.
    confirmed: AtomicU64,
}

/// The stream that carries this node's subscription changes to a followed node.
pub(super) type ChangeStream = Sender<Vec<Interest>>;

/// Reads the messages of one node.
struct Reader {
    hub: Arc<Hub>,
    link: Arc<Link>,
    node: Arc<str>,
    /// The new change stream. It is not used until the followed node's `Hello` frame arrives.
    pending_stream: Option<ChangeStream>,
    /// The epoch in the latest `Hello` frame. It changes when the followed node resets its message counts.
    epoch: Option<u64>,
    /// Whether the followed node had published any message before its latest `Hello` frame.
    has_published: bool,
    /// The subscriptions that the node has confirmed in this epoch.
    feeds: BTreeMap<u64, Arc<Feed>>,
    /// The subscriptions outside groups that the node has confirmed on the current stream.
    tree: FilterTree<u64, Arc<Feed>>,
    /// A cache of the lookups in `tree`, by topic.
    routes: HashMap<Box<str>, Vec<Arc<Feed>>>,
    /// How many subscriptions had ended when `feeds` was last pruned.
    ended_at_last_prune: u64,
}

/// A subscription's state with respect to one publishing node.
struct Feed {
    subscriber: Arc<Subscriber>,
    credit: Option<Arc<Credit>>,
    /// The number of messages from the publishing node that have arrived or were reported as missed.
    accounted: AtomicU64,
}

impl Link {
    /// Sends a change on the current stream, if there is one.
    pub(super) fn announce(&self, interest: Interest) {
        let mut current = self.change_stream.lock();
        let Some(change_stream) = current.as_ref() else { return };
        if change_stream.try_send(vec![interest]).is_err() {
            // The queue is full or closed. Dropping the sender aborts the stream, which then restarts.
            *current = None;
        }
    }

    /// Starts the change stream to a node with these initial subscriptions.
    pub(super) fn open(&self, change_stream: ChangeStream, current: impl Iterator<Item = Interest>) {
        *self.change_stream.lock() = Some(change_stream);
        current.chain([Interest::Complete]).for_each(|interest| self.announce(interest));
    }

    /// Whether the followed node has confirmed the subscription `id`.
    pub(super) fn has_confirmed(&self, id: u64) -> bool {
        self.confirmed.load(Relaxed) >= id
    }

    /// Completes the change stream, which tells the followed node that this node has no subscriptions left.
    pub(super) fn finish(&self) {
        self.change_stream.lock().take().into_iter().for_each(Sender::finish);
    }
}

/// Follows `node` until it has been unreachable for too long. `run` is a random id that changes whenever the
/// local topics service restarts.
pub(super) async fn follow(hub: Arc<Hub>, own_node: NodeRef, link: Arc<Link>, node: Arc<str>, run: u64) {
    let client = own_node.client::<TopicExchangeClient>().at(&node);
    let (feeds, tree, routes) = Default::default();
    let mut reader = Reader {
        hub,
        link,
        node,
        pending_stream: None,
        epoch: None,
        has_published: false,
        feeds,
        tree,
        routes,
        ended_at_last_prune: 0,
    };
    let mut backoff = BACKOFF;
    while wait_for_node(&own_node, &reader.node).await {
        let interest = reader.begin_stream();
        if let Ok(Ok(items)) = timeout(RESPONSE_TIMEOUT, client.follow(run, interest).fail_fast()).await {
            let started_at = Instant::now();
            let is_complete = reader.read(items).await.is_some();
            reader.end_stream(is_complete);
            backoff.reset_if_stable(started_at.elapsed());
        }
        (*reader.link.change_stream.lock(), reader.pending_stream) = (None, None);
        sleep(backoff.next_delay(own_node.random())).await;
    }
}

/// Waits until the node serves topics. Returns `false` if that takes too long.
async fn wait_for_node(own_node: &NodeRef, node: &str) -> bool {
    let (mut changes, deadline) = (own_node.directory().watch(), Instant::now() + ABSENCE_MAX);
    while !own_node.directory().snapshot().endpoints(SERVICE).iter().any(|record| record.name == node) {
        if timeout_at(deadline, changes.next()).await.is_err() {
            return false;
        }
    }
    true
}

impl Reader {
    fn begin_stream(&mut self) -> Receiver<Vec<Interest>> {
        let (sender, receiver) = qmesh::stream(CHANGES_MAX);
        let revision = Interest::Read { id: REVISION_ID, weight: REVISION.into() };
        assert!(sender.try_send(vec![revision]).is_ok(), "a new stream has capacity");
        self.pending_stream = Some(sender);
        receiver
    }

    /// Reads a stream to its end. Returns `None` if it is aborted or contains an invalid frame.
    async fn read(&mut self, mut items: Receiver<Bytes>) -> Option<()> {
        let mut messages = 0_u32;
        while let Some(item) = items.recv().await.ok()? {
            self.prune();
            let mut rest = &item[..];
            while !rest.is_empty() {
                let frame = Frame::take(&mut rest)?;
                self.handle(frame, &item, item.len() - rest.len())?;
                messages = messages.wrapping_add(1);
                if messages.is_multiple_of(MESSAGES_PER_YIELD) {
                    yield_now().await;
                }
            }
        }
        Some(())
    }

    /// Handles a frame that ends at `end` in `item`.
    fn handle(&mut self, frame: Frame<'_>, item: &Bytes, end: usize) -> Option<()> {
        let message = |parts: Parts<'_>, node: &Arc<str>| {
            // A small queued message must not keep a large buffer alive.
            if item.len() > (parts.weight() + 1) * WEIGHT_BYTES {
                return Message::copy_of(parts, node);
            }
            Message::from_shared_bytes(item.slice(end - parts.len()..end), parts, node)
        };
        match frame {
            Frame::Hello { epoch, has_published } => {
                if self.epoch.replace(epoch) != Some(epoch) {
                    self.feeds.clear();
                }
                self.has_published = has_published;
                if let Some(change_stream) = self.pending_stream.take() {
                    self.hub.open(&self.link, change_stream, |id| self.feeds.contains_key(&id));
                }
            }
            Frame::Count { id: REVISION_ID, .. } => {}
            Frame::Count { id, offered } => self.confirm(id, offered),
            Frame::Message { picked, parts } => {
                self.deliver(&message(parts, &self.node), parts.topic, picked)?
            }
            Frame::Passed { id, hops, publisher, parts } => {
                check_topic(parts.topic).ok()?;
                qmesh::Caller::outside(publisher)?;
                // A redirected message has an unverified publisher, so deliver it only to group members.
                if self.hub.subscriber(id).is_none_or(|subscriber| subscriber.request.group.is_some()) {
                    self.deliver_to_member(
                        id,
                        &message(parts, &format!("{publisher} via {}", self.node).into()),
                        hops,
                    );
                }
            }
            Frame::Last { id, unix_ms, parts } => {
                check_topic(parts.topic).ok()?;
                let recipient =
                    self.hub.subscriber(id).filter(|subscriber| subscriber.request.wants_last_values());
                if let Some(subscriber) = recipient {
                    subscriber
                        .update_queue(|queue| queue.push_last_value(message(parts, &self.node), unix_ms));
                }
            }
        }
        Some(())
    }

    fn confirm(&mut self, id: u64, offered: u64) {
        let is_new_on_stream = self.link.confirmed.load(Relaxed) < id;
        if let Some(feed) = self.feeds.get(&id).cloned().or_else(|| self.add_feed(id)) {
            let missed = offered.saturating_sub(feed.accounted.swap(offered, Relaxed));
            if missed > 0 {
                feed.subscriber.update_queue(|queue| queue.record_missed(missed));
            }
            if is_new_on_stream && feed.subscriber.request.group.is_none() {
                self.tree.insert(&feed.subscriber.request.filter, id, Arc::clone(&feed));
                self.routes.clear();
            }
        }
        self.link.confirmed.fetch_max(id, Relaxed);
        self.hub.changed.notify_waiters();
    }

    fn add_feed(&mut self, id: u64) -> Option<Arc<Feed>> {
        let subscriber = self.hub.subscriber(id)?;
        if self.has_published && subscriber.is_established.load(Relaxed) {
            subscriber.update_queue(|queue| queue.interrupt(&self.node));
        }
        let link = Arc::clone(&self.link);
        let credit = subscriber.credit(move |weight| link.announce(Interest::Read { id, weight }));
        let feed = Arc::new(Feed { subscriber, credit, accounted: AtomicU64::new(0) });
        self.feeds.insert(id, Arc::clone(&feed));
        Some(feed)
    }

    fn deliver(&mut self, message: &Message, topic: &str, picked: &[u8]) -> Option<()> {
        let ungrouped = match self.routes.get(topic) {
            Some(ungrouped) => ungrouped,
            None => {
                check_topic(topic).ok()?;
                if self.routes.len() >= ROUTES_MAX {
                    self.routes.clear();
                }
                let ungrouped = self.routes.entry(topic.into()).or_default();
                self.tree.find(topic, &mut |_id, feed| ungrouped.push(Arc::clone(feed)));
                ungrouped
            }
        };
        for feed in ungrouped {
            feed.push(message);
        }
        picked
            .as_chunks()
            .0
            .iter()
            .for_each(|id| self.deliver_to_member(u64::from_be_bytes(*id), message, 0));
        Some(())
    }

    fn deliver_to_member(&self, id: u64, message: &Message, hops: u8) {
        let is_handled =
            self.feeds.get(&id).is_some_and(|feed| feed.push(message) || feed.subscriber.wants(0));
        if !is_handled {
            self.hub.redirect(id, message, hops);
        }
    }

    /// Removes ended subscriptions, once there are enough to amortize the scan.
    fn prune(&mut self) {
        let ended = self.hub.ended.load(Relaxed);
        if ended - self.ended_at_last_prune <= self.feeds.len() as u64 / 64 {
            return;
        }
        self.ended_at_last_prune = ended;
        for (id, feed) in self.feeds.extract_if(.., |_, feed| feed.subscriber.has_ended()) {
            self.tree.remove(&feed.subscriber.request.filter, id);
        }
        self.routes.clear();
    }

    fn end_stream(&mut self, is_complete: bool) {
        if !is_complete && self.link.confirmed.load(Relaxed) > 0 {
            self.feeds
                .values()
                .for_each(|feed| feed.subscriber.update_queue(|queue| queue.interrupt(&self.node)));
        }
        self.link.confirmed.store(0, Relaxed);
        self.tree = FilterTree::default();
        self.routes.clear();
    }
}

impl Feed {
    /// Delivers a message. Returns whether the subscriber accepted it.
    fn push(&self, message: &Message) -> bool {
        let Self { subscriber, credit, accounted } = self;
        // A load and a store suffice, because only the task that follows the publishing node changes the
        // count.
        accounted.store(accounted.load(Relaxed).saturating_add(1), Relaxed);
        let will_be_redirected = subscriber.request.group.is_some() && !subscriber.wants(0);
        let is_accepted = !will_be_redirected && subscriber.push(message, credit.as_ref());
        if !is_accepted && let Some(credit) = credit {
            credit.give(message.weight());
        }
        is_accepted
    }
}
