//! The application's API for creating and reading subscriptions.

use std::{
    fmt,
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::Stream;
use qmesh::Describe;
use serde::{Deserialize, Serialize};

use crate::{
    outside::Share,
    topics::{
        Message, TopicError,
        filters::{SHORT_BYTES_MAX, check_filter},
        hub::Hub,
        subscriber::Subscriber,
    },
};

/// Default queue capacity of a subscription.
const CAPACITY: usize = 1024;
/// The largest capacity.
const CAPACITY_MAX: usize = 1_000_000;
/// The largest capacity with `WhenSlow::Newest`, which compares each new message with all queued messages.
const NEWEST_MAX: usize = 1024;
/// The longest name of a queue group in bytes. Longer names are rejected.
const GROUP_BYTES_MAX: usize = 256;
/// A subscription counts towards the node's limit once per this many levels of its filter.
const LEVELS_PER_UNIT: usize = 8;

/// The filter and options of a subscription. A filter string converts into this type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Describe)]
#[must_use]
pub struct Subscribe {
    pub(super) filter: String,
    #[serde(default)]
    pub(super) group: Option<String>,
    #[serde(default)]
    pub(super) when_slow: WhenSlow,
    #[serde(default = "capacity")]
    pub(super) capacity: usize,
    #[serde(default)]
    pub(super) is_live_only: bool,
    /// The name of a blocking subscriber, shown in publishers' errors. Omit it: the subscriber's node
    /// overwrites it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) owner: Option<String>,
}

/// The overflow policy for a subscription whose queue is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Describe)]
#[serde(rename_all = "snake_case")]
pub enum WhenSlow {
    /// The oldest message is dropped, and counted.
    #[default]
    DropOldest,
    /// Only the newest message of each topic is queued. Older messages are dropped and counted.
    Newest,
    /// Publishers wait (backpressure). This also slows other subscribers of the same messages.
    Wait,
    /// The subscription ends with [`TopicError::TooSlow`] after the queued messages.
    End,
}

/// An item received by a subscription.
#[derive(Clone, Debug)]
pub enum Item {
    /// A message. Messages from one publisher arrive in the order in which they were published.
    Message(Message),
    /// This many messages were dropped.
    Missed(u64),
    /// The named node was unreachable, and its messages may be missing. If the node returns within a minute,
    /// [`Missed`](Self::Missed) follows with their number.
    Interrupted(String),
}

/// A subscription to the messages that match a filter. Dropping it unsubscribes. It is also a [`Stream`],
/// whose last item is an error.
pub struct Subscription {
    pub(super) hub: Arc<Hub>,
    pub(super) subscriber: Arc<Subscriber>,
    pub(super) unconfirmed: Vec<String>,
    pub(super) has_ended: bool,
    /// This subscription's part of the node's subscription limit, which is released on drop.
    pub(super) _share: Share,
}

const fn capacity() -> usize {
    CAPACITY
}

impl Subscribe {
    /// Creates a request for the topics that match a filter. `*` matches one level, and `>` matches all
    /// remaining levels.
    pub fn to(filter: impl Into<String>) -> Self {
        let (filter, when_slow) = (filter.into(), WhenSlow::default());
        Self { filter, group: None, when_slow, capacity: CAPACITY, is_live_only: false, owner: None }
    }

    /// Joins a queue group, in which each message goes to one member. Members get no last values. When a
    /// member is dropped, its unread messages go to the other members.
    pub fn group(mut self, name: impl Into<String>) -> Self {
        self.group = Some(name.into());
        self
    }

    /// Sets the policy for a full queue (default: drop the oldest message).
    pub const fn when_slow(mut self, policy: WhenSlow) -> Self {
        self.when_slow = policy;
        self
    }

    /// Sets the queue capacity in messages (default 1024). With [`WhenSlow::Wait`], it applies per publishing
    /// node. Each full 64 KiB of a message counts as one more message.
    pub const fn capacity(mut self, messages: usize) -> Self {
        self.capacity = messages;
        self
    }

    /// Leaves out the last values that publishers have [retained](super::Publication::retain).
    pub const fn live_only(mut self) -> Self {
        self.is_live_only = true;
        self
    }

    pub(super) fn check(&self) -> Result<(), TopicError> {
        check_filter(&self.filter)?;
        if !(1..=CAPACITY_MAX).contains(&self.capacity) {
            return Err(TopicError::Invalid(format!("the capacity must be 1 to {CAPACITY_MAX} messages")));
        }
        if self.when_slow == WhenSlow::Newest && self.capacity > NEWEST_MAX {
            return Err(TopicError::Invalid(format!(
                "newest values are kept for at most {NEWEST_MAX} topics; lower the capacity"
            )));
        }
        if self.group.as_ref().is_some_and(|group| !(1..=GROUP_BYTES_MAX).contains(&group.len())) {
            return Err(TopicError::Invalid(format!(
                "the name of a group must have 1 to {GROUP_BYTES_MAX} bytes"
            )));
        }
        if self.owner.as_ref().is_some_and(|owner| owner.len() > SHORT_BYTES_MAX) {
            return Err(TopicError::Invalid(format!(
                "an owner's name may have at most {SHORT_BYTES_MAX} bytes"
            )));
        }
        Ok(())
    }

    /// The subscription's weight towards the node's limit, based on the memory that its filter needs.
    pub(super) fn units(&self) -> usize {
        let levels = self.filter.split('.').count();
        levels.div_ceil(LEVELS_PER_UNIT).max(self.filter.len().div_ceil(SHORT_BYTES_MAX))
    }

    pub(super) const fn wants_last_values(&self) -> bool {
        !self.is_live_only && self.group.is_none()
    }
}

impl Subscription {
    /// The next item.
    ///
    /// # Errors
    /// The subscription has ended: [`TopicError::TooSlow`] or [`TopicError::Stopped`].
    ///
    /// # Cancel safety
    /// Cancel safe: no item is lost.
    pub async fn next(&mut self) -> Result<Item, TopicError> {
        poll_fn(|cx| self.poll(cx)).await
    }

    fn poll(&self, cx: &Context<'_>) -> Poll<Result<Item, TopicError>> {
        self.subscriber.poll_next(cx).map(|next| next.inspect(|item| self.hub.trace_receipt(item)))
    }

    /// Returns the nodes that had not confirmed the subscription after one second. Messages that they publish
    /// before confirming are missed.
    #[must_use]
    pub fn unconfirmed(&self) -> &[String] {
        &self.unconfirmed
    }

    pub(crate) fn id(&self) -> u64 {
        self.subscriber.id
    }
}

// === impl Subscribe, Subscription ===

impl From<&str> for Subscribe {
    fn from(filter: &str) -> Self {
        Self::to(filter)
    }
}

impl From<String> for Subscribe {
    fn from(filter: String) -> Self {
        Self::to(filter)
    }
}

impl Stream for Subscription {
    type Item = Result<Item, TopicError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        let next = std::task::ready!(Self::poll(&self, cx));
        self.has_ended = next.is_err();
        Poll::Ready(Some(next))
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.hub.abandon(&self.subscriber);
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Subscription").field(&self.subscriber.request.filter).finish()
    }
}
