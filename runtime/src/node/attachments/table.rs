//! The attachments that a node holds.

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use crate::{
    call::{Failure, stream::Receiver},
    wire::{
        channel_end::connection_lost,
        items::{Outgoing, verbatim},
    },
};

/// The attachments that no node has fetched yet, by their tokens.
#[derive(Default)]
pub(crate) struct Attachments(pub(super) Mutex<BTreeMap<String, Attachment>>);

/// A stream, and a future that resolves if it must be aborted.
type Attachment = (Box<dyn Outgoing>, BoxFuture<'static, Failure>);

impl Attachments {
    pub(super) fn take(&self, token: &str) -> Attachment {
        let taken = self.0.lock().remove(token);
        taken.unwrap_or_else(|| (verbatim::outgoing(Receiver::of([]), 0), Box::pin(async { gone() })))
    }
}

pub(super) fn gone() -> Failure {
    connection_lost("the attached stream has expired, or was fetched before")
}

impl_debug!(Attachments, it => { count: it.0.lock().len() });
