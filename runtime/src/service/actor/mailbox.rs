//! The destination of messages for a service state: either its actor, or an entity, which has no actor while
//! it is idle.

use std::{
    fmt,
    sync::{Arc, Weak},
};

use ractor::ActorRef;

use crate::service::actor::ServiceMessage;

/// The destination of a [`ServiceMessage`].
#[derive(Clone, Debug)]
pub(crate) enum Mailbox {
    Actor(ActorRef<ServiceMessage>),
    /// An entity or its manager. The reference is weak, because the recipient's owner is responsible for
    /// stopping it.
    Recipient(Weak<dyn Recipient>),
}

/// A message recipient that is not a ractor actor.
pub(crate) trait Recipient: fmt::Debug + Send + Sync {
    /// Accepts a message, unless the recipient has stopped.
    fn take(self: Arc<Self>, message: ServiceMessage) -> bool;
}

impl Mailbox {
    /// Sends a message. Returns `false` if the recipient has stopped.
    #[inline]
    pub(crate) fn cast(&self, message: ServiceMessage) -> bool {
        match self {
            Self::Actor(actor) => actor.cast(message).is_ok(),
            Self::Recipient(recipient) => {
                recipient.upgrade().is_some_and(|recipient| recipient.take(message))
            }
        }
    }
}
