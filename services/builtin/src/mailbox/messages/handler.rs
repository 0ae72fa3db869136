//! The handlers of `mailbox.Messages`. They pass the caller's identity to the mailbox's owner, which
//! authorizes the call.

use std::{collections::BTreeMap, sync::OnceLock, time::Duration};

use qmesh::{
    Context, Metadata, Server,
    limit::Limit,
    trace::{OperationType, TraceParent},
};

use crate::{
    Content,
    drain::next_drain,
    mailbox::{
        Delivery, Ending, MailboxError, Mailboxes, Message, Receive, SERVICE,
        access::Gateways,
        entry::ENTITY_HEADER,
        messages::{Fetched, Messages, MessagesContract, MessagesError, MessagesServer, Sent, lease_text},
        trace,
    },
};

/// Maximum calls in flight. Workers that wait for a message take at most half, and then `service.waiting`.
const QUEUE: usize = 8192;
/// Maximum messages per fetch. Larger requests are rejected.
const FETCHED_MAX: u32 = 256;
/// Maximum total size of the messages in a reply, so that the reply fits into a NATS message. The first
/// message is always included. Messages that do not fit are released.
const BATCH_BYTES_MAX: usize = 1000 << 10;
/// Maximum size of one message as JSON, so that it fits into a reply. Delivery of a larger message fails.
const FETCHED_BYTES_MAX: usize = 4090 << 10;
/// How long before its deadline a fetch stops waiting, capped at a quarter of the call's timeout.
const REPLY_MARGIN: Duration = Duration::from_secs(1);

struct Handler {
    gateways: Gateways,
    mailboxes: OnceLock<Mailboxes>,
}

/// The `mailbox.Messages` service that runs alongside an instance.
pub(in crate::mailbox) fn server(gateways: Gateways) -> Server<MessagesContract, impl Messages> {
    let new_handler = move || Handler { gateways: gateways.clone(), mailboxes: OnceLock::new() };
    MessagesServer::new(new_handler)
        .sequential()
        .version(qmesh_ingress::BUILT_IN_VERSION)
        .queue(QUEUE)
        .waiting(Limit::ServiceWaiting.default_max())
}

impl Handler {
    /// Returns a client that acts for the caller. The caller needs permission to call `method` of
    /// `mailbox.Mailbox`.
    fn client(&self, cx: &Context, method: &str) -> Result<Mailboxes, MailboxError> {
        let acting = self.gateways.acting(cx, method)?;
        Ok(self.mailboxes.get_or_init(|| Mailboxes::new(cx)).acting(acting))
    }

    /// Applies `ending` to a lease. `Ending` is the action: renew, ack, release, fail or reject.
    async fn settle(&self, cx: &Context, lease: &str, ending: Ending) -> Result<(), MessagesError> {
        let client = self.client(cx, "settle")?;
        let invalid =
            || MailboxError::Invalid("invalid lease: pass the `lease` of a fetched message".to_owned());
        let (mailbox, lease) = lease_text::read(lease).ok_or_else(invalid)?;
        Ok(Box::pin(client.settle(&mailbox, lease, ending)).await?)
    }
}

impl Messages for Handler {
    async fn send(
        &self,
        cx: &Context,
        mailbox: String,
        payload: Content,
        id: Option<String>,
        key: Option<String>,
        delay_ms: Option<u64>,
        ttl_ms: Option<u64>,
        content_type: Option<String>,
        headers: Option<BTreeMap<String, String>>,
    ) -> Result<Sent, MessagesError> {
        let client = self.client(cx, "send")?;
        let invalid = || MailboxError::Invalid("the payload is not base64 with padding".to_owned());
        let message = Message::to(mailbox, payload.into_bytes().ok_or_else(invalid)?);
        let (message, headers) = (id.into_iter().fold(message, Message::id), headers.unwrap_or_default());
        let mut message = Message { ttl_ms, delay_ms, key, content_type, headers, ..message };
        let scope = cx.metadata().get(Metadata::IDEMPOTENCY_SCOPE);
        if let Some(entity) = scope.and_then(|it| it.strip_prefix(Metadata::ENTITY_SCOPE)) {
            message.headers.remove(ENTITY_HEADER);
            message.add_headers_if_they_fit(vec![(ENTITY_HEADER, entity.to_owned())]);
        }
        let receipt = Box::pin(client.send(message)).await;
        let receipt = receipt.map_err(|error| MessagesError::of_send(error, cx))?;
        Ok(Sent { id: receipt.id, is_repeat: receipt.is_repeat })
    }

    async fn fetch(
        &self,
        cx: &Context,
        mailbox: String,
        max: Option<u32>,
        wait_ms: Option<u32>,
        lease_ms: Option<u32>,
    ) -> Result<Vec<Fetched>, MessagesError> {
        let (client, max) = (self.client(cx, "fetch")?, max.unwrap_or(1));
        if !(1..=FETCHED_MAX).contains(&max) {
            return Err(MailboxError::Invalid(format!("`max` must be 1 to {FETCHED_MAX} messages")).into());
        }
        let from_ms = |ms: u32| Duration::from_millis(ms.into());
        let request =
            lease_ms.map(from_ms).into_iter().fold(Receive::of(&mailbox).prefetch(max), Receive::lease);
        let remaining_time = cx.remaining().map_or(Duration::MAX, |remaining_time| {
            remaining_time.saturating_sub((remaining_time / 4).min(REPLY_MARGIN))
        });
        let wait = from_ms(wait_ms.unwrap_or(0)).min(remaining_time);
        let batch = tokio::select! {
            biased;
            batch = Box::pin(client.lease(request, wait)) => batch?,
            () = cx.draining() => Vec::new(),
            () = next_drain(cx, SERVICE) => Vec::new(),
        };
        Ok(build_reply(cx, &mailbox, batch))
    }

    async fn extend(&self, cx: &Context, lease: String) -> Result<(), MessagesError> {
        self.settle(cx, &lease, Ending::Renew).await
    }

    async fn ack(&self, cx: &Context, lease: String) -> Result<(), MessagesError> {
        self.settle(cx, &lease, Ending::Ack).await
    }

    async fn release(&self, cx: &Context, lease: String) -> Result<(), MessagesError> {
        self.settle(cx, &lease, Ending::Release).await
    }

    async fn fail(&self, cx: &Context, lease: String, reason: Option<String>) -> Result<(), MessagesError> {
        self.settle(cx, &lease, Ending::fail(&reason.unwrap_or_default())).await
    }

    async fn reject(&self, cx: &Context, lease: String, reason: Option<String>) -> Result<(), MessagesError> {
        self.settle(cx, &lease, Ending::reject(&reason.unwrap_or_default())).await
    }
}

/// Returns the messages that fit in one reply and passes their leases to the caller. Releases the rest.
fn build_reply(cx: &Context, mailbox: &str, batch: Vec<Delivery>) -> Vec<Fetched> {
    let (node, mut reply, mut reply_bytes) = (cx.node_ref(), Vec::new(), 0);
    for mut delivery in batch {
        let mut fetched = to_fetched(mailbox, &delivery);
        let bytes = serde_json::to_vec(&fetched).map_or(usize::MAX, |json| json.len());
        if bytes > FETCHED_BYTES_MAX {
            delivery.settle_later(Ending::fail(
                "the message is too large for mailbox.Messages; use `qmesh mailbox receive`",
            ));
            continue;
        }
        reply_bytes += bytes;
        if reply_bytes > BATCH_BYTES_MAX && !reply.is_empty() {
            break;
        }
        if let Some(span) = trace::begin_receiving(&node, OperationType::Receive, "fetch", &delivery) {
            fetched.traceparent = traceparent(&span.as_parent());
        }
        delivery.detach();
        reply.push(fetched);
    }
    reply
}

fn traceparent(parent: &TraceParent) -> Option<String> {
    parent.header_values().0
}

fn to_fetched(mailbox: &str, delivery: &Delivery) -> Fetched {
    Fetched {
        lease: lease_text::write(mailbox, delivery.lease()),
        id: delivery.id.clone(),
        sender: delivery.sender.clone(),
        payload: Content::of(&delivery.payload),
        attempts: delivery.attempts,
        unix_ms: delivery.unix_ms,
        key: delivery.key.clone(),
        content_type: delivery.content_type.clone(),
        headers: delivery.headers.clone(),
        is_signed: delivery.signer().is_some(),
        dead: delivery.dead.as_ref().map(ToString::to_string),
        traceparent: traceparent(&delivery.trace_parent()),
    }
}
