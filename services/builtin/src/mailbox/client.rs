//! The mailbox client. It finds the instance that owns a mailbox, and follows the mailbox when it moves.

mod deliveries;
mod delivery;
mod entities;
mod outbox;

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use parking_lot::Mutex;
use qmesh::{
    Call, CallError, Failure, NodeRef, Outcome, Reason, Receiver, ServiceClient as _, StreamCall,
    policy::COUNTED_KEY,
    trace::{MessageOperation, OperationType},
};
use tokio::time::{Instant, sleep, timeout_at};

pub use self::{deliveries::Deliveries, delivery::Delivery, entities::EntityCall};
use self::{
    delivery::Leases,
    outbox::{BatchResult, Dispatch, Outbox},
};
use crate::mailbox::{
    Acting, Assembler, Ending, Envelope, Lease, MailboxClient, MailboxError, Message, NodeReport, Receipt,
    Receive, SERVICE, Settings, Settlement, access::unverified_caller_error, instance::unix_ms,
    members::rank, names::Name, pieces, resend, trace,
};

/// Time that a client tries to reach the instance that owns a mailbox before the call fails.
const RETRY_DEADLINE: Duration = Duration::from_secs(10);
/// The delay before the client retries.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Maximum mailboxes whose owner the client caches.
const CACHED_OWNERS_MAX: usize = 10_000;

/// A client that sends to and receives from mailboxes. Cheap to clone; clones share their cache of owners.
///
/// The node passed to [`new`](Self::new) is the sender. To receive, that node needs permission.
#[derive(Clone)]
pub struct Mailboxes {
    node: NodeRef,
    any_instance: MailboxClient,
    /// The last known owner of each mailbox.
    cached_owners: Arc<Mutex<BTreeMap<String, Arc<Outbox>>>>,
    is_signing: bool,
    /// The external client on whose behalf the calls are made, if any.
    acting: Option<Acting>,
}

/// Whether a call is retried if its outcome is unknown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RetryPolicy {
    Always,
    IfNotExecuted,
}

impl Mailboxes {
    /// Creates a client on a node: `Mailboxes::new(&node)`, or in a handler `Mailboxes::new(cx.node_ref())`.
    pub fn new(node: impl Into<NodeRef>) -> Self {
        let node = node.into();
        Self {
            any_instance: node.client(),
            node,
            cached_owners: Arc::default(),
            is_signing: false,
            acting: None,
        }
    }

    /// Returns a client that signs each message with its node's key. Receivers verify the signature, so they
    /// need not trust the nodes that stored the message.
    #[must_use]
    pub fn signing(self) -> Self {
        Self { is_signing: true, ..self }
    }

    /// Returns a client that acts on behalf of an external client.
    pub(crate) fn acting(&self, acting: Acting) -> Self {
        Self { acting: Some(acting), ..self.clone() }
    }

    /// Marks a call for an external client, which its listener has already counted against the rate limits.
    fn mark_counted<T>(&self, call: T, metadata: impl FnOnce(T, &'static str, &'static str) -> T) -> T {
        if self.acting.is_some() { metadata(call, COUNTED_KEY, "true") } else { call }
    }

    /// Sends a message, retrying for up to ten seconds while the outcome is unknown.
    ///
    /// Concurrent sends to one mailbox from this client and its clones are batched, except inside a handler.
    /// A batched call has its own trace. Within a trace, the message gets its [headers](qmesh::trace::TraceParent::headers).
    ///
    /// # Errors
    /// [`MailboxError::outcome`] reports whether the message may have been stored. It is always safe to
    /// resend a clone of the message within ten minutes.
    ///
    /// # Cancel safety
    /// The message may be stored after the future is dropped.
    pub async fn send(&self, mut message: Message) -> Result<Receipt, MailboxError> {
        let begin = if self.acting.is_some() { trace::begin_send_for_caller } else { trace::begin_send };
        match begin(&self.node, &mut message) {
            None => self.sign_and_send(message).await,
            Some(span) => Box::pin(trace::run(span, self.sign_and_send(message))).await,
        }
    }

    async fn sign_and_send(&self, mut message: Message) -> Result<Receipt, MailboxError> {
        let now = unix_ms(&self.node);
        if self.is_signing {
            message = message.signed_by(&self.node.credentials(), now);
        }
        message.check()?;
        let send = |message, unknown_outcome| Box::pin(self.send_unbatched(message, now, unknown_outcome));
        let outbox =
            self.cached_owners.lock().get(&message.recipient).filter(|_| self.acting.is_none()).cloned();
        let dispatch = match outbox {
            Some(outbox) => outbox.offer(message, &self.node),
            None => Dispatch::Unbatched(message, None),
        };
        let (message, error) = match dispatch {
            Dispatch::Unbatched(message, _own_call) => return send(message, None).await,
            Dispatch::Batched(call) => match call.wait().await {
                BatchResult::Completed(result) => return result,
                BatchResult::CallFailed(message, error) => (*message, error),
            },
        };
        // Retry the message unbatched, so that it finds the owner and gets its own reply.
        if matches!(&error, MailboxError::Failed(failure) if failure.reason() == Reason::DeadlineExceeded) {
            Err(error)
        } else if error.outcome() != Outcome::Unknown {
            send(message, None).await
        } else if self.may_try_again(&message.recipient, &error) {
            send(message, Some(error)).await
        } else {
            Err(error)
        }
    }

    async fn send_unbatched(
        &self,
        message: Message,
        first_sent_ms: u64,
        unknown_outcome: Option<MailboxError>,
    ) -> Result<Receipt, MailboxError> {
        let send = async |client: MailboxClient, may_be_stored: bool| {
            let attempt = |age_ms| self.attempt_send(&client, message.clone(), age_ms);
            if may_be_stored {
                Box::pin(resend::retry(&self.node, first_sent_ms, attempt)).await
            } else {
                attempt(None).await
            }
        };
        self.at_owner_after(unknown_outcome, &message.recipient, RetryPolicy::Always, &send).await
    }

    async fn attempt_send(
        &self,
        client: &MailboxClient,
        mut message: Message,
        age_ms: Option<u64>,
    ) -> Result<Receipt, CallError<MailboxError>> {
        let acting = self.acting.clone();
        if pieces(message.payload.clone()).nth(1).is_none() {
            let call = self.mark_counted(client.send(message, acting), Call::metadata);
            return resend::mark(call, age_ms, Call::metadata).fail_fast().await;
        }
        let payload = Receiver::of(pieces(std::mem::take(&mut message.payload)));
        let call = self.mark_counted(client.send_large(message, acting, payload), StreamCall::metadata);
        Box::pin(resend::mark(call, age_ms, StreamCall::metadata).fail_fast()).await
    }

    /// Receives messages as they arrive. The receiver reconnects automatically when the mailbox moves or is
    /// temporarily unavailable. This call waits up to ten seconds for an unavailable mailbox.
    ///
    /// # Errors
    /// The mailbox cannot be reached, or this node may not read it.
    pub async fn receive(&self, request: impl Into<Receive>) -> Result<Deliveries, MailboxError> {
        Deliveries::begin(self.clone(), Receive { acting: self.acting.clone(), ..request.into() }).await
    }

    /// Fetches one batch of ready messages, up to the prefetch limit. Waits up to `wait` for the first
    /// message.
    ///
    /// # Errors
    /// Same as [`receive`](Self::receive).
    ///
    /// # Cancel safety
    /// Dropping the future releases the messages received so far.
    pub async fn fetch(
        &self,
        request: impl Into<Receive>,
        wait: Duration,
    ) -> Result<Vec<Delivery>, MailboxError> {
        let mut batch = self.lease(request.into(), wait).await?;
        batch.iter_mut().for_each(Delivery::begin_processing);
        Ok(batch)
    }

    /// Like [`fetch`](Self::fetch), but starts no processing spans, because an external client processes the
    /// messages.
    pub(super) async fn lease(
        &self,
        request: Receive,
        wait: Duration,
    ) -> Result<Vec<Delivery>, MailboxError> {
        let request = Receive { acting: self.acting.clone(), ..request };
        let (leases, deadline) =
            (Leases::begin(self.clone(), &request)?, Instant::now() + wait.min(Duration::from_secs(1 << 30)));
        let mut batch = Vec::new();
        loop {
            let mut stream = leases.open(&request, Some(deadline)).await?;
            let end_of_stream = loop {
                match stream.next().await {
                    Ok(Some(delivery)) => batch.push(delivery),
                    end_of_stream => break end_of_stream,
                }
            };
            // Retry an empty batch until the deadline, because a stream also ends when its mailbox moves.
            if !batch.is_empty() || Instant::now() + RETRY_DELAY >= deadline {
                return if batch.is_empty() { end_of_stream.map(|_none| batch) } else { Ok(batch) };
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Settles or renews one lease.
    pub(super) async fn settle(
        &self,
        mailbox: &str,
        lease: Lease,
        ending: Ending,
    ) -> Result<(), MailboxError> {
        let span =
            self.node.message_span(MessageOperation::new(OperationType::Settle, ending.name(), mailbox));
        let settle = async {
            let valid = self.settle_many(mailbox, &[Settlement { lease, ending }]).await?;
            if valid == [true] { Ok(()) } else { Err(MailboxError::LeaseLost) }
        };
        match span {
            None => settle.await,
            Some(span) => Box::pin(trace::run(Box::new(span), settle)).await,
        }
    }

    /// Returns whether each lease was still valid.
    async fn settle_many(
        &self,
        mailbox: &str,
        settlements: &[Settlement],
    ) -> Result<Vec<bool>, MailboxError> {
        let settle = |client: MailboxClient| {
            self.mark_counted(client.settle(mailbox, settlements.to_vec()), Call::metadata).fail_fast()
        };
        self.at_owner(mailbox, RetryPolicy::IfNotExecuted, settle).await
    }

    /// Returns the first messages of a mailbox without leasing them. Use `NAME.dead` for the dead letters.
    ///
    /// # Errors
    /// Same as [`receive`](Self::receive).
    pub async fn peek(&self, mailbox: &str, max: u32) -> Result<Vec<Envelope>, MailboxError> {
        let peek = |client: MailboxClient| client.peek(mailbox, max).fail_fast();
        let mut parts = Box::pin(self.at_owner(mailbox, RetryPolicy::Always, peek)).await?;
        let (mut assembler, mut envelopes) = (Assembler::default(), Vec::new());
        while envelopes.len() < max as usize
            && let Some(part) = parts.recv().await?
        {
            envelopes.extend(assembler.take(part)?.map(|leased| leased.envelope));
        }
        Ok(envelopes)
    }

    /// Deletes all messages of a mailbox, or of `NAME.dead`. Returns their number.
    ///
    /// # Errors
    /// Same as [`receive`](Self::receive).
    pub async fn purge(&self, mailbox: &str) -> Result<u64, MailboxError> {
        self.at_owner(mailbox, RetryPolicy::IfNotExecuted, |client| client.purge(mailbox).fail_fast()).await
    }

    /// Requeues the dead letters of a mailbox, or only those with the given id, until the mailbox is full.
    /// Returns the number requeued.
    ///
    /// # Errors
    /// As for [`receive`](Self::receive), or the mailbox is too full to requeue any.
    pub async fn retry(&self, mailbox: &str, id: Option<&str>) -> Result<u64, MailboxError> {
        let retry = |client: MailboxClient| client.retry(mailbox, id.map(str::to_owned)).fail_fast();
        self.at_owner(mailbox, RetryPolicy::IfNotExecuted, retry).await
    }

    /// Replaces the settings of a mailbox that this node owns. Its subscriptions are active when this
    /// returns.
    ///
    /// # Errors
    /// Same as [`receive`](Self::receive); or a setting is not valid.
    pub async fn configure(&self, mailbox: &str, settings: Settings) -> Result<(), MailboxError> {
        let configure = |client: MailboxClient| client.configure(mailbox, Some(settings.clone())).fail_fast();
        self.at_owner(mailbox, RetryPolicy::Always, configure).await.map(drop)
    }

    /// Returns a report on the mailboxes of every instance.
    ///
    /// # Errors
    /// No instance replies.
    pub async fn overview(&self) -> Result<Vec<NodeReport>, MailboxError> {
        Ok(self.any_instance.overview().await?)
    }

    /// Calls the instance that owns a mailbox.
    fn at_owner<T, F>(
        &self,
        mailbox: &str,
        retry_policy: RetryPolicy,
        call: impl Fn(MailboxClient) -> F,
    ) -> impl Future<Output = Result<T, MailboxError>>
    where
        F: Future<Output = Result<T, CallError<MailboxError>>>,
    {
        self.at_owner_after(None, mailbox, retry_policy, move |client, _may_have_run| call(client))
    }

    /// As [`at_owner`](Self::at_owner). `unknown_outcome` is the error of an earlier attempt that may have run.
    /// `call` is told whether there is such an attempt.
    async fn at_owner_after<T, F>(
        &self,
        mut unknown_outcome: Option<MailboxError>,
        mailbox: &str,
        retry_policy: RetryPolicy,
        call: impl Fn(MailboxClient, bool) -> F,
    ) -> Result<T, MailboxError>
    where
        F: Future<Output = Result<T, CallError<MailboxError>>>,
    {
        let (mailbox, deadline) = (Name::parse(mailbox)?.mailbox, Instant::now() + RETRY_DEADLINE);
        let mut attempts = 0;
        let last_error = loop {
            let client = match self.instance(mailbox, deadline).await {
                Ok(client) => client,
                Err(error) => break error,
            };
            let error = match call(client, unknown_outcome.is_some()).await {
                Ok(reply) => return Ok(reply),
                Err(error) => MailboxError::from(error),
            };
            if error.outcome() == Outcome::Unknown {
                unknown_outcome = Some(error.clone());
            }
            if !self.may_try_again(mailbox, &error)
                || (unknown_outcome.is_some() && retry_policy == RetryPolicy::IfNotExecuted)
                || Instant::now() >= deadline
            {
                break error;
            }
            attempts += 1;
            if attempts > 1 || !matches!(error, MailboxError::Elsewhere(_)) {
                sleep(RETRY_DELAY).await;
            }
        };
        // If an attempt may have run, report that instead of any later error.
        Err(unknown_outcome.unwrap_or(last_error))
    }

    /// Updates the cached owner from an error. Returns whether a retry may succeed.
    fn may_try_again(&self, mailbox: &str, error: &MailboxError) -> bool {
        match error {
            MailboxError::Elsewhere(node) => {
                self.cache_owner(mailbox, node);
                true
            }
            // Retry if the owner rejected the call only because this node's instance has just joined, and is
            // not yet in the owner's directory.
            MailboxError::Refused(_) if self.acting.is_some() => {
                let (own_name, cached) = (format!("node/{}", self.node.name()), self.cached_owners.lock());
                cached
                    .get(mailbox)
                    .is_some_and(|owner| *error == unverified_caller_error(&own_name, &owner.node))
            }
            error => error.is_transient(),
        }
    }

    fn cache_owner(&self, mailbox: &str, node: &str) -> MailboxClient {
        let mut cached = self.cached_owners.lock();
        if cached.len() >= CACHED_OWNERS_MAX {
            cached.clear();
        }
        let client = self.any_instance.at(node);
        cached.insert(mailbox.to_owned(), Arc::new(Outbox::new(node, client.clone())));
        client
    }

    /// Returns a client for the mailbox's cached owner if that owner is live, or else for the likely owner.
    /// If no instance is live, reports the cached owner as unavailable. Without a cached owner, waits for an
    /// instance until `deadline`.
    async fn instance(&self, mailbox: &str, deadline: Instant) -> Result<MailboxClient, MailboxError> {
        let mut changes = None;
        loop {
            let snapshot = self.node.directory().snapshot();
            let (live, cached) =
                (snapshot.endpoints(SERVICE), self.cached_owners.lock().get(mailbox).cloned());
            if let Some(cached) =
                cached.as_ref().filter(|cached| live.iter().any(|record| record.name == cached.node))
            {
                return Ok(cached.client.clone());
            }
            // Guess the highest-ranked instance, which is the owner if all members are alive.
            let drains = self.node.watch_drains(SERVICE);
            let preference = |node: &str| (!drains.is_drained(node), rank(mailbox, node));
            if let Some(record) = live.iter().max_by_key(|record| preference(&record.name)) {
                return Ok(self.cache_owner(mailbox, &record.name));
            }
            if let Some(cached) = cached {
                return Err(MailboxError::Away(cached.node.clone()));
            }
            if timeout_at(deadline, changes.get_or_insert_with(|| self.node.directory().watch()).next())
                .await
                .is_err()
            {
                return Err(Failure::new(
                    Outcome::NotSent,
                    Reason::NoEndpoint,
                    format!("no node serves {SERVICE}; run `qmesh dev --mailboxes` or `qmesh mailbox serve`"),
                )
                .into());
            }
        }
    }
}

// === impl Mailboxes ===

impl fmt::Debug for Mailboxes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Mailboxes").field(&self.node).finish()
    }
}
