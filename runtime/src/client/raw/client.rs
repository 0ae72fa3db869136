//! A client that calls a service with encoded bytes on behalf of an external client.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;

use super::{
    call::{StreamingCall, call, call_with_streams},
    method_routes::{MethodRoutes, route_to_method},
    record::names,
    streams::ReplyWithStream,
};
use crate::{
    call::{
        Caller, Failure, Reason,
        inherited::Inheritance,
        key::CallKey,
        meter::Meter,
        notes::{self, ResponseMetadata},
        raw::{OwnError, RawAnswer, RawBody, RawError},
        stream::Receiver,
    },
    client::{CallOptions, DeferredCall, Route, StoredCall, routing::selection::Selection},
    codec::{Codec, Json},
    contract::Reference,
    node::{NodeInner, Target},
    service::{RawReply, StreamForm},
    telemetry::{MethodName, TraceParent},
    wire::{self, frame::status},
};

/// A client that calls methods by name with encoded bytes, on behalf of one caller. The service's policies
/// apply to that caller. Created by [`NodeRef::raw`](crate::NodeRef::raw).
///
/// ```
/// # async fn call(node: &qmesh::NodeRef, caller: &qmesh::Caller) -> Result<(), qmesh::raw::RawError> {
/// use qmesh::{Codec, raw::{RawBody, RawRequest}};
///
/// let cart = node.raw("shop.Cart", Codec::Json, caller);
/// let request = RawRequest { method: "total".into(), arguments: "{}".into(), ..RawRequest::default() };
/// if let RawBody::Value(total) = cart.call(request).await?.body {
///     println!("{total:?}");
/// }
/// # Ok(())
/// # }
/// ```
///
/// Cheap to clone. Clones share their channels, so keep the client between calls.
#[derive(Clone, Debug)]
pub struct RawClient(Arc<Shared>, Choices);

/// The settings of a client that a [`RawRequest`] does not have.
#[derive(Clone, Debug, Default)]
struct Choices {
    selection: Selection,
    retries: Option<u32>,
    fails_fast: bool,
    is_detached: bool,
}

/// State shared by all clones of a client.
#[derive(Debug)]
struct Shared {
    node: Arc<NodeInner>,
    service: Arc<str>,
    codec: Codec,
    /// `None` if the node calls for itself.
    caller: Option<Caller>,
    /// The target and key of all calls, if the client was created from a reference.
    target: Option<Target>,
    key: Option<String>,
    routes: MethodRoutes,
}

/// A request for a [`RawClient`].
#[derive(Debug, Default)]
pub struct RawRequest {
    /// The name of the method, as in the trait or in `CamelCase`.
    pub method: Arc<str>,
    /// The arguments without the stream, in the client's codec.
    pub arguments: Bytes,
    /// The method's input stream, if it has one.
    pub upload: Option<Receiver<Bytes>>,
    /// Whether the method returns a stream.
    pub download: bool,
    /// Timeout for the reply (default: the node's [`call_timeout`](crate::Config::call_timeout)). With an
    /// upload, it starts when the upload ends. A returned stream has no timeout.
    pub timeout: Option<Duration>,
    /// Entries that the handler reads as [`Metadata`](crate::Metadata). For duplicate keys, the last value
    /// wins.
    pub metadata: Vec<(String, String)>,
    /// The `traceparent` header of the call's trace. An invalid value starts a new trace.
    pub traceparent: Option<String>,
    /// The `tracestate` header of that trace.
    pub tracestate: Option<String>,
    /// The call's [routing key](crate::ServiceClient::by_key).
    pub key: Option<String>,
}

impl RawRequest {
    pub(super) fn take_options(&mut self, route: &Route, meter: Option<Arc<dyn Meter>>) -> CallOptions {
        let mut options = CallOptions { timeout: self.timeout, ..CallOptions::of(&route.selection) };
        options.labels.request_metered_response(meter);
        for (key, value) in std::mem::take(&mut self.metadata) {
            options.set_metadata(key, value);
        }
        if self.traceparent.is_some() || self.tracestate.is_some() {
            options.trace =
                TraceParent::from(self.traceparent.as_ref()).tracestate(&self.tracestate).into_trace();
        }
        options
    }
}

impl RawClient {
    pub(crate) fn new(node: Arc<NodeInner>, service: &str, codec: Codec, caller: Option<Caller>) -> Self {
        let (service, routes) = (service.into(), MethodRoutes::default());
        Self(
            Arc::new(Shared { node, service, codec, caller, target: None, key: None, routes }),
            Choices::default(),
        )
    }

    /// Creates a client for the target of a reference.
    pub(crate) fn referred(
        node: Arc<NodeInner>,
        reference: &Reference,
        codec: Codec,
        caller: Caller,
    ) -> Self {
        let (service, routes) = (reference.service.as_str().into(), MethodRoutes::default());
        let (target, key) = (Some(Target::of(reference)), reference.key().map(str::to_owned));
        Self(
            Arc::new(Shared { node, service, codec, caller: Some(caller), target, key, routes }),
            Choices::default(),
        )
    }

    /// Returns a client that calls only the instance on `node`, like [`ServiceClient::at`](crate::ServiceClient::at).
    /// A request's key takes precedence.
    #[must_use]
    pub fn at(mut self, node: &str) -> Self {
        self.1.selection = Selection::named(node);
        self
    }

    /// Returns a client whose calls have this number of [retries](crate::Call::retries).
    #[must_use]
    pub const fn retries(mut self, count: u32) -> Self {
        self.1.retries = Some(count);
        self
    }

    /// Returns a client whose calls [fail at once](crate::Call::fail_fast) if no node offers the service.
    #[must_use]
    pub const fn fail_fast(mut self) -> Self {
        self.1.fails_fast = true;
        self
    }

    /// Returns a client whose calls are [detached](crate::Call::detached) from their handler's deadline.
    #[must_use]
    pub const fn detached(mut self) -> Self {
        self.1.is_detached = true;
        self
    }

    /// Like [`Storable::store`](crate::durable::Storable::store). The client must be the
    /// [node's own](crate::NodeRef::raw_client), with [`Codec::Exact`] or Protobuf.
    ///
    /// # Errors
    /// The call could never be sent, or the client selects one instance.
    pub fn store(&self, request: RawRequest) -> Result<StoredCall, Failure> {
        self.defer(request).map(StoredCall)
    }

    /// Turns a request into a call for an outbox.
    pub(crate) fn defer(&self, mut request: RawRequest) -> Result<DeferredCall, Failure> {
        let (route, options) = self.prepare(&mut request, None);
        if request.upload.is_some()
            || request.download
            || !matches!(self.0.codec, Codec::Exact | Codec::Protobuf)
        {
            let detail = "an outbox stores plain calls in `msgpack-exact` or `protobuf`";
            return Err(Failure::not_sent(Reason::BadArguments, detail));
        }
        let (method, is_protobuf) = (route.spec.methods[0].clone(), self.0.codec == Codec::Protobuf);
        DeferredCall::encoded(&self.0.node, &route, method, is_protobuf, request.arguments, &options)
    }

    fn prepare(&self, request: &mut RawRequest, meter: Option<Arc<dyn Meter>>) -> (Arc<Route>, CallOptions) {
        let route = self.route(&request.method, request.key.as_deref());
        let Choices { retries, fails_fast, is_detached, .. } = self.1;
        let inheritance = if is_detached { Inheritance::AllButDeadline } else { Inheritance::Everything };
        let options = CallOptions { retries, fails_fast, inheritance, ..request.take_options(&route, meter) };
        (route, options)
    }

    /// Calls a method. A one-way method returns once the send has left this node. The service declares
    /// whether a call without streams may be retried after an unknown outcome.
    ///
    /// # Errors
    /// The service's own error, or the failure of the call. The call is *not sent* if `upload` and
    /// `download` do not fit the method.
    ///
    /// # Cancel safety
    /// Dropping the future, or the stream it returns, cancels the call and resets its streams.
    pub async fn call(&self, request: RawRequest) -> Result<RawAnswer, RawError> {
        self.call_metered(request, None).await
    }

    /// Like [`call`](Self::call), but reports the reply and the items to `meter` before they are queued. A
    /// listener can thus limit their memory even while it does not poll the call.
    ///
    /// # Errors
    /// As for [`call`](Self::call), or the meter has rejected the reply.
    ///
    /// # Cancel safety
    /// As for [`call`](Self::call).
    pub async fn call_metered(
        &self,
        mut request: RawRequest,
        meter: Option<Arc<dyn Meter>>,
    ) -> Result<RawAnswer, RawError> {
        let (route, options) = self.prepare(&mut request, meter);
        let RawRequest { arguments, upload, download, .. } = request;
        let node = &self.0.node;
        // Both futures are large. Unless they are boxed, each layer of a listener copies them.
        let answered = if upload.is_some() || download {
            let form = StreamForm::VERBATIM;
            let streams =
                StreamingCall { arguments, upload, wants_items: download, idle_timeout: None, form };
            Box::pin(call_with_streams(node, &route, streams, options)).await?
        } else {
            ReplyWithStream { reply: Box::pin(call(node, &route, arguments, options)).await?, items: None }
        };
        read(answered, &route)
    }

    fn route(&self, method: &str, key: Option<&str>) -> Arc<Route> {
        let Shared { node, service, codec, caller, target, key: own_key, routes } = &*self.0;
        let full_route =
            routes.get_or(method, || route_to_method(node, caller.clone(), service, *target, *codec, method));
        match own_key.as_deref().or(key) {
            Some(key) => Arc::new(full_route.subset(Selection::Key(CallKey::new(key)))),
            None if self.1.selection.is_explicit() => Arc::new(full_route.subset(self.1.selection.clone())),
            None => full_route,
        }
    }
}

/// Splits the response metadata from a reply.
pub(super) fn read(
    ReplyWithStream { reply, items }: ReplyWithStream<Bytes>,
    route: &Route,
) -> Result<RawAnswer, RawError> {
    let RawReply { status, mut body } = reply;
    // The `NOTED` flag marks a reply with response metadata, which the wire protocol calls "notes".
    let ResponseMetadata { text, code, cause, metadata } = if status & status::NOTED == 0 {
        ResponseMetadata::default()
    } else {
        let MethodName { service, method } = names(route);
        wire::notes::take(&mut body).map_err(|failure| failure.of(service, method))?
    };
    if status::is_value(status) {
        return Ok(RawAnswer { body: items.map_or_else(|| RawBody::Value(body), RawBody::Items), metadata });
    }
    // `cut` truncates the message to the maximum length.
    let text = text.unwrap_or_else(|| notes::cut(as_json(route.spec.codec, &body)));
    Err(OwnError { value: body, text, code, metadata }.with_cause(cause).into())
}

/// Renders the message of an error that arrived without one.
fn as_json(codec: Codec, error: &[u8]) -> String {
    if codec == Codec::Json {
        return String::from_utf8_lossy(error).into_owned();
    }
    let json = Json::transcode(codec, error);
    json.map_or_else(|_no_json| "the service answered with its own error".to_owned(), |json| json.to_string())
}
