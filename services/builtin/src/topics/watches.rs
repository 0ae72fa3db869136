//! Polling subscriptions, which last for as long as their callers keep asking.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, UNIX_EPOCH},
};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use qmesh::Context;
use tokio::time::Instant;

use crate::{
    Content,
    outside::{Share, Shares},
    topics::{Event, Header, Item, Subscribe, Subscription, TopicError, Topics},
};

/// Maximum polling subscriptions (*watches*) per node, as used by consoles, shared fairly among callers.
/// Further ones are rejected.
const WATCHES_MAX: usize = 128;
/// Queue capacity of a polling subscription. Excess messages are dropped and counted.
const WATCH_CAPACITY: usize = 100;
/// Maximum payload bytes shown to a polling subscriber.
const WATCH_BYTES: usize = 2048;
/// How long a polling subscription lasts after its last call.
const WATCH_IDLE: Duration = Duration::from_secs(10);
/// Maximum events that a watch keeps for a view. Older ones are forgotten.
const HISTORY_MAX: usize = 300;

/// The watches of one node.
pub(super) struct Watches {
    topics: Topics,
    open: Mutex<BTreeMap<(String, WatchId), Watch>>,
    /// Divides the limit on watches fairly among callers.
    shares: Shares<WATCHES_MAX>,
}

/// Distinguishes the watches of one caller.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum WatchId {
    Polled(u64),
    /// All views of a filter share a watch.
    Viewed(String),
}

struct Watch {
    subscription: Subscription,
    /// The oldest is first.
    history: VecDeque<Seen>,
    used_at: Instant,
    /// This watch's part of `WATCHES_MAX`, which is released on drop.
    _share: Share,
}

/// An event that a watch has read.
pub(super) struct Seen {
    /// Increases within a history.
    pub(super) number: u64,
    pub(super) unix_ms: u64,
    pub(super) event: Event,
}

// === impl Watches ===

impl Watches {
    pub(super) fn new(topics: Topics) -> Self {
        Self { topics, open: Mutex::default(), shares: Shares::default() }
    }

    /// Returns the events since the previous call.
    pub(super) async fn poll(
        &self,
        cx: &Context,
        watch: u64,
        filter: &str,
    ) -> Result<Vec<Event>, TopicError> {
        self.read(cx, WatchId::Polled(watch), filter, |history| {
            history.drain(..).map(|it| it.event).collect()
        })
        .await
    }

    /// Shows the recent events of a filter, and keeps them.
    pub(super) async fn view<T>(
        &self,
        cx: &Context,
        filter: &str,
        show: impl FnOnce(&VecDeque<Seen>) -> T,
    ) -> Result<T, TopicError> {
        self.read(cx, WatchId::Viewed(filter.to_owned()), filter, |history| show(history)).await
    }

    pub(super) fn expire(&self, now: Instant) {
        self.open.lock().retain(|_, watch| now - watch.used_at < WATCH_IDLE);
    }

    pub(super) fn clear(&self) {
        self.open.lock().clear();
    }

    async fn read<T>(
        &self,
        cx: &Context,
        id: WatchId,
        filter: &str,
        read: impl FnOnce(&mut VecDeque<Seen>) -> T,
    ) -> Result<T, TopicError> {
        let (key, mut new) = ((cx.original_caller().to_string(), id), None);
        loop {
            {
                // The lock is held while the watch is out, so that a concurrent call does not subscribe again.
                let mut open = self.open.lock();
                let known =
                    open.remove(&key).filter(|it| it.subscription.subscriber.request.filter == filter);
                if let Some(mut watch) = known.or(new) {
                    watch.catch_up(cx)?;
                    return Ok(read(&mut open.entry(key).or_insert(watch).history));
                }
            }
            new = Some(self.subscribe(cx, &key.0, filter).await?);
        }
    }

    async fn subscribe(&self, cx: &Context, caller: &str, filter: &str) -> Result<Watch, TopicError> {
        let share = self.shares.take(caller, 1).ok_or_else(|| {
            TopicError::Full(format!("{caller} has reached its share of this node's {WATCHES_MAX} watches"))
        })?;
        let request = Subscribe::to(filter).capacity(WATCH_CAPACITY);
        let subscription = self.topics.subscribe_for(request, caller.to_owned(), None).await?;
        let unconfirmed = subscription.unconfirmed().to_vec();
        let mut watch =
            Watch { subscription, history: VecDeque::new(), used_at: Instant::now(), _share: share };
        watch.record(cx, Event::Subscribed { unconfirmed });
        Ok(watch)
    }
}

// === impl Watch ===

impl Watch {
    fn catch_up(&mut self, cx: &Context) -> Result<(), TopicError> {
        for _ in 0..2 * WATCH_CAPACITY {
            let Some(item) = self.subscription.next().now_or_never() else { break };
            self.record(cx, event(item?, WATCH_BYTES));
        }
        self.used_at = Instant::now();
        Ok(())
    }

    fn record(&mut self, cx: &Context, event: Event) {
        let number = self.history.back().map_or(0, |last| last.number + 1);
        let now = cx.node_ref().now().duration_since(UNIX_EPOCH).unwrap_or_default();
        if self.history.len() == HISTORY_MAX {
            self.history.pop_front();
        }
        self.history.push_back(Seen {
            number,
            unix_ms: now.as_millis().try_into().unwrap_or(u64::MAX),
            event,
        });
    }
}

/// Converts an item for a tool, truncating its payload and its headers to `bytes_max`.
pub(super) fn event(item: Item, bytes_max: usize) -> Event {
    match item {
        Item::Missed(count) => Event::Missed(count),
        Item::Interrupted(node) => Event::Interrupted(node),
        Item::Message(message) => {
            let headers = message.headers().filter(|_| message.parts().headers.len() <= bytes_max);
            let headers =
                headers.map(|(name, value)| Header { name: name.into(), value: value.into() }).collect();
            let full_payload = message.payload();
            let truncated_length = |text: &str| text.floor_char_boundary(bytes_max);
            let length = str::from_utf8(full_payload)
                .map_or_else(|_| full_payload.len().min(bytes_max), truncated_length);
            let payload = Content::of(&full_payload[..length]);
            Event::Message {
                topic: message.topic().into(),
                publisher: message.publisher().into(),
                headers,
                payload,
            }
        }
    }
}
