//! Topic subscriptions of mailboxes, which store each published message.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    mailbox::{MailboxError, Message, access::Rights, instance::Instance, members::Location},
    topics::{self, Item, Subscribe, Subscription, Topics, WhenSlow},
};

/// The header with the topic of a stored message.
const TOPIC: &str = "qmesh-topic";
/// The header of an empty message that marks a gap. Its value is the number of missed messages, or `unknown`.
const MISSED: &str = "qmesh-missed";
/// Maximum topic messages stored in one batch.
const STORED_TOGETHER: usize = 256;
/// The delay before a full mailbox is retried.
const FULL_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The minimum time between two warnings about one full mailbox.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The subscriptions of the mailboxes of one instance.
pub(super) struct Subscriptions {
    topics: Topics,
    /// The tasks that store messages.
    running: Mutex<BTreeMap<Binding, StoreTask>>,
}

struct StoreTask {
    task: AbortOnDropHandle<()>,
    writer: Arc<Mutex<Writer>>,
}

/// The state shared by one mailbox's subscriptions, which take turns storing messages.
struct Writer {
    /// The mailbox name. It is also set as a mark on each stored publication, so that overlapping
    /// subscriptions skip it.
    mailbox: Arc<str>,
    warned_at: Option<Instant>,
}

/// One topic filter of one mailbox.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Binding {
    mailbox: String,
    filter: String,
}

/// A message for a mailbox, and the node that published it.
struct Forwarded {
    publisher: String,
    message: Message,
    /// The original topic message. `None` for a gap marker, unless the marker replaces one oversized message.
    published: Option<topics::Message>,
}

impl Subscriptions {
    pub(super) fn new(topics: Topics) -> Self {
        Self { topics, running: Mutex::default() }
    }

    /// Applies a settings change by awaiting `configure`. Then starts and stops subscriptions to match the
    /// settings of all mailboxes. `configured` names the mailbox whose settings `configure` changes, if any.
    /// A subscription for a filter that was already set may have missed messages, so that subscription starts
    /// with a gap marker.
    pub(super) async fn update(
        &self,
        instance: &Arc<Instance>,
        configured: Option<&str>,
        configure: impl Future<Output = Result<(), MailboxError>>,
    ) -> Result<(), MailboxError> {
        let mut running = self.running.lock().await;
        let before = bindings(instance);
        configure.await?;
        let bindings = bindings(instance);
        running.retain(|binding, storing| {
            bindings.binary_search(binding).is_ok() && !storing.task.is_finished()
        });
        for binding in bindings {
            if running.contains_key(&binding) {
                continue;
            }
            let request = Subscribe::to(&binding.filter).when_slow(WhenSlow::Wait).live_only();
            let subscribed =
                self.topics.subscribe_for(request, format!("mailbox {}", binding.mailbox), None).await;
            let subscription = subscribed.map_err(|why| MailboxError::Invalid(why.to_string()))?;
            let is_new = configured == Some(&binding.mailbox) && before.binary_search(&binding).is_err();
            let has_gap = !is_new || !subscription.unconfirmed().is_empty();
            let writer = writer_of(&binding.mailbox, &running);
            let storing =
                store(Arc::clone(instance), binding.clone(), Arc::clone(&writer), subscription, has_gap);
            running.insert(
                binding,
                StoreTask {
                    task: AbortOnDropHandle::new(
                        instance.node.spawn_named("mailboxes/subscriptions", storing),
                    ),
                    writer,
                },
            );
        }
        Ok(())
    }
}

fn writer_of(mailbox: &str, running: &BTreeMap<Binding, StoreTask>) -> Arc<Mutex<Writer>> {
    match running.range(Binding { mailbox: mailbox.to_owned(), filter: String::new() }..).next() {
        Some((binding, storing)) if binding.mailbox == mailbox => Arc::clone(&storing.writer),
        _ => Arc::new(Mutex::new(Writer { mailbox: mailbox.into(), warned_at: None })),
    }
}

/// The subscriptions that the mailboxes of this instance ask for, sorted.
fn bindings(instance: &Instance) -> Vec<Binding> {
    let mut bindings = Vec::new();
    instance.with(|state| {
        let subscribing = state.mailboxes.values().filter(|queues| !queues.settings.topics.is_empty());
        for queues in subscribing
            .filter(|queues| matches!(state.locate(&queues.name), Ok(Location::Here | Location::Claim(_))))
        {
            let binding =
                |filter: &String| Binding { mailbox: queues.name.to_string(), filter: filter.clone() };
            bindings.extend(queues.settings.topics.iter().map(binding));
        }
    });
    bindings.sort_unstable();
    bindings
}

/// Stores the messages of a subscription, until it ends or the mailbox has moved.
async fn store(
    instance: Arc<Instance>,
    binding: Binding,
    writer: Arc<Mutex<Writer>>,
    mut subscription: Subscription,
    has_gap: bool,
) {
    let mut batch = Vec::from_iter(has_gap.then(|| gap_marker(&instance, &binding, "unknown")));
    loop {
        while batch.len() < STORED_TOGETHER
            && let Some(Ok(item)) = subscription.next().now_or_never()
        {
            batch.push(to_forwarded(&instance, &binding, item));
        }
        if batch.is_empty() {
            let Ok(item) = subscription.next().await else { return };
            batch.push(to_forwarded(&instance, &binding, item));
        } else if let Err(error) = store_all(&instance, &writer, std::mem::take(&mut batch)).await {
            // End this task. The next `update` subscribes again, starting with a gap marker.
            return tracing::debug!(target: "qmesh::mailbox", mailbox = binding.mailbox, %error, "a subscription has ended");
        }
    }
}

/// Stores the messages in order, skipping any that another subscription of the mailbox has stored.
async fn store_all(
    instance: &Arc<Instance>,
    writer: &Mutex<Writer>,
    batch: Vec<Forwarded>,
) -> Result<(), MailboxError> {
    let (mut receipts, mut writer) = (Vec::new(), writer.lock().await);
    for Forwarded { publisher, message, published } in batch {
        if published.as_ref().is_some_and(|published| published.has_mark(&writer.mailbox)) {
            continue;
        }
        let rights = Rights::of_publisher(&publisher);
        loop {
            match instance.accept(message.clone(), &rights, None).await {
                Err(MailboxError::Full(why)) => writer.wait_for_capacity(&why).await,
                accepted => break receipts.push(accepted?.receipt()),
            }
        }
        published.inspect(|published| published.mark(&writer.mailbox));
    }
    drop(writer);
    futures_util::future::try_join_all(receipts).await.map(drop)
}

impl Writer {
    /// Waits before a full mailbox is retried. Publishers are blocked during this wait (backpressure).
    async fn wait_for_capacity(&mut self, why: &str) {
        if self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            self.warned_at = Some(Instant::now());
            tracing::warn!(target: "qmesh::mailbox", mailbox = &*self.mailbox, why, "a full mailbox blocks the publishers of its topics");
        }
        sleep(FULL_RETRY_DELAY).await;
    }
}

fn to_forwarded(instance: &Instance, binding: &Binding, item: Item) -> Forwarded {
    let published = match item {
        Item::Message(published) => published,
        Item::Missed(count) => return gap_marker(instance, binding, &count.to_string()),
        Item::Interrupted(_) => return gap_marker(instance, binding, "unknown"),
    };
    let message = Message::to(&binding.mailbox, Bytes::copy_from_slice(published.payload()));
    let headers = published.headers().filter(|(name, _)| *name != MISSED);
    let message = headers
        .fold(message, |message, (name, value)| message.header(name, value))
        .header(TOPIC, published.topic());
    if message.check().is_err() {
        // Store a gap marker instead of a message whose headers are too large.
        return Forwarded { published: Some(published), ..gap_marker(instance, binding, "1") };
    }
    Forwarded { publisher: published.publisher().to_owned(), message, published: Some(published) }
}

fn gap_marker(instance: &Instance, binding: &Binding, count: &str) -> Forwarded {
    let message = Message::to(&binding.mailbox, "").header(TOPIC, &binding.filter).header(MISSED, count);
    Forwarded { publisher: instance.node.name().to_owned(), message, published: None }
}
