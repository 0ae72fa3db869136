//! Counts a call whose reply is a stream by how that stream ends: for ejection, canaries and `qmesh doctor`.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::sleep;

use crate::{
    call::{Failure, Reason, stream::EndHook},
    client::{
        Route,
        balance::{StreamTicket, Ticket},
        options::CallTerms,
        routing::selection::Selection,
    },
    events,
    node::NodeInner,
    policy::canary::counts::End,
    task,
};

/// A stream that lasts this long counts as a success, since it may never end. If it breaks later, it also counts
/// as a failure.
const STREAM_SUCCEEDS_AFTER: Duration = Duration::from_secs(5);

/// The record of an attempt that expects a stream. It counts nothing unless the stream [opens](Self::open).
pub(crate) struct StreamEnd(Arc<Mutex<Record>>);

struct Record {
    node: Weak<NodeInner>,
    service: Arc<str>,
    /// The name of the node that was called.
    instance: String,
    /// Whether any instance could have served the call.
    is_balanced: bool,
    ticket: Option<StreamTicket>,
    count_for_canary: Option<Box<dyn Fn(End) + Send>>,
    /// Whether the caller's own stream was aborted. Services pass such a failure back.
    is_upload_aborted: bool,
    is_counted: bool,
}

impl StreamEnd {
    /// Takes over the counting of a successful reply to the attempt that has reached the node `instance`.
    pub(crate) fn expect(
        node: &Arc<NodeInner>,
        route: &Route,
        terms: &mut CallTerms,
        instance: &str,
    ) -> Self {
        Self(Arc::new(Mutex::new(Record {
            node: Arc::downgrade(node),
            service: Arc::clone(&route.spec.service),
            instance: instance.to_owned(),
            is_balanced: matches!(route.selection, Selection::Any)
                && route.spec.target.is_none()
                && route.key(&node.snapshot()).is_none(),
            ticket: terms.ticket_mut().map(Ticket::expect_stream),
            count_for_canary: terms.steering_mut().and_then(|it| it.first.as_mut()?.expect_stream()),
            is_upload_aborted: false,
            is_counted: false,
        })))
    }

    /// Returns the hook for the stream that the caller sends.
    pub(crate) fn upload(&self) -> EndHook {
        let record = Arc::clone(&self.0);
        Box::new(move |failure| record.lock().is_upload_aborted = failure.is_some())
    }

    /// Records that the service has replied with its stream, and returns the hook for that stream.
    pub(crate) fn open(self) -> EndHook {
        let (is_compared, record) = (self.0.lock().is_compared(), Arc::clone(&self.0));
        let timer = is_compared.then(|| {
            task::spawn(async move {
                sleep(STREAM_SUCCEEDS_AFTER).await;
                record.lock().count(End::Success, None);
            })
        });
        Box::new(move |failure| {
            drop(timer);
            self.0.lock().end(failure);
        })
    }
}

impl Record {
    const fn is_compared(&self) -> bool {
        self.ticket.is_some() || self.count_for_canary.is_some()
    }

    fn end(&mut self, failure: Option<&Failure>) {
        let Some(failure) = failure else { return self.count(End::Success, None) };
        if self.is_upload_aborted || !blames_instance(failure) {
            return self.count(End::Error, None);
        }
        let cause = failure.code().map_or_else(|| failure.detail().to_owned(), |code| code.as_reason());
        let why = events::why(format_args!("a stream broke: {cause}"));
        if let Some(node) = self.node.upgrade().filter(|_| !self.is_routine(failure)) {
            node.diagnostics().failed_calls.add(&self.service, Some(&self.instance), why.clone());
        }
        self.count(End::Failure, Some(why));
    }

    /// Whether streams also end like this in a healthy mesh: when they are quiet, when their node stops, or when
    /// the entity or instance that they are tied to goes away.
    fn is_routine(&self, failure: &Failure) -> bool {
        failure.code().is_none()
            && (!self.is_balanced || matches!(failure.reason(), Reason::Idle | Reason::Unavailable))
    }

    fn count(&mut self, end: End, failure: Option<String>) {
        if std::mem::replace(&mut self.is_counted, true) && end != End::Failure {
            return;
        }
        if let Some(ticket) = &mut self.ticket {
            ticket.count(failure);
        }
        if let Some(count) = &self.count_for_canary {
            count(end);
        }
    }
}

impl_debug!(StreamEnd, it => { instance: it.0.lock().instance });

/// Whether the instance has broken the stream, rather than a slow reader, a rule or a bad request.
fn blames_instance(failure: &Failure) -> bool {
    match failure.code() {
        Some(code) => code.is_server_fault(),
        None => !matches!(
            failure.reason(),
            Reason::Overloaded | Reason::Refused | Reason::BadArguments | Reason::TooLarge
        ),
    }
}
