//! The serving end of a call channel whose service has `tower` layers. Each call passes through the layers
//! individually.

use std::{collections::VecDeque, sync::Arc};

use futures_util::future::BoxFuture;
use tokio::{sync::oneshot, time::Instant};

use crate::{
    call::{Failure, inherited::HandlerReport},
    codec::{BadArguments, Codec},
    service::{
        Batch, CallScope, Conditions, Endpoint, Envelope, RawReply, Replies, Responder, Settled,
        incoming::calls::admit,
    },
    task,
};

/// Calls that arrived together and are waiting to be passed to the layers.
pub(crate) struct LayeredCalls {
    endpoint: Arc<Endpoint>,
    replies: Arc<Replies>,
    scope: Arc<CallScope>,
    arrived: VecDeque<ArrivedCall>,
}

struct ArrivedCall {
    envelope: Envelope,
    /// None for a one-way send.
    response: Option<PendingResponse>,
}

/// The pending response to the call with the given id.
struct PendingResponse {
    /// The call id.
    call: u32,
    /// Receives the call's result from the handler.
    settled: oneshot::Receiver<Settled<RawReply>>,
}

/// Sends a call's response on its channel. Sends a failure if dropped first.
struct ResponseGuard(Option<Responder>);

impl LayeredCalls {
    /// Returns `None` if the service has no layers.
    pub(crate) fn new(
        endpoint: &Arc<Endpoint>,
        replies: &Arc<Replies>,
        scope: &Arc<CallScope>,
    ) -> Option<Self> {
        endpoint.has_layers().then(|| Self {
            endpoint: Arc::clone(endpoint),
            replies: Arc::clone(replies),
            scope: Arc::clone(scope),
            arrived: VecDeque::new(),
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.arrived.len()
    }

    /// Adds a call.
    ///
    /// # Errors
    /// The arguments do not match the method. No response has been sent yet.
    pub(crate) fn add_call(
        &mut self,
        call: u32,
        method: usize,
        conditions: Conditions,
        codec: Codec,
        arguments: &[u8],
    ) -> Result<(), BadArguments> {
        let (to, settled) = oneshot::channel();
        let typed = self.scope.core.decode(method, codec, arguments, || {
            Responder::single(to).with_response_metadata(&conditions.head.labels)
        })?;
        let envelope = Envelope::new(typed, method, conditions);
        self.arrived.push_back(ArrivedCall { envelope, response: Some(PendingResponse { call, settled }) });
        Ok(())
    }

    pub(crate) fn add_one_way(&mut self, envelope: Envelope) {
        self.arrived.push_back(ArrivedCall { envelope, response: None });
    }

    /// Passes the calls to the layers in order, each as soon as it has a slot in the service's inbox.
    pub(crate) async fn dispatch(&mut self, now: Instant) {
        while let Some(ArrivedCall { envelope, response }) = self.arrived.pop_front() {
            if let Err(failure) = admit(&self.endpoint.inbox, &envelope.conditions, now).await {
                self.refuse(envelope, response, &failure);
                continue;
            }
            let Some(mut call) = self.begin(envelope, response) else { continue };
            // Poll once here, so that the call reaches the layers before the next call does.
            let first = task::poll_once(call.as_mut()).await;
            if first.is_pending() {
                task::spawn_boxed_in(&self.endpoint.core.calls, call);
            }
        }
    }

    fn refuse(&self, envelope: Envelope, response: Option<PendingResponse>, failure: &Failure) {
        if let Some(PendingResponse { call, .. }) = response {
            self.replies.send_failure(call, failure, HandlerReport::NONE);
        }
        Batch::of_one(Arc::clone(&self.scope), envelope, Instant::now()).refuse(failure);
    }

    /// Runs a call through the layers to its response. Returns `None` for a one-way send that is already
    /// queued.
    fn begin(&self, envelope: Envelope, response: Option<PendingResponse>) -> Option<BoxFuture<'static, ()>> {
        let (endpoint, now) = (&self.endpoint, Instant::now());
        let Some(PendingResponse { call, settled }) = response else {
            let sending = endpoint.send(&self.scope, envelope, now)?;
            // A failure needs no report, because the send's batch counts it as rejected.
            return Some(Box::pin(async { drop(sending.finish().await) }));
        };
        let settled = endpoint.run(&self.scope, envelope, settled, now);
        let mut response = ResponseGuard(Some(Responder::call(Arc::clone(&self.replies), call)));
        let drain_guard = endpoint.core.host.drain().track(None);
        Some(Box::pin(async move {
            response.send(settled.await);
            drop(drain_guard);
        }))
    }
}

impl ResponseGuard {
    fn send(&mut self, settled: Settled<RawReply>) {
        if let Some(responder) = self.0.take() {
            responder.settle(settled);
        }
    }
}

impl Drop for ResponseGuard {
    fn drop(&mut self) {
        self.send(Settled::without_retries(Err(Failure::unanswered())));
    }
}
