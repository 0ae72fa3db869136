//! The handle through which an application publishes and subscribes on one node.

use std::{
    collections::BTreeMap,
    fmt,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, UNIX_EPOCH},
};

use parking_lot::Mutex;
use qmesh::{NodeRef, trace::TraceParent};
use tokio::{
    sync::Notify,
    task::coop::consume_budget,
    time::{Instant, timeout_at},
};

use crate::{
    outside::Shares,
    topics::{
        Interest, Parts, Publication, Published, SERVICE, Sink, Subscribe, SubscriberRow, Subscription,
        TopicError, WhenSlow,
        groups::DepartedMembers,
        link::{ChangeStream, Link},
        subscriber::Subscriber,
        table::{Offer, SUBSCRIPTIONS_MAX, Table},
    },
};

/// Time that a new subscription waits for other nodes to confirm it. Late nodes are reported as unconfirmed.
pub(crate) const CONFIRMATION_MAX: Duration = Duration::from_secs(1);
/// Maximum time that a publisher waits for a *blocking* subscriber (one with `WhenSlow::Wait`), after which
/// the message is not published. It also limits the wait for the node to start.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// A handle for publishing and subscribing on one node. Pass its [`server`](Self::server) to the node. Cheap
/// to clone.
///
/// The first call after the node starts waits until the node has discovered its peers.
#[derive(Clone, Default)]
pub struct Topics(pub(super) Arc<Hub>);

/// The state shared by publishers, subscribers and the service. Lock order: `subscribers`, `publishing`, a
/// subscriber's queue.
#[derive(Default)]
pub(super) struct Hub {
    pub(super) subscribers: Mutex<Subscribers>,
    pub(super) publishing: Mutex<Publishing>,
    /// Notified when the phase changes, a node confirms or announces a subscription, or capacity is freed.
    pub(super) changed: Notify,
    /// The total number of subscriptions that have ended. Each link (the task that follows one peer) uses
    /// this count to decide when to prune its state.
    pub(super) ended: AtomicU64,
    /// Divides the node's subscription limit fairly among the owners of subscriptions.
    shares: Shares<SUBSCRIPTIONS_MAX>,
}

#[derive(Default)]
pub(super) struct Publishing {
    pub(super) phase: Phase,
    pub(super) table: Table,
}

#[derive(Default)]
pub(super) enum Phase {
    #[default]
    Starting,
    Running {
        node: NodeRef,
        name: Arc<str>,
    },
    Stopped,
}

#[derive(Default)]
pub(super) struct Subscribers {
    all: BTreeMap<u64, Arc<Subscriber>>,
    last_id: u64,
    /// The queue group members that left recently.
    pub(super) departed: DepartedMembers,
    /// The nodes that this node follows.
    pub(super) links: BTreeMap<Arc<str>, Arc<Link>>,
    /// The delivered and dropped counts of the subscriptions that have ended.
    pub(super) delivered: u64,
    pub(super) dropped: u64,
}

impl Topics {
    /// Creates the topics for a node that has not started yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Publishes a message to all subscribers of its topic. It waits only for subscribers that [request
    /// backpressure](super::WhenSlow::Wait), and for at most 10 s.
    ///
    /// # Errors
    /// No subscriber got the message.
    ///
    /// # Cancel safety
    /// Dropping it before it resolves publishes nothing.
    pub async fn publish(&self, topic: &str, payload: &[u8]) -> Result<Published, TopicError> {
        if !TraceParent::resumable().is_none() {
            let publication = Publication::new(topic, payload.to_vec());
            return Box::pin(async move { self.publish_in_trace(&publication).await }).await;
        }
        self.publish_parts(Parts { topic, reply_to: "", headers: &[], payload }, 0).await
    }

    /// Like [`publish`](Self::publish), but can set headers and a reply topic, or retain the message.
    ///
    /// # Errors
    /// Same as [`publish`](Self::publish).
    pub async fn publish_with(&self, publication: &Publication) -> Result<Published, TopicError> {
        if TraceParent::resumable().is_none() {
            return self.publish_unchanged(publication).await;
        }
        Box::pin(self.publish_in_trace(publication)).await
    }

    /// Publishes a message without adding trace headers.
    pub(super) async fn publish_unchanged(&self, publication: &Publication) -> Result<Published, TopicError> {
        let parts = publication.parts()?;
        let mut retained_at = None;
        if publication.is_retained {
            let since = self.0.node().await?.now().duration_since(UNIX_EPOCH).unwrap_or_default();
            retained_at = u64::try_from(since.as_millis()).ok();
        }
        self.0.publish(Offer { parts, retained_at, origin: 0 }).await
    }

    /// Subscribes. Resolves when all other nodes have confirmed the subscription, or after one second.
    /// [`Subscription::unconfirmed`] lists the nodes that had not confirmed.
    ///
    /// # Errors
    /// The request is invalid, the node has too many subscriptions, or its topics service is not running.
    ///
    /// # Cancel safety
    /// Dropping it unsubscribes.
    pub async fn subscribe(&self, request: impl Into<Subscribe>) -> Result<Subscription, TopicError> {
        self.subscribe_for(request.into(), "the program".to_owned(), None).await
    }

    /// Publishes a message. `origin` identifies the external client's connection (0 if there is none), and is
    /// passed to the [`Sink`]s on this node. If a blocking subscriber has already made a publisher time out,
    /// an external client's message fails without waiting, because the client's later commands would wait
    /// too.
    pub(crate) async fn publish_parts(&self, parts: Parts<'_>, origin: u64) -> Result<Published, TopicError> {
        self.0.publish(Offer { parts, retained_at: None, origin }).await
    }

    /// Subscribes on behalf of `owner`, which appears in reports. With a sink, this does not wait for the
    /// other nodes: use [`confirm`](Self::confirm).
    pub(crate) async fn subscribe_for(
        &self,
        request: Subscribe,
        owner: String,
        sink: Option<Box<dyn Sink>>,
    ) -> Result<Subscription, TopicError> {
        request.check()?;
        self.0.node().await?;
        let share = self.0.shares.take(&owner, request.units()).ok_or_else(|| {
            TopicError::Full(format!(
                "{owner} has reached its share of the {SUBSCRIPTIONS_MAX} subscriptions of this node"
            ))
        })?;
        let (hub, has_queue) = (Arc::clone(&self.0), sink.is_none());
        let subscriber = hub.add(request, owner, sink)?;
        let mut subscription =
            Subscription { hub, subscriber, unconfirmed: Vec::new(), has_ended: false, _share: share };
        if has_queue {
            subscription.unconfirmed = self.confirm(subscription.id(), CONFIRMATION_MAX).await;
        }
        subscription.subscriber.is_established.store(true, Relaxed);
        Ok(subscription)
    }

    /// Waits until the other nodes have confirmed the subscription `id`, which implies that they have
    /// confirmed all earlier subscriptions. Returns the nodes that have not confirmed within `limit`.
    pub(crate) async fn confirm(&self, id: u64, limit: Duration) -> Vec<String> {
        let mut unconfirmed = Vec::new();
        // If the topics service has stopped, there are no nodes to wait for.
        let Ok(node) = self.0.node().await else { return unconfirmed };
        let all_confirmed = || {
            let links = &self.0.subscribers.lock().links;
            unconfirmed = peers(&node);
            unconfirmed.retain(|peer| links.get(&**peer).is_none_or(|link| !link.has_confirmed(id)));
            unconfirmed.is_empty().then_some(())
        };
        self.0.wait_for(limit, all_confirmed).await;
        unconfirmed
    }

    /// Waits while the node learns the subscriptions of the mesh, for 10 s at most.
    pub(crate) async fn wait_until_started(&self) {
        let has_started = || (!matches!(self.0.publishing.lock().phase, Phase::Starting)).then_some(());
        self.0.wait_for(WAIT_MAX, has_started).await;
    }

    /// Returns the subscriber that currently blocks the publishers of a topic, such as `mailbox audit on
    /// post`. Use it to diagnose [`TopicError::Blocked`].
    #[must_use]
    pub fn blocked_by(&self, topic: &str) -> Option<String> {
        let Publishing { phase: Phase::Running { name, .. }, table } = &mut *self.0.publishing.lock() else {
            return None;
        };
        let parts = Parts { topic, reply_to: "", headers: &[], payload: &[] };
        table.blocked_by(Offer { parts, retained_at: None, origin: 0 }, name)
    }

    /// Adds the blocking subscriber's name to the error, for a publisher that cannot call
    /// [`blocked_by`](Self::blocked_by).
    pub(crate) fn name_blocker(&self, error: TopicError) -> TopicError {
        if let TopicError::Blocked(topic) = &error
            && let Some(subscriber) = self.blocked_by(topic)
        {
            return TopicError::Blocked(format!("{topic} ({subscriber})"));
        }
        error
    }
}

/// The names of the other nodes that serve topics.
pub(super) fn peers(node: &NodeRef) -> Vec<String> {
    let snapshot = node.directory().snapshot();
    let others = snapshot.endpoints(SERVICE).iter().filter(|record| record.id != node.id());
    others.map(|record| record.name.clone()).collect()
}

impl Hub {
    /// Calls `probe` after each change, until it returns a value or the timeout expires.
    pub(super) async fn wait_for<T>(
        &self,
        limit: Duration,
        mut probe: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        let deadline = Instant::now() + limit;
        loop {
            // Create this before checking, so that a change in between is not missed.
            let changed = pin!(self.changed.notified());
            if let Some(found) = probe() {
                return Some(found);
            }
            if timeout_at(deadline, changed).await.is_err() {
                return probe();
            }
        }
    }

    /// Waits until the topics service is running, and returns its node.
    pub(super) async fn node(&self) -> Result<NodeRef, TopicError> {
        let probe = || match &self.publishing.lock().phase {
            Phase::Starting => None,
            Phase::Running { node, .. } => Some(Some(node.clone())),
            Phase::Stopped => Some(None),
        };
        self.wait_for(WAIT_MAX, probe).await.flatten().ok_or(TopicError::Stopped)
    }

    async fn publish(&self, offer: Offer<'_>) -> Result<Published, TopicError> {
        offer.parts.check()?;
        qmesh::durable::output_gate().await.map_err(|_not_stored| TopicError::Stopped)?;
        // Yield occasionally, so that a tight publishing loop does not starve the tasks that send its
        // messages.
        consume_budget().await;
        if let Some(result) = self.try_publish(offer) {
            return result;
        }
        Box::pin(async {
            let node = self.node().await?;
            let is_stuck_already = offer.origin != 0 && self.publishing.lock().table.is_stuck(offer);
            let waited = if is_stuck_already {
                None
            } else {
                self.wait_for(WAIT_MAX, || self.try_publish(offer)).await
            };
            waited.unwrap_or_else(|| Err(self.record_timeout(offer, node.name())))
        })
        .await
    }

    fn record_timeout(&self, offer: Offer<'_>, node: &str) -> TopicError {
        let (topic, mut publishing) = (offer.parts.topic, self.publishing.lock());
        let should_warn = publishing.table.record_timeout(offer, Instant::now());
        if let Some(subscriber) = should_warn.then(|| publishing.table.blocked_by(offer, node)).flatten() {
            drop(publishing);
            tracing::warn!(target: "qmesh::topics", topic, subscriber, "publishing fails: a subscriber that makes publishers wait has a full queue");
        }
        TopicError::Blocked(topic.to_owned())
    }

    fn try_publish(&self, offer: Offer<'_>) -> Option<Result<Published, TopicError>> {
        let Publishing { phase, table } = &mut *self.publishing.lock();
        match phase {
            Phase::Starting => None,
            Phase::Running { name, .. } => table.publish(offer, name).transpose(),
            Phase::Stopped => Some(Err(TopicError::Stopped)),
        }
    }

    fn add(
        self: &Arc<Self>,
        mut request: Subscribe,
        owner: String,
        sink: Option<Box<dyn Sink>>,
    ) -> Result<Arc<Subscriber>, TopicError> {
        request.owner = (request.when_slow == WhenSlow::Wait).then(|| owner.clone());
        let mut subscribers = self.subscribers.lock();
        let mut publishing = self.publishing.lock();
        if matches!(publishing.phase, Phase::Stopped) {
            return Err(TopicError::Stopped);
        }
        subscribers.last_id += 1;
        let (id, hub) = (subscribers.last_id, Arc::downgrade(self));
        let subscriber = Arc::new(Subscriber::new(id, request, owner, sink));
        let credit = subscriber.credit(move |weight| {
            let Some(hub) = hub.upgrade() else { return };
            hub.publishing.lock().table.credit_local(id, weight);
            hub.changed.notify_waiters();
        });
        publishing.table.add_local(&subscriber, credit);
        drop(publishing);
        subscribers.all.insert(id, Arc::clone(&subscriber));
        subscribers.announce(&Interest::Add { id, request: subscriber.request.clone() });
        Ok(subscriber)
    }

    /// Closes a subscription. Its queued messages count as dropped.
    pub(super) fn unsubscribe(&self, subscriber: &Subscriber) {
        subscriber.end();
        let mut subscribers = self.subscribers.lock();
        if subscribers.all.remove(&subscriber.id).is_some() {
            self.publishing.lock().table.remove_local(subscriber.id);
            subscribers.departed.add(subscriber, Instant::now());
            subscribers.announce(&Interest::Remove { id: subscriber.id });
            let SubscriberRow { delivered, dropped, waiting, .. } = subscriber.row();
            subscribers.delivered += delivered;
            subscribers.dropped = subscribers.dropped.saturating_add(dropped).saturating_add(waiting);
            self.ended.fetch_add(1, Relaxed);
            self.changed.notify_waiters();
        }
    }

    pub(super) fn subscriber(&self, id: u64) -> Option<Arc<Subscriber>> {
        self.subscribers.lock().all.get(&id).cloned()
    }

    pub(super) fn all_subscribers(&self) -> Vec<Arc<Subscriber>> {
        self.subscribers.lock().all.values().cloned().collect()
    }

    /// Starts sending all of this node's subscriptions to the node behind `link`. `has_last_values` says
    /// whether the subscription with a given id has already received that node's last values (retained
    /// messages).
    pub(super) fn open(
        &self,
        link: &Link,
        change_stream: ChangeStream,
        has_last_values: impl Fn(u64) -> bool,
    ) {
        let add = |(id, subscriber): (&u64, &Arc<Subscriber>)| {
            let request = subscriber.request.clone();
            // Request no last values once `subscribe` has returned: they could be older than messages that
            // the subscriber has already read.
            let is_live_only = has_last_values(*id) || subscriber.is_established.load(Relaxed);
            Interest::Add { id: *id, request: if is_live_only { request.live_only() } else { request } }
        };
        link.open(change_stream, self.subscribers.lock().all.iter().map(add));
    }

    pub(super) fn set_phase(&self, phase: Phase) {
        self.publishing.lock().phase = phase;
        self.changed.notify_waiters();
    }

    /// Closes all subscriptions and rejects further messages.
    pub(super) fn stop(&self) {
        self.set_phase(Phase::Stopped);
        self.all_subscribers().iter().for_each(|subscriber| subscriber.end());
        std::mem::take(&mut self.subscribers.lock().links).values().for_each(|link| link.finish());
    }
}

impl Subscribers {
    fn announce(&self, interest: &Interest) {
        self.links.values().for_each(|link| link.announce(interest.clone()));
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = SubscriberRow> {
        self.all.values().map(|subscriber| subscriber.row())
    }
}

// === impl Topics ===

impl fmt::Debug for Topics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Topics").finish_non_exhaustive()
    }
}
