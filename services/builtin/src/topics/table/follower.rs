//! A follower, which is a node that subscribes to this node's messages, and its send queue.

use std::{
    collections::{BTreeMap, VecDeque},
    task::Waker,
};

use bytes::Bytes;
use tokio::time::Instant;

use crate::topics::{
    TopicError,
    frames::{Frame, REVISION, REVISION_ID},
    table::{Offer, SUBSCRIPTIONS_MAX},
};

/// Frames are packed into one stream item until it reaches this size.
const ITEM_BYTES: usize = 64 << 10;
/// When this many bytes are queued for a node, publishers wait for its blocking subscribers.
const CONGESTED_BYTES: usize = 1 << 20;
/// When this many bytes are queued for a node, further messages for it are dropped and counted.
const WAITING_BYTES_MAX: usize = 16 << 20;
/// The size of the *reserve*: extra capacity beyond a full queue, for publishers that did not fill the queue.
const RESERVE_BYTES_MAX: usize = 8 << 20;
/// A publisher may no longer use the reserve once it has added this many bytes while the queue was at least
/// half full.
const RESERVE_SHARE_BYTES: usize = 1 << 20;
/// How many publishers may use the reserve.
const RESERVE_USERS_MAX: usize = 1024;

/// A node that follows this one.
pub(super) struct Follower {
    pub(super) node: String,
    /// A random id that changes when the follower's topics service restarts.
    pub(super) run: u64,
    /// A random id for this follower's message counts. A new epoch tells the follower that they were reset.
    epoch: u64,
    /// The number of the current stream. `None` while the node is unreachable.
    pub(super) stream: Option<u64>,
    /// When the node's stream was aborted. `None` while the node is connected.
    pub(super) lost_at: Option<Instant>,
    /// Whether the node has sent all its subscriptions on the current stream.
    pub(super) is_complete: bool,
    /// Maps the node's subscription ids to the keys of their targets.
    pub(super) targets: BTreeMap<u64, usize>,
    /// The stream items that have reached `ITEM_BYTES` and are waiting to be sent.
    full_items: VecDeque<Bytes>,
    full_item_bytes: usize,
    /// The stream item to which frames are currently appended.
    partial_item: Vec<u8>,
    /// Whether the queue was full, and has not been half empty since.
    has_overflowed: bool,
    /// The bytes that each publisher has added since the queue was last half empty.
    added: BTreeMap<u64, usize>,
    /// Whether messages were dropped that have not yet been reported to the node.
    owes_counts: bool,
    /// Whether the message being published goes to this node.
    is_reached: bool,
    /// The ids of the follower's group members that get the message being published (eight bytes per id).
    picked: Vec<u8>,
    pub(super) waker: Option<Waker>,
}

impl Follower {
    pub(super) fn new(node: &str, run: u64, epoch: u64) -> Self {
        Self {
            node: node.to_owned(),
            run,
            epoch,
            stream: None,
            lost_at: None,
            is_complete: false,
            targets: BTreeMap::new(),
            full_items: VecDeque::new(),
            full_item_bytes: 0,
            partial_item: Vec::new(),
            has_overflowed: false,
            added: BTreeMap::new(),
            owes_counts: false,
            is_reached: false,
            picked: Vec::new(),
            waker: None,
        }
    }

    /// Starts a stream, replacing the current one.
    pub(super) fn begin(&mut self, stream: u64, has_published: bool) {
        self.reset();
        self.stream = Some(stream);
        self.put(Frame::Count { id: REVISION_ID, offered: REVISION.into() });
        self.put_hello(has_published);
    }

    pub(super) fn put_hello(&mut self, has_published: bool) {
        self.put(Frame::Hello { epoch: self.epoch, has_published });
    }

    pub(super) fn mark_unreachable(&mut self, now: Instant) {
        self.reset();
        self.lost_at = Some(now);
    }

    fn reset(&mut self) {
        self.wake();
        *self = Self {
            targets: std::mem::take(&mut self.targets),
            ..Self::new(&self.node, self.run, self.epoch)
        };
    }

    pub(super) const fn is_congested(&self) -> bool {
        self.full_item_bytes >= CONGESTED_BYTES
    }

    pub(super) const fn is_full(&self) -> bool {
        self.full_item_bytes >= WAITING_BYTES_MAX
    }

    const fn is_half_empty(&self) -> bool {
        self.full_item_bytes < WAITING_BYTES_MAX / 2
    }

    /// Checks that the node may add another subscription. After an aborted stream, its old subscriptions
    /// still count.
    pub(super) fn check_capacity(&self) -> Result<(), TopicError> {
        if self.targets.len() >= 2 * SUBSCRIPTIONS_MAX || self.full_item_bytes >= 2 * WAITING_BYTES_MAX {
            return Err(TopicError::Full(format!(
                "{} has too many subscriptions, or is not reading its messages",
                self.node
            )));
        }
        Ok(())
    }

    fn has_reserve_for(&self, publisher: u64) -> bool {
        let added = self.added.get(&publisher);
        self.full_item_bytes < WAITING_BYTES_MAX + RESERVE_BYTES_MAX
            && added.map_or(self.added.len() < RESERVE_USERS_MAX, |added| *added < RESERVE_SHARE_BYTES)
    }

    /// Records that a message for the node was dropped. The node must later be sent the message counts of its
    /// subscriptions, from which it computes how many messages were missed.
    pub(super) fn owe_counts(&mut self) {
        self.owes_counts = true;
        self.wake();
    }

    /// Records that the message being published matches a subscription of this follower. Returns whether
    /// there is capacity. Calls `on_first_match` for the first match.
    pub(super) fn offer(
        &mut self,
        offer: Offer<'_>,
        picked: Option<u64>,
        on_first_match: impl FnOnce(),
    ) -> bool {
        self.has_overflowed |= self.is_full();
        if self.has_overflowed && !self.has_reserve_for(offer.publisher()) {
            self.owe_counts();
            return false;
        }
        if !std::mem::replace(&mut self.is_reached, true) {
            on_first_match();
        }
        if let Some(id) = picked {
            self.picked.extend(id.to_be_bytes());
        }
        true
    }

    /// Queues the message being published.
    pub(super) fn put_message(&mut self, offer: Offer<'_>) {
        let (parts, mut picked) = (offer.parts, std::mem::take(&mut self.picked));
        if !self.is_half_empty() && self.has_reserve_for(offer.publisher()) {
            *self.added.entry(offer.publisher()).or_default() += parts.len();
        }
        self.put(Frame::Message { picked: &picked, parts });
        picked.clear();
        (self.picked, self.is_reached) = (picked, false);
    }

    pub(super) fn put(&mut self, frame: Frame<'_>) {
        frame.put(&mut self.partial_item);
        if self.partial_item.len() >= ITEM_BYTES {
            // Preallocate the next item, since more frames are likely to follow.
            let item =
                std::mem::replace(&mut self.partial_item, Vec::with_capacity(ITEM_BYTES + ITEM_BYTES / 2));
            self.full_item_bytes += item.len();
            self.full_items.push_back(item.into());
        }
        self.wake();
    }

    /// Takes the next item of the stream.
    pub(super) fn take(&mut self) -> Option<Bytes> {
        let Some(item) = self.full_items.pop_front() else {
            let item = std::mem::take(&mut self.partial_item);
            return (!item.is_empty()).then(|| item.into());
        };
        self.full_item_bytes -= item.len();
        if self.is_half_empty() {
            self.has_overflowed = false;
            self.added.clear();
        }
        Some(item)
    }

    /// Whether messages were dropped and capacity is available again. The node must then be sent all counts.
    pub(super) const fn take_counts_due(&mut self) -> bool {
        let is_due = self.owes_counts && self.is_half_empty();
        self.owes_counts &= !is_due;
        is_due
    }

    pub(super) fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topics::Parts;

    #[test]
    fn a_publisher_that_fills_the_queue_leaves_capacity_for_others() {
        let (mut follower, payload) = (Follower::new("bob", 1, 1), vec![0; 64 << 10]);
        let parts = Parts { topic: "a", reply_to: "", headers: &[], payload: &payload };
        let mut publish_until_full = |origin| {
            let (offer, mut count) = (Offer { parts, retained_at: None, origin }, 0);
            while follower.offer(offer, None, || ()) {
                follower.put_message(offer);
                count += 1;
            }
            count
        };
        // The upper half of an origin is the caller, so the first two origins are connections of the same
        // caller.
        assert_eq!(
            [(1 << 32) + 1, (1 << 32) + 3, (2 << 32) + 1, 0].map(&mut publish_until_full),
            [256, 0, 16, 16]
        );
        assert_eq!((3..100).map(|caller| publish_until_full(caller << 32)).sum::<usize>(), 128 - 32);
    }
}
