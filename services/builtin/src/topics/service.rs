//! A node's topics service. It *follows* the other nodes (receives their messages for its subscriptions), and
//! sends messages to the nodes that follow it.

use std::{
    collections::btree_map::Entry,
    future::{Ready, ready},
    sync::{Arc, Once},
    task::Poll,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use qmesh::{Context, Failure, NodeRef, Outcome, Reason, Receiver, Server, identity::Role};
use tokio::{
    task::JoinSet,
    time::{Instant, interval},
};

use crate::{
    Content,
    drain::next_drain,
    rate::RATE_PERIOD,
    topics::{
        Event, Header, Interest, NodeReport, Publication, Published, SERVICE, Subscribe, TopicError,
        TopicExchange, TopicExchangeContract, TopicExchangeServer, Topics, WhenSlow,
        hub::{CONFIRMATION_MAX, Hub, Phase, peers},
        inspect, link,
        report::overview,
        table::FollowerStream,
        watches::{Watches, event},
    },
};

/// Maximum subscription capacity for an external client. Larger requests are rejected.
const OUTSIDE_CAPACITY_MAX: usize = 1024;

/// The state of the service.
struct Exchange {
    topics: Topics,
    watches: Arc<Watches>,
    register_metrics: Arc<Once>,
}

/// Stops the hub when the service exits for any reason.
struct StopGuard(Arc<Hub>);

/// A guard for a follower's stream. Dropping it detaches the stream and records it as aborted.
struct FollowerGuard {
    hub: Arc<Hub>,
    stream: FollowerStream,
}

impl Topics {
    /// The service that runs these topics, for one node to [serve](qmesh::NodeBuilder::serve).
    #[must_use]
    pub fn server(&self) -> Server<TopicExchangeContract, impl TopicExchange + use<>> {
        let (topics, register_metrics) = (self.clone(), Arc::new(Once::new()));
        let watches = Arc::new(Watches::new(self.clone()));
        let views = inspect::server(self.clone(), Arc::clone(&watches));
        let new_handler = move || Exchange {
            topics: topics.clone(),
            watches: Arc::clone(&watches),
            register_metrics: Arc::clone(&register_metrics),
        };
        TopicExchangeServer::new(new_handler)
            .sequential()
            .internal()
            .version(qmesh_ingress::BUILT_IN_VERSION)
            // A drain ends the streams of subscribers at once. Those between nodes stay, for the node's own program.
            .hands_over(|| None)
            .started(Exchange::start)
            .companion(views)
    }
}

impl Exchange {
    fn start(&mut self, cx: &Context) -> Ready<()> {
        let (hub, node, draining) = (Arc::clone(&self.topics.0), cx.node_ref(), cx.draining());
        self.register_metrics.call_once(|| hub.observe(&node));
        self.watches.clear();
        hub.set_phase(Phase::Starting);
        let (stop_guard, watches) = (StopGuard(Arc::clone(&hub)), Arc::clone(&self.watches));
        let topics = self.topics.clone();
        cx.spawn_vital_named("exchange", async move {
            let mut links = JoinSet::new();
            let work = async {
                let ticking = async {
                    become_ready(&hub, &node).await;
                    tick(&hub, &watches).await
                };
                tokio::select! {
                    biased;
                    why = follow_all(&hub, &node, &mut links) => why,
                    why = ticking => why,
                }
            };
            let ended = tokio::select! {
                biased;
                () = draining.then(|()| topics.leave_groups()) => Ok(()),
                why = work => Err(why),
            };
            drop(stop_guard);
            // Give the other nodes time to see the shutdown before the streams are dropped.
            tokio::time::sleep(Duration::from_millis(20)).await;
            ended
        });
        ready(())
    }
}

/// Waits until this node has the other nodes' subscriptions, then lets the application publish and subscribe.
async fn become_ready(hub: &Hub, node: &NodeRef) {
    // Wait until the directory has been filled.
    node.knows_mesh().await;
    let has_all_subscriptions = || {
        peers(node).iter().all(|peer| hub.publishing.lock().table.has_subscriptions_of(peer)).then_some(())
    };
    hub.wait_for(CONFIRMATION_MAX, has_all_subscriptions).await;
    hub.set_phase(Phase::Running { node: node.clone(), name: node.name().into() });
}

/// Follows each node that serves topics. Returns only if that fails.
async fn follow_all(hub: &Arc<Hub>, node: &NodeRef, links: &mut JoinSet<Option<Arc<str>>>) -> String {
    let (mut changes, run) = (node.directory().watch(), node.random());
    loop {
        for peer in peers(node).into_iter().map(Arc::<str>::from) {
            if let Entry::Vacant(slot) = hub.subscribers.lock().links.entry(Arc::clone(&peer)) {
                let link = Arc::clone(slot.insert(Arc::default()));
                let following = link::follow(Arc::clone(hub), node.clone(), link, Arc::clone(&peer), run);
                links.spawn(node.task_group("topics/links").run(following.map(|()| peer)));
            }
        }
        tokio::select! {
            biased;
            Some(ended) = links.join_next() => match ended {
                Ok(None) => return "following another node panicked".to_owned(),
                Ok(Some(peer)) => drop(hub.subscribers.lock().links.remove(&peer)),
                Err(error) => return format!("following another node failed: {error}"),
            },
            _ = changes.next() => hub.changed.notify_waiters(),
        }
    }
}

async fn tick(hub: &Hub, watches: &Watches) -> String {
    let mut ticks = interval(RATE_PERIOD);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let now = ticks.tick().await;
        hub.publishing.lock().table.tick(now);
        hub.subscribers.lock().departed.expire(now);
        watches.expire(now);
        // Unsubscribe ended subscriptions that are not yet dropped, so that other nodes stop sending to them.
        hub.all_subscribers().iter().filter(|one| one.has_ended()).for_each(|one| hub.unsubscribe(one));
    }
}

impl TopicExchange for Exchange {
    async fn publish(
        &self,
        topic: String,
        payload: Content,
        headers: Option<Vec<Header>>,
        retain: Option<bool>,
    ) -> Result<Published, TopicError> {
        let payload = payload
            .into_bytes()
            .ok_or_else(|| TopicError::Invalid("the payload is not base64".to_owned()))?;
        let add = |publication: Publication, Header { name, value }: &Header| publication.header(name, value);
        let publication = headers.iter().flatten().fold(Publication::new(topic, payload), add);
        let publication = if retain == Some(true) { publication.retain() } else { publication };
        self.topics.publish_for_caller(&publication).await.map_err(|error| self.topics.name_blocker(error))
    }

    async fn subscribe(&self, cx: &Context, request: Subscribe) -> Result<Receiver<Event>, TopicError> {
        let is_external = cx.original_caller().is_external();
        if is_external && (request.when_slow == WhenSlow::Wait || request.capacity > OUTSIDE_CAPACITY_MAX) {
            return Err(TopicError::Invalid(format!(
                "an external client cannot make publishers wait, and its capacity is at most \
                 {OUTSIDE_CAPACITY_MAX}; to miss nothing, let a mailbox subscribe"
            )));
        }
        let mut drained = Box::pin(next_drain(cx, SERVICE).fuse());
        let mut subscription =
            self.topics.subscribe_for(request, cx.original_caller().to_string(), None).await?;
        let first = Event::Subscribed { unconfirmed: subscription.unconfirmed().to_vec() };
        let items = stream::poll_fn(move |cx| {
            if drained.poll_unpin(cx).is_ready() {
                // The subscriber still gets what is queued for it.
                subscription.hub.unsubscribe(&subscription.subscriber);
            }
            subscription.poll_next_unpin(cx)
        });
        let events = items.map(|item| match item {
            Ok(item) => Ok(event(item, usize::MAX)),
            Err(TopicError::TooSlow) => {
                Err(Failure::new(Outcome::Unknown, Reason::Overloaded, TopicError::TooSlow.to_string()))
            }
            Err(_stopped) => Err(Failure::new(
                Outcome::Unknown,
                Reason::Unavailable,
                "the node is shutting down or drained",
            )),
        });
        Ok(Receiver::from_stream(stream::iter([Ok(first)]).chain(events)))
    }

    async fn poll(&self, cx: &Context, watch: u64, filter: String) -> Result<Vec<Event>, TopicError> {
        self.watches.poll(cx, watch, &filter).await
    }

    async fn overview(&self, cx: &Context) -> Vec<NodeReport> {
        overview(cx).await
    }

    async fn report(&self, cx: &Context) -> NodeReport {
        self.topics.0.report(cx.node())
    }

    async fn follow(
        &self,
        cx: &Context,
        run: u64,
        mut interest: Receiver<Vec<Interest>>,
    ) -> Result<Receiver<Bytes>, TopicError> {
        if cx.caller().role() != Role::Node || cx.on_behalf_of().is_some() {
            return Err(TopicError::Invalid("only nodes follow each other; call `subscribe`".to_owned()));
        }
        let hub = Arc::clone(&self.topics.0);
        let stream = hub.publishing.lock().table.attach(cx.caller().name(), run, cx.node_ref().random());
        let (reading, writing) =
            (FollowerGuard { hub: Arc::clone(&hub), stream }, FollowerGuard { hub, stream });
        cx.spawn_named("followers", async move {
            while let Ok(changes) = interest.recv().await {
                let table = &mut reading.hub.publishing.lock().table;
                let Some(changes) = changes else { return table.detach(stream, None) };
                if changes.into_iter().try_for_each(|change| table.apply_interest(stream, change)).is_err() {
                    return;
                }
                reading.hub.changed.notify_waiters();
            }
        });
        Ok(writing.into_bytes(cx.draining()))
    }
}

impl FollowerGuard {
    /// Returns the stream to the follower. It completes only when this node is draining and nothing is
    /// queued.
    fn into_bytes(self, draining: impl Future<Output = ()> + Send + 'static) -> Receiver<Bytes> {
        let hub = Arc::clone(&self.hub);
        let draining = async move {
            draining.await;
            // Wait for the hub to stop, because until then it may still redirect the messages of its queue
            // groups over this stream.
            let has_stopped = || matches!(hub.publishing.lock().phase, Phase::Stopped).then_some(());
            hub.wait_for(2 * CONFIRMATION_MAX, has_stopped).await;
        };
        let (mut draining, mut is_closing) = (Box::pin(draining), false);
        Receiver::from_stream(stream::poll_fn(move |cx| {
            let Self { hub, stream } = &self;
            if !is_closing && draining.poll_unpin(cx).is_ready() {
                // Stop publishing, because no message may follow the end of the stream.
                hub.set_phase(Phase::Stopped);
                is_closing = true;
            }
            let next = std::task::ready!(hub.publishing.lock().table.poll_bytes(*stream, is_closing, cx));
            hub.changed.notify_waiters();
            let aborted = || Err(Failure::new(Outcome::Unknown, Reason::Cancelled, "the stream was aborted"));
            Poll::Ready(next.map(Ok).or_else(|| (!is_closing).then(aborted)))
        }))
    }
}

// === impl StopGuard, FollowerGuard ===

impl Drop for StopGuard {
    fn drop(&mut self) {
        self.0.stop();
    }
}

impl Drop for FollowerGuard {
    fn drop(&mut self) {
        self.hub.publishing.lock().table.detach(self.stream, Some(Instant::now()));
        self.hub.changed.notify_waiters();
    }
}
