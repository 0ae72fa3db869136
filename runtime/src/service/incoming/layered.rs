//! Passes a call through the `tower` layers of its service. The call holds an inbox slot, and is queued when
//! the last layer forwards it.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::time::{Instant, timeout_at};

use crate::{
    call::{CancelOnDrop, Failure, Metadata, Reason, inherited::HandlerReport},
    layer::{CallFacts, ForwardState, LayeredAnswer, Layers, Responding, Response},
    service::{Batch, CallScope, Envelope, Settled, inbox::Inbox},
};

/// A call that holds a slot. If it is dropped before it is queued, it is rejected and the slot is released.
struct AdmittedCall {
    inbox: Arc<Inbox>,
    /// Empty once the call is queued.
    call: Batch,
}

/// The handler's report, which bypasses the layers.
#[derive(Default)]
struct SharedReport {
    retries_spent: AtomicU32,
    is_uncaught: AtomicBool,
}

/// A call on its way through the layers.
pub(crate) struct LayeredCall<T> {
    /// Whether the layers have forwarded the call to the service.
    forward_state: Arc<ForwardState>,
    /// Runs the call through the layers, and resolves to its result.
    pub(crate) settled: BoxFuture<'static, Settled<T>>,
}

/// A one-way send on its way through the layers.
pub(crate) struct LayeredSend {
    forward_state: Arc<ForwardState>,
    /// Runs the send through the layers, and resolves to the layers' response.
    sent: BoxFuture<'static, Result<(), Failure>>,
}

/// Passes a call that holds a slot to the layers. When they forward the call, it is queued, and
/// `pending_response` is awaited. The slot is released even if the returned future is never polled.
///
/// # Cancel safety
/// As for [`Layers::call`].
pub(crate) fn call<T: LayeredAnswer>(
    layers: Arc<Layers>,
    inbox: Arc<Inbox>,
    scope: Arc<CallScope>,
    envelope: Envelope,
    pending_response: impl Future<Output = Settled<T>> + Send + 'static,
) -> LayeredCall<T> {
    let pending_response = Box::pin(async {
        let Settled { result, report } = pending_response.await;
        Settled { result: result.map(Response::of), report }
    });
    let LayeredCall { forward_state, settled } =
        call_untyped(layers, inbox, scope, envelope, pending_response);
    let settled = Box::pin(async {
        let Settled { result, report } = settled.await;
        Settled { result: result.and_then(Response::into_answer), report }
    });
    LayeredCall { forward_state, settled }
}

/// The part of [`call`] that does not depend on the type of the response.
fn call_untyped(
    layers: Arc<Layers>,
    inbox: Arc<Inbox>,
    scope: Arc<CallScope>,
    envelope: Envelope,
    pending_response: BoxFuture<'static, Settled<Response>>,
) -> LayeredCall<Response> {
    let conditions = &envelope.conditions;
    let forward_state = Arc::<ForwardState>::default();
    let facts = CallFacts {
        contract: scope.core.contract.name,
        service: Arc::clone(&scope.core.name),
        method: envelope.method_name(),
        caller: Some(scope.caller.clone()),
        deadline: conditions.deadline,
        metadata: conditions.head.labels.metadata().cloned(),
        cancel: conditions.cancel.clone(),
        forward_state: Arc::clone(&forward_state),
    };
    let (cancel, retries_granted) = (conditions.cancel.clone(), conditions.head.allowance.retries);
    let (core, method) = (Arc::clone(&scope.core), envelope.method_number());
    let call = AdmittedCall { inbox, call: Batch::of_one(scope, envelope, Instant::now()) };
    let settled = async move {
        let shared = Arc::new(SharedReport::default());
        let reported = Arc::clone(&shared);
        let forward = move |metadata| -> Responding {
            call.queue(metadata);
            let cancel = CancelOnDrop(cancel);
            // Until the service responds, assume that the call has used all its granted retries. A layer may
            // respond without waiting for the service.
            reported.retries_spent.store(retries_granted, Relaxed);
            Box::pin(async move {
                let Settled { result, report } = pending_response.await;
                cancel.done();
                reported.retries_spent.store(report.retries_spent, Relaxed);
                reported.is_uncaught.store(report.is_uncaught, Relaxed);
                result
            })
        };
        let mut layered = std::pin::pin!(layers.call(facts, Box::new(forward)));
        let poll_layers = |cx: &mut std::task::Context<'_>| {
            let _running = core.enter_user_code(method);
            layered.as_mut().poll(cx)
        };
        let result = std::future::poll_fn(poll_layers).await;
        let retries_spent = shared.retries_spent.load(Relaxed);
        let is_uncaught = shared.is_uncaught.load(Relaxed);
        Settled { result, report: HandlerReport { retries_spent, is_uncaught } }
    };
    LayeredCall { forward_state, settled: Box::pin(settled) }
}

impl AdmittedCall {
    /// Queues the call with its metadata as modified by the layers.
    fn queue(mut self, metadata: Option<Arc<Metadata>>) {
        if let Some(envelope) = self.call.calls.front_mut() {
            envelope.conditions.head.labels.set_metadata(metadata);
        }
        let scope = Arc::clone(&self.call.scope);
        self.inbox.push(&scope, &mut self.call.calls, Instant::now());
    }
}

impl Drop for AdmittedCall {
    fn drop(&mut self) {
        self.inbox.release(self.call.calls.len());
    }
}

impl LayeredSend {
    pub(crate) fn new(layered: LayeredCall<()>) -> Self {
        let LayeredCall { forward_state, settled } = layered;
        Self { forward_state, sent: Box::pin(async move { settled.await.result }) }
    }

    /// Waits until the layers respond or `deadline` passes. At the deadline, the send succeeds if the layers
    /// have forwarded it.
    pub(crate) async fn finish_by(self, deadline: Instant) -> Result<(), Failure> {
        let sent = timeout_at(deadline, self.sent).await;
        sent.unwrap_or_else(|_late| Self::succeed_if_forwarded(&self.forward_state, Reason::DeadlineExceeded))
    }

    /// Waits until the layers respond, without a time limit.
    pub(crate) async fn finish(self) -> Result<(), Failure> {
        self.sent.await
    }

    /// Succeeds if the layers forward the send immediately. Otherwise the send is abandoned.
    pub(crate) fn finish_now(self) -> Result<(), Failure> {
        let sent = self.sent.now_or_never();
        sent.unwrap_or_else(|| Self::succeed_if_forwarded(&self.forward_state, Reason::Overloaded))
    }

    /// Succeeds if the layers have forwarded the send. Otherwise abandons the send, so that the layers can no
    /// longer forward it, and fails with `reason`.
    fn succeed_if_forwarded(forward_state: &ForwardState, reason: Reason) -> Result<(), Failure> {
        if forward_state.give_up() { Err(not_forwarded(reason)) } else { Ok(()) }
    }
}

#[cold]
fn not_forwarded(reason: Reason) -> Failure {
    Failure::not_sent(reason, "the service's layers did not forward the one-way send")
}

/// The failure of a one-way send that waited for a slot until its deadline.
pub(crate) fn one_way_timed_out() -> Failure {
    Failure::not_sent(Reason::Overloaded, "the service had no free slot for the one-way send in time")
}
