//! Sends messages through the outbox of a durable entity.

use qmesh::Context;

use super::{MailboxError, Message, messages::MessagesClient};
use crate::Content;

/// Adds [`send`](Self::send) to a handler's [`Context`].
pub trait Outbox {
    /// Sends a message once the [durable](qmesh::Server::durable) entity's change has committed, and never
    /// otherwise. An entity's messages keep their order, and wait while a mailbox is full or unavailable.
    ///
    /// The sender is the node that runs the entity. The id belongs to the entity, so the mailbox recognizes a
    /// repeat after a failover too. That needs 30 free bytes within the limit on headers.
    ///
    /// # Errors
    /// [`MailboxError::Invalid`]. The message is not sent.
    ///
    /// # Panics
    /// Outside a `&mut self` method or job of a durable entity.
    fn send(&self, message: Message) -> Result<(), MailboxError>;
}

impl Outbox for Context {
    #[track_caller]
    fn send(&self, message: Message) -> Result<(), MailboxError> {
        message.check()?;
        if message.signature.is_some() || message.is_buffered || message.allows_second_node {
            let why = "a message from an outbox cannot be signed, buffered, or stored on a second node";
            return Err(MailboxError::Invalid(why.to_owned()));
        }
        let Message { recipient, id, payload, key, delay_ms, ttl_ms, content_type, headers, .. } = message;
        let (client, payload) = (self.client::<MessagesClient>(), Content::of(&payload));
        let call = client.send(
            recipient,
            payload,
            Some(id.clone()),
            key,
            delay_ms,
            ttl_ms,
            content_type,
            Some(headers),
        );
        // A call with an idempotency key names its entity.
        call.idempotency_key(id).after_commit_until_ok(self);
        Ok(())
    }
}
