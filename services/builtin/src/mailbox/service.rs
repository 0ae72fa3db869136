//! The mailbox service: its configuration, lifecycle and handlers.

use std::{
    fmt,
    future::ready,
    mem::DropGuard,
    pin::pin,
    sync::{Arc, Once, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use qmesh::{Context, Receiver, RestartPolicy, Server, durable::StoreGuard, limit::Limit, server::Decision};
use tokio::{
    sync::{Semaphore, oneshot},
    time::{sleep, timeout},
};

use crate::{
    mailbox::{
        Acting, Lease, Limits, Mailbox, MailboxContract, MailboxError, MailboxServer, Meeting, Message,
        NodeReport, PAYLOAD_BYTES_MAX, Part, Receipt, Receive, STORE_RECORD, Settings, Settlement, Standing,
        Store, StoreError,
        access::{Gateways, Instances, Operators, Owners, Rights, check_may_send, check_operator},
        backup,
        cluster::POLL_DELAY,
        deliver, inspect,
        instance::{Instance, SharedStore},
        instance_state::{InstanceState, MEMBERS},
        lease::{Ending, PREFETCH_MAX},
        limits::DEDUPLICATION_MIN,
        mailbox_state::{MailboxState, StepContext},
        messages,
        names::Name,
        parts::join,
        report::{CurrentInstance, observe},
        resend::FirstAttempt,
        subscriptions::Subscriptions,
        trace,
    },
    pattern::check_callers,
    topics::{self, Topics},
};

/// Maximum calls that may be queued while they wait for the store.
const QUEUE: usize = 8192;
/// Maximum messages in one `send_many` call. Larger calls are rejected.
const SENT_TOGETHER_MAX: usize = 256;
/// The wait of an upload for a slot, after which the limit is reported. An upload is a large payload that is
/// streamed in pieces.
const UPLOAD_PATIENCE: Duration = Duration::from_secs(1);
/// Timeout for an upload, including its wait for a slot. After the timeout, the send fails with
/// [`MailboxError::Full`].
const UPLOAD_MAX: Duration = Duration::from_secs(60);
/// How often the running subscriptions are reconciled with the settings of this instance's mailboxes.
const SUBSCRIBE_EVERY: Duration = Duration::from_millis(500);

/// A mailbox instance. Pass its [`server`](Self::server) to a node.
///
/// Several nodes may serve it. If each has its own store, the mailboxes are partitioned among them, and a
/// node that shuts down or is drained hands its mailboxes over. With a shared store, any instance can take
/// over.
#[must_use]
pub struct MailboxService {
    store: SharedStore,
    is_shared: bool,
    limits: Limits,
    /// The callers that own mailboxes which are not named after them.
    owners: Vec<Owners>,
    /// The nodes that are accepted as instances.
    instances: Instances,
    /// Patterns for the nodes that are trusted to identify external clients.
    gateways: Vec<String>,
    /// Patterns for the nodes whose consoles may open all mailboxes.
    consoles: Vec<String>,
    topics: Option<Topics>,
    /// Whether the instance keeps its mailboxes at shutdown, instead of handing them over.
    keeps_on_stop: bool,
    open_error: Arc<OnceLock<StoreError>>,
}

/// The state of one run of the service.
struct Handler {
    persistent: Arc<Persistent>,
    running: Option<Running>,
}

/// The state that survives restarts of the service.
struct Persistent {
    service: MailboxService,
    current_instance: CurrentInstance,
    register_metrics: Once,
    uploads: OnceLock<Semaphore>,
    store_guard: OnceLock<Arc<StoreGuard>>,
}

struct Running {
    instance: Arc<Instance>,
    subscriptions: Option<Arc<Subscriptions>>,
    /// Resolves when the instance has left the cluster, after any handover.
    left_receiver: oneshot::Receiver<()>,
}

impl MailboxService {
    /// Creates an instance with this store: [`Embedded`](super::Embedded) or [`Postgres`](super::Postgres).
    pub fn new(store: impl Store) -> Self {
        let is_shared = store.is_shared();
        let store = Arc::new(tokio::sync::Mutex::new(Box::new(store) as Box<dyn Store>));
        let (limits, instances) = (Limits::default(), Instances::default());
        Self {
            store,
            is_shared,
            limits,
            owners: Vec::new(),
            instances,
            gateways: Vec::new(),
            consoles: Vec::new(),
            topics: None,
            keeps_on_stop: false,
            open_error: Arc::default(),
        }
    }

    /// Changes the limits.
    pub fn limits(mut self, change: impl FnOnce(&mut Limits)) -> Self {
        change(&mut self.limits);
        self
    }

    /// Makes callers owners of mailboxes that are not named after them: `.owners("node/worker-*", "jobs/*")`.
    /// Each pattern is a name, or a prefix followed by `*`.
    pub fn owners(mut self, callers: impl Into<String>, mailboxes: impl Into<String>) -> Self {
        self.owners.push(Owners { callers: vec![callers.into()], mailboxes: vec![mailboxes.into()] });
        self
    }

    /// Restricts which nodes are accepted as instances: `.instances("node/post-*")`. Call it again to allow
    /// more nodes. Instances trust each other with all messages. By default, every node that serves mailboxes
    /// is accepted.
    pub fn instances(mut self, nodes: impl Into<String>) -> Self {
        self.instances.0.push(nodes.into());
        self
    }

    /// Keeps the mailboxes in the instance's own store when its node shuts down, for a restart. They are
    /// unavailable until the node returns. By default, they move to the other instances.
    pub const fn keep_on_stop(mut self) -> Self {
        self.keeps_on_stop = true;
        self
    }

    /// Trusts these nodes to identify the external clients for which their gateways and NATS ports call
    /// `mailbox.Messages`: `.gateways("node/front-*")`. Such a node can act as any client. By default, only
    /// the instances are trusted.
    pub fn gateways(mut self, nodes: impl Into<String>) -> Self {
        self.gateways.push(nodes.into());
        self
    }

    /// Lets the consoles of these nodes see the settings of all mailboxes, and read, retry and purge their dead
    /// letters: `.consoles("node/ops")`. Authorization rules still apply.
    pub fn consoles(mut self, nodes: impl Into<String>) -> Self {
        self.consoles.push(nodes.into());
        self
    }

    /// Lets mailboxes [subscribe](Settings::topic) through the topics service on the same node.
    pub fn topics(mut self, topics: &Topics) -> Self {
        self.topics = Some(topics.clone());
        self
    }

    /// Returns the service for a node to [serve](qmesh::NodeBuilder::serve). It appears in the directory once
    /// its store is open. The node does not start if a setting is invalid.
    pub fn server(self) -> Server<MailboxContract, impl Mailbox> {
        // With a database, restart forever, because it may be down for a long time. With a file, allow few
        // restarts, because a file is not reopened after a failed write.
        let restart = if self.is_shared {
            RestartPolicy::forever()
        } else {
            RestartPolicy { intensity: 2, ..RestartPolicy::default() }
        };
        let gateways = Gateways { instances: self.instances.clone(), trusted: self.gateways.clone() };
        let operators = Operators {
            gateways: gateways.clone(),
            owners: self.owners.clone(),
            consoles: self.consoles.clone(),
        };
        let persistent = Arc::new(Persistent {
            service: self,
            current_instance: CurrentInstance::default(),
            register_metrics: Once::new(),
            uploads: OnceLock::new(),
            store_guard: OnceLock::new(),
        });
        let backups = backup::server(
            &persistent.current_instance,
            &persistent.service.owners,
            persistent.service.topics.is_some(),
        );
        let views = inspect::server(Arc::clone(&persistent.current_instance), operators);
        let (current, is_shared) = (Arc::clone(&persistent.current_instance), persistent.service.is_shared);
        let remaining = move || match current.lock().upgrade() {
            Some(instance) => instance.with(|state| state.left_to_hand_over()),
            None => (!is_shared).then(|| "its store is not open".to_owned()),
        };
        let new_handler = move || {
            persistent
                .service
                .check()
                .map(|()| Handler { persistent: Arc::clone(&persistent), running: None })
        };
        let server = MailboxServer::try_new(new_handler)
            .sequential()
            .internal()
            .version(qmesh_ingress::BUILT_IN_VERSION)
            .queue(QUEUE)
            .hands_over(remaining)
            .restart(restart);
        server
            .started(Handler::open)
            .stopping(Handler::stop)
            .companion(messages::server(gateways))
            .companion(backups)
            .companion(views)
    }

    /// Receives the first error in opening the store, for a program that exits instead of waiting for a restart.
    #[doc(hidden)]
    #[must_use]
    pub fn open_error(&self) -> Arc<OnceLock<StoreError>> {
        Arc::clone(&self.open_error)
    }

    fn check(&self) -> Result<(), String> {
        self.owners
            .iter()
            .flat_map(|owners| &owners.callers)
            .chain(&self.instances.0)
            .chain(&self.gateways)
            .chain(&self.consoles)
            .try_for_each(|callers| check_callers(callers))?;
        if self.limits.deduplication < DEDUPLICATION_MIN {
            Err("the deduplication window must be at least 30 s, since clients retry sends".to_owned())
        } else if self.limits.attempts == 0 {
            Err("a message needs at least one attempt".to_owned())
        } else {
            Ok(())
        }
    }
}

impl Handler {
    async fn open(&mut self, cx: &Context) -> Result<(), StoreError> {
        let Persistent { service, current_instance, register_metrics, store_guard, .. } = &*self.persistent;
        let instance = Arc::new(
            Instance::open(
                cx.node_ref(),
                Arc::clone(&service.store),
                service.limits.clone(),
                service.instances.clone(),
                Arc::clone(store_guard.get_or_init(|| Arc::new(StoreGuard::of(cx, STORE_RECORD)))),
            )
            .await
            .inspect_err(|why| _ = service.open_error.get_or_init(|| why.clone()))?,
        );
        *current_instance.lock() = Arc::downgrade(&instance);
        register_metrics.call_once(|| observe(&instance.node, current_instance));
        // Stops the running instance when the service exits for any reason.
        let guard = DropGuard::new(Arc::clone(&instance), |instance| {
            instance.with(InstanceState::close);
        });
        cx.spawn_vital_named("writer", async move {
            tokio::select! {
                biased;
                written = guard.write() => written,
                refusal = guard.watch_owner() => Err(refusal),
                () = guard.watch_directory() => Ok(()),
            }
        });
        let (member, draining, (left_sender, left_receiver)) =
            (Arc::clone(&instance), cx.draining(), oneshot::channel());
        let hands_over = !service.is_shared && !service.keeps_on_stop;
        cx.spawn_vital_named("membership", async move {
            member.participate(draining).await?;
            if hands_over {
                member.leave().await;
            }
            left_sender.send(()).unwrap_or_default();
            Ok::<_, StoreError>(())
        });
        let subscriptions = service.topics.clone().map(|topics| Arc::new(Subscriptions::new(topics)));
        if let Some(subscriptions) = subscriptions.clone() {
            let instance = Arc::clone(&instance);
            cx.supervise("subscriber", move || {
                keep_subscribed(Arc::clone(&instance), Arc::clone(&subscriptions))
            });
        }
        self.running = Some(Running { instance, subscriptions, left_receiver });
        Ok(())
    }

    async fn stop(&mut self, _cx: &Context) -> Result<(), StoreError> {
        let Some(Running { instance, left_receiver, .. }) = &mut self.running else { return Ok(()) };
        // An error means that the cluster task has failed, so there is nothing to wait for.
        let _result = left_receiver.await;
        instance.finish_generation().await;
        instance.close().await
    }

    fn running(&self) -> &Running {
        self.running.as_ref().expect("the `started` hook runs before any call")
    }

    fn instance(&self) -> &Arc<Instance> {
        &self.running().instance
    }

    /// Returns the caller's permissions on a mailbox. `acting` identifies the external client on whose behalf
    /// the call is made, if any.
    fn rights(&self, cx: &Context, mailbox: &str, acting: Option<Acting>) -> Result<Rights, MailboxError> {
        Rights::of(
            cx,
            Name::parse(mailbox)?,
            acting,
            &self.persistent.service.owners,
            &self.instance().instances,
        )
    }

    /// Runs a state transition on a mailbox, and waits until its changes are stored.
    async fn change<T>(
        &self,
        mailbox: &str,
        step: impl FnOnce(&mut MailboxState, &mut StepContext<'_>) -> T,
    ) -> Result<T, MailboxError> {
        let instance = self.instance();
        let changed = instance.with_mailbox(mailbox, |state| {
            state.check_attached()?;
            state.check_mailbox(mailbox)?;
            Ok((state.step(mailbox, instance.now(), step), state.confirm(mailbox, true)))
        });
        let (result, commit) = changed.await?;
        commit.wait().await.map(|_no_rows| result)
    }

    async fn store_message(
        &self,
        cx: &Context,
        mut message: Message,
        acting: Option<Acting>,
        first_attempt: Option<FirstAttempt>,
    ) -> Result<Receipt, MailboxError> {
        message.check()?;
        let rights = self.rights(cx, &message.recipient, acting)?;
        let span = trace::begin_send_for_caller(&self.instance().node, &mut message);
        let stored = async { self.instance().accept(message, &rights, first_attempt).await?.receipt().await };
        trace::end(span, stored.await)
    }
}

/// Reconciles the running subscriptions with the settings of the instance's mailboxes.
async fn keep_subscribed(instance: Arc<Instance>, subscriptions: Arc<Subscriptions>) {
    loop {
        let changed = instance.changed.notified();
        if let Err(error) = subscriptions.update(&instance, None, ready(Ok(()))).await {
            tracing::debug!(target: "qmesh::mailbox", %error, "a mailbox failed to subscribe");
        }
        // A mailbox that arrives misses publications until it has subscribed here.
        let _changed_or_due = timeout(SUBSCRIBE_EVERY, changed).await;
        sleep(POLL_DELAY).await;
    }
}

impl Mailbox for Handler {
    async fn send(
        &self,
        cx: &Context,
        message: Message,
        acting: Option<Acting>,
    ) -> Result<Receipt, MailboxError> {
        self.store_message(cx, message, acting, FirstAttempt::of(cx, &self.instance().node)?).await
    }

    async fn send_many(
        &self,
        cx: &Context,
        messages: Arc<Vec<Message>>,
    ) -> Result<Vec<Result<bool, MailboxError>>, MailboxError> {
        let Some(Message { recipient, .. }) = messages.first() else { return Ok(Vec::new()) };
        if messages.len() > SENT_TOGETHER_MAX || messages.iter().any(|other| other.recipient != *recipient) {
            let why = format!("a call may send at most {SENT_TOGETHER_MAX} messages, all to one mailbox");
            return Err(MailboxError::Invalid(why));
        }
        messages.iter().try_for_each(Message::check)?;
        let rights = self.rights(cx, recipient, None)?;
        check_may_send(cx)?;
        let limited = (1..messages.len())
            .find_map(|index| Some((index, cx.count_call(super::SERVICE, "send", index).err()?)));
        let admitted = limited.as_ref().map_or(messages.len(), |(index, _)| *index);
        let mut results = self.instance().accept_many(recipient, &messages[..admitted], &rights).await?;
        if let Some((_, failure)) = limited {
            results.resize(messages.len(), Err(failure.into()));
        }
        Ok(results)
    }

    async fn send_large(
        &self,
        cx: &Context,
        message: Message,
        acting: Option<Acting>,
        payload: Receiver<Bytes>,
    ) -> Result<Receipt, MailboxError> {
        message.check()?;
        check_may_send(cx)?;
        let first_attempt = FirstAttempt::of(cx, &self.instance().node)?;
        let upload = async {
            let limiter = self.instance().node.limiter(Limit::MailboxUploads);
            let slots = self.persistent.uploads.get_or_init(|| Semaphore::new(limiter.max()));
            let mut acquiring = pin!(slots.acquire());
            let _permit = loop {
                if let Ok(permit) = timeout(UPLOAD_PATIENCE, &mut acquiring).await {
                    break permit;
                }
                limiter.report();
                // The default only bounds memory: a batch of large sends on a slow link has to wait.
                if let Some(max) = limiter.setting() {
                    let full = MailboxError::Full(format!("{max} large messages are arriving; retry later"));
                    return Err(self
                        .rights(cx, &message.recipient, acting.clone())?
                        .disclose_node_limit(full));
                }
            };
            join(payload, PAYLOAD_BYTES_MAX).await
        };
        let timed_out = |_late| MailboxError::Full("the payload has not arrived within a minute".to_owned());
        let payload = timeout(UPLOAD_MAX, upload).await.map_err(timed_out)??;
        self.store_message(cx, Message { payload, ..message }, acting, first_attempt).await
    }

    async fn receive(
        &self,
        cx: &Context,
        mut request: Receive,
        receiver: u64,
    ) -> Result<Receiver<Part>, MailboxError> {
        let rights = self.rights(cx, &request.mailbox, request.acting.take())?;
        deliver::begin(self.instance(), cx, rights, &request, receiver, None).await
    }

    async fn fetch(
        &self,
        cx: &Context,
        mut request: Receive,
        receiver: u64,
        wait_ms: u64,
    ) -> Result<Receiver<Part>, MailboxError> {
        let rights = self.rights(cx, &request.mailbox, request.acting.take())?;
        deliver::begin(self.instance(), cx, rights, &request, receiver, Some(Duration::from_millis(wait_ms)))
            .await
    }

    async fn settle(&self, mailbox: String, settlements: Vec<Settlement>) -> Result<Vec<bool>, MailboxError> {
        if settlements.len() > PREFETCH_MAX as usize {
            return Err(MailboxError::Invalid(format!("a call may settle at most {PREFETCH_MAX} leases")));
        }
        let (mailbox, instance) = (Name::parse(&mailbox)?.mailbox, self.instance());
        let settle = |queues: &mut MailboxState, ctx: &mut StepContext<'_>| {
            queues.run_timers(ctx);
            settlements.iter().map(|settlement| queues.settle(settlement, ctx)).collect()
        };
        if settlements.iter().all(|settlement| settlement.ending == Ending::Renew) {
            // Leases are not stored, so their renewal does not wait for a slow disk.
            return instance
                .with_mailbox(mailbox, |state| Ok(state.step(mailbox, instance.now(), settle)))
                .await;
        }
        self.change(mailbox, settle).await
    }

    async fn close(&self, mailbox: String, receiver: u64, kept: Vec<Lease>) -> Result<(), MailboxError> {
        let close = |queues: &mut MailboxState, ctx: &mut StepContext<'_>| {
            queues.close(receiver);
            queues.release_all_except(receiver, &kept, ctx);
        };
        self.change(Name::parse(&mailbox)?.mailbox, close).await
    }

    async fn peek(&self, cx: &Context, mailbox: String, max: u32) -> Result<Receiver<Part>, MailboxError> {
        deliver::peek(self.instance(), cx, self.rights(cx, &mailbox, None)?, mailbox, max).await
    }

    async fn purge(&self, cx: &Context, mailbox: String) -> Result<u64, MailboxError> {
        let rights = self.rights(cx, &mailbox, None)?;
        let Name { mailbox, side } = Name::parse(&mailbox)?;
        self.instance().purge(mailbox, side, &rights).await
    }

    async fn retry(&self, cx: &Context, mailbox: String, id: Option<String>) -> Result<u64, MailboxError> {
        let rights = self.rights(cx, &mailbox, None)?;
        let mailbox = Name::parse(&mailbox)?.mailbox;
        self.instance().retry(mailbox, id.as_deref(), &rights).await
    }

    async fn configure(
        &self,
        cx: &Context,
        mailbox: String,
        settings: Option<Settings>,
    ) -> Result<Settings, MailboxError> {
        let rights = self.rights(cx, &mailbox, None)?;
        let mailbox = Name::parse(&mailbox)?.mailbox;
        rights.check_owner(mailbox)?;
        let Running { instance, subscriptions, .. } = self.running();
        let Some(settings) = settings else {
            return instance.with_mailbox(mailbox, |state| Ok(state.settings(mailbox).clone())).await;
        };
        settings.check()?;
        let configure = self.change(mailbox, |queues, ctx| queues.configure(settings.clone(), ctx));
        let may_subscribe =
            |caller| instance.node.decide(caller, topics::SERVICE, "subscribe") == Decision::Allow;
        if !settings.topics.is_empty()
            && !std::iter::once(cx.caller()).chain(cx.on_behalf_of()).all(may_subscribe)
        {
            return Err(MailboxError::Refused(format!("{} may not subscribe to topics", rights.caller)));
        }
        match subscriptions {
            Some(subscriptions) => Box::pin(subscriptions.update(instance, Some(mailbox), configure)).await?,
            None if settings.topics.is_empty() => configure.await?,
            None => {
                return Err(MailboxError::Invalid(format!(
                    "topics are not enabled for the mailboxes of {}",
                    cx.node()
                )));
            }
        }
        Ok(settings)
    }

    async fn overview(&self) -> Vec<NodeReport> {
        self.instance().overview().await
    }

    async fn report(&self) -> NodeReport {
        self.instance().report()
    }

    async fn forget(&self, cx: &Context, node: String) -> Result<(), MailboxError> {
        check_operator(cx, &self.persistent.service.owners)?;
        let instance = self.instance();
        if node == cx.node() && instance.accept_store().await? {
            return Ok(());
        }
        // Only such an instance itself knows whether it waits for its store to be accepted.
        let is_unlisted =
            |state: &mut InstanceState| state.is_shared || state.members.standing(&node).is_none();
        if node != cx.node() && instance.with(|state| is_unlisted(state) && state.members.is_live(&node)) {
            return Err(MailboxError::Elsewhere(node));
        }
        let commit = instance.with(|state| {
            if state.members.unavailable().any(|away| *away == node) {
                state.change_members(|members| members.set(&node, Standing::Left));
            } else if state.members.standing(&node) != Some(Standing::Left) {
                return Err(MailboxError::Invalid(format!("{node} is not an unavailable member")));
            }
            Ok(state.commit(MEMBERS, [], true))
        });
        self.instance().changed.notify_waiters();
        commit?.wait().await.map(drop)
    }

    async fn meet(&self, cx: &Context, meeting: Meeting) -> Result<Meeting, MailboxError> {
        // A `Meeting` is a membership report. Apply the peer's report, and reply with this instance's report.
        let peer = self.instance().instances.caller(cx)?;
        self.instance().apply_report(peer, &meeting)?;
        self.instance().report_for(peer).await
    }

    async fn claim(&self, cx: &Context, meeting: Meeting, mailbox: String) -> Result<(), MailboxError> {
        let owner = self.instance().instances.caller(cx)?;
        self.instance().with(|state| state.merge_members(&meeting))?;
        self.instance().hand_over(Name::parse(&mailbox)?.mailbox, owner, false).await
    }

    async fn take(
        &self,
        cx: &Context,
        meeting: Meeting,
        mailbox: String,
        rows: Receiver<Bytes>,
    ) -> Result<(), MailboxError> {
        self.instance().take(self.instance().instances.caller(cx)?, &meeting, &mailbox, rows).await
    }
}

// === impl MailboxService ===

impl fmt::Debug for MailboxService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MailboxService").field("limits", &self.limits).finish_non_exhaustive()
    }
}
