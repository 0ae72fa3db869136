//! `tower` middleware for clients and services: the request, response and layer types.

mod stack;

use std::{
    any::Any,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tower::{BoxError, Layer, Service, load_shed::error::Overloaded, timeout::error::Elapsed};

pub(crate) use stack::{CallFacts, ForwardState, LayerSide, LayeredAnswer, Layers};

use crate::{
    call::{Caller, Failure, Metadata, Reason},
    contract::Cause,
};

/// A call on its way through the layers of a client or a service. A layer forwards it by passing it
/// to the `tower` service below. If a layer drops it instead, the call was *not sent* by the
/// client, or *not executed* by the service.
///
/// A layer can see which method is called, but neither the arguments nor the response.
pub struct Request {
    facts: CallFacts,
    forward: Forward,
}

/// Makes the call, with its metadata as modified by the layers.
pub(crate) type Forward = Box<dyn FnOnce(Option<Arc<Metadata>>) -> Responding + Send>;

/// The pending response to a call.
pub(crate) type Responding = BoxFuture<'static, Result<Response, Failure>>;

/// The response to a call on its way back through the layers. A failed call yields an error instead.
pub struct Response {
    /// The type-erased result of the call.
    answer: Box<dyn Any + Send>,
    is_service_error: bool,
}

/// The `tower` service that a layer wraps: the next layer, or the call itself. It is ready when all
/// layers below are ready.
pub struct Next(Option<Box<dyn ErasedService>>);

/// The type-erased `tower` service of a layer.
trait ErasedService: Send {
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Failure>>;
    fn call(&mut self, request: Request) -> BoxFuture<'static, Result<Response, Failure>>;
}

/// Adapts a layer's `tower` service to `ErasedService`.
struct Layered<S>(S);

/// A layer for [`ServiceClient::layer`](crate::ServiceClient::layer) and
/// [`Server::layer`](crate::Server::layer). This trait is implemented for every `tower::Layer`
/// whose service turns a [`Request`] into a [`Response`]. The service may have any error type; a
/// [`Failure`] is passed on unchanged.
pub trait CallLayer: Send + Sync + 'static {
    /// Wraps `next` in the layer.
    fn put_before(&self, next: Next) -> Next;
}

impl<L> CallLayer for L
where
    L: Layer<Next> + Send + Sync + 'static,
    L::Service: Service<Request, Response = Response, Error: Into<BoxError>, Future: Send + 'static>,
    L::Service: Send + 'static,
{
    fn put_before(&self, next: Next) -> Next {
        Next(Some(Box::new(Layered(self.layer(next)))))
    }
}

impl Request {
    /// The name of the called service's contract.
    #[must_use]
    pub const fn service(&self) -> &'static str {
        self.facts.contract
    }

    /// The name of the called service. This is the name of its contract, unless it was set with
    /// [`Server::named`](crate::Server::named).
    #[must_use]
    pub fn service_name(&self) -> &str {
        &self.facts.service
    }

    /// The method that is called.
    #[must_use]
    pub const fn method(&self) -> &'static str {
        self.facts.method
    }

    /// The caller, if the layer wraps a service. `None` if it wraps a client, where the caller is always this
    /// node.
    #[must_use]
    pub const fn caller(&self) -> Option<&Caller> {
        self.facts.caller.as_ref()
    }

    /// The time at which the caller stops waiting. Time spent in the layers counts towards it. In a service's
    /// layers, this is `None` for one-way sends and for calls in which the caller sends a stream.
    #[must_use]
    pub const fn deadline(&self) -> Option<Instant> {
        self.facts.deadline
    }

    /// The metadata of the call.
    #[must_use]
    pub fn metadata(&self) -> &Metadata {
        self.facts.metadata.as_deref().unwrap_or(Metadata::NONE)
    }

    /// Adds an entry to the metadata, or replaces the entry with that key. [`Metadata`] describes
    /// what an entry may contain.
    pub fn set_metadata(&mut self, key: impl Into<String>, value: impl Into<String>) {
        Arc::make_mut(self.facts.metadata.get_or_insert_default()).set(key.into(), value.into());
    }
}

impl Response {
    /// Whether the service's method returned an `Err`, as opposed to a successful value.
    #[must_use]
    pub const fn is_service_error(&self) -> bool {
        self.is_service_error
    }
}

/// Converts the error of a layer. The outcome is *unknown* unless the error is a [`Failure`]: the
/// call may have run.
fn to_failure(error: BoxError) -> Failure {
    let error = match error.downcast::<Failure>() {
        Ok(failure) => return *failure,
        Err(error) => error,
    };
    if error.is::<Elapsed>() {
        return Failure::unknown(Reason::DeadlineExceeded, "no answer within the time limit of a layer");
    }
    let reason = if error.is::<Overloaded>() { Reason::Overloaded } else { Reason::Refused };
    Failure::unknown(reason, format!("a layer failed: {error}")).with_cause(Some(Cause::Internal))
}

// === impl Service ===

impl Service<Request> for Next {
    type Response = Response;
    type Error = Failure;
    type Future = BoxFuture<'static, Result<Response, Failure>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        self.0.as_mut().map_or(Poll::Ready(Ok(())), |service| service.poll_ready(cx))
    }

    fn call(&mut self, request: Request) -> Self::Future {
        match &mut self.0 {
            Some(service) => service.call(request),
            None => (request.forward)(request.facts.metadata),
        }
    }
}

impl<S> ErasedService for Layered<S>
where
    S: Service<Request, Response = Response, Error: Into<BoxError>, Future: Send + 'static> + Send,
{
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        self.0.poll_ready(cx).map_err(|error| to_failure(error.into()))
    }

    fn call(&mut self, request: Request) -> BoxFuture<'static, Result<Response, Failure>> {
        let answering = self.0.call(request);
        Box::pin(async move { answering.await.map_err(|error| to_failure(error.into())) })
    }
}

impl_debug!(Request, it => { service: it.service(), method: it.method() });

impl_debug!(Response, it => { is_service_error: it.is_service_error });

impl_debug!(Next);
