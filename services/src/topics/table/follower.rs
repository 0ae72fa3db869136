//! A node that subscribes to what this node publishes, and the bytes that wait for it.

use std::{
    collections::{BTreeMap, VecDeque},
    task::Waker,
};

use bytes::Bytes;
use tokio::time::Instant;

use crate::topics::{Parts, TopicError, frames::Frame, table::SUBSCRIPTIONS_MAX};

/// An item of the stream is complete at this size.
const ITEM_BYTES: usize = 64 << 10;
/// When this many bytes wait for a node, publishers wait for those of its subscribers that ask for it.
const CROWDED_BYTES: usize = 1 << 20;
/// When this many bytes wait for a node, its messages are dropped, and counted.
const WAITING_BYTES_MAX: usize = 16 << 20;

/// A node that follows this one.
pub(super) struct Follower {
    pub(super) node: String,
    pub(super) run: u64,
    epoch: u64,
    /// The number of the present stream. `None` while the node is out of reach.
    pub(super) stream: Option<u64>,
    pub(super) lost_at: Option<Instant>,
    /// Whether the node has named all its subscriptions on the present stream.
    pub(super) is_complete: bool,
    /// The keys of its targets, by its ids.
    pub(super) targets: BTreeMap<u64, usize>,
    complete: VecDeque<Bytes>,
    complete_bytes: usize,
    open: Vec<u8>,
    /// Whether messages were dropped, which the node has not been told yet.
    has_gap: bool,
    /// Whether the present message goes to this node, and to which members of groups.
    is_reached: bool,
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
            complete: VecDeque::new(),
            complete_bytes: 0,
            open: Vec::new(),
            has_gap: false,
            is_reached: false,
            picked: Vec::new(),
            waker: None,
        }
    }

    /// Begins a stream, in the place of the present one.
    pub(super) fn begin(&mut self, stream: u64, has_published: bool) {
        self.reset();
        self.stream = Some(stream);
        self.greet(has_published);
    }

    pub(super) fn greet(&mut self, has_published: bool) {
        self.put(Frame::Hello { epoch: self.epoch, has_published });
    }

    pub(super) fn lose(&mut self, now: Instant) {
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

    pub(super) const fn is_crowded(&self) -> bool {
        self.complete_bytes >= CROWDED_BYTES
    }

    pub(super) const fn is_full(&self) -> bool {
        self.complete_bytes >= WAITING_BYTES_MAX
    }

    /// Checks that the node may name a further subscription. After a cut, its old ones still count.
    pub(super) fn check_room(&self) -> Result<(), TopicError> {
        if self.targets.len() >= 2 * SUBSCRIPTIONS_MAX || self.complete_bytes >= 2 * WAITING_BYTES_MAX {
            return Err(TopicError::Full(format!(
                "{} has too many subscriptions, or does not read",
                self.node
            )));
        }
        Ok(())
    }

    /// Notes that the present message is for a subscription of this node. Returns whether there is room.
    /// Calls `first` for the first such subscription.
    pub(super) fn offer(&mut self, picked: Option<u64>, first: impl FnOnce()) -> bool {
        self.has_gap |= self.is_full();
        if self.has_gap {
            return false;
        }
        if !std::mem::replace(&mut self.is_reached, true) {
            first();
        }
        if let Some(id) = picked {
            self.picked.extend(id.to_be_bytes());
        }
        true
    }

    /// Queues the present message.
    pub(super) fn put_message(&mut self, parts: Parts<'_>) {
        let mut picked = std::mem::take(&mut self.picked);
        self.put(Frame::Message { picked: &picked, parts });
        picked.clear();
        (self.picked, self.is_reached) = (picked, false);
    }

    pub(super) fn put(&mut self, frame: Frame<'_>) {
        frame.put(&mut self.open);
        if self.open.len() >= ITEM_BYTES {
            // More is likely to follow.
            let item = std::mem::replace(&mut self.open, Vec::with_capacity(ITEM_BYTES + ITEM_BYTES / 2));
            self.complete_bytes += item.len();
            self.complete.push_back(item.into());
        }
        self.wake();
    }

    /// Takes the next item of the stream.
    pub(super) fn take(&mut self) -> Option<Bytes> {
        let Some(item) = self.complete.pop_front() else {
            let open = std::mem::take(&mut self.open);
            return (!open.is_empty()).then(|| open.into());
        };
        self.complete_bytes -= item.len();
        Some(item)
    }

    /// Whether messages were dropped and there is room again. The node has to get all counts then.
    pub(super) const fn closes_gap(&mut self) -> bool {
        let closes = self.has_gap && self.complete_bytes < WAITING_BYTES_MAX / 2;
        self.has_gap &= !closes;
        closes
    }

    pub(super) fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}
