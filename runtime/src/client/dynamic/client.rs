//! A client for a service whose contract is unknown at compile time.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use serde::Serialize;
use serde_json::Value;

use super::{DynamicError, StreamAnswer, bytes_of, call_on, read_answer, read_streams};
use crate::{
    call::{CallError, Failure, Reason, key::CallKey, stream::Receiver},
    client::{
        CallOptions, Route,
        raw::{self, MethodRoutes, StreamingCall, route_to_method},
        routing::selection::Selection,
        setters::setters,
    },
    codec::{Codec, Json},
    node::NodeInner,
    service::stream_form,
};

/// A client that calls methods by name with JSON values, for gateways and tools without a compiled contract.
/// Created by [`Node::dynamic`](crate::Node::dynamic).
///
/// Arguments are a JSON object with one field per non-stream parameter.
///
/// ```
/// # use qmesh::{Node, calls::DynamicError};
/// # async fn call(node: &Node) -> Result<(), DynamicError> {
/// use serde_json::json;
///
/// let cart = node.dynamic("shop.Cart");
/// let total = cart.call("total", &json!({ "user": "ada" })).await?;
/// let mut changes = cart.call("watch", &json!({})).items().await?;
/// while let Some(change) = changes.recv().await? {
///     println!("{change}");
/// }
/// # Ok(())
/// # }
/// ```
///
/// Cheap to clone. Clones share their channels, so keep the client between calls.
#[derive(Clone, Debug)]
pub struct DynamicClient {
    node: Arc<NodeInner>,
    service: Arc<str>,
    selection: Selection,
    /// The routes to all endpoints. A route holds a service's endpoints and the channels to them. Clients
    /// that select one node or key derive their routes from these routes, and so share the channels.
    full: Arc<MethodRoutes>,
    /// The routes to the selected endpoints, if some are selected.
    selected: Arc<MethodRoutes>,
}

/// A call by method name. Set its options, then await it, or get its stream with [`items`](Self::items). It
/// does nothing until then.
///
/// The service declares whether the call may be retried after an unknown outcome.
///
/// # Cancel safety
/// Dropping the call, or the stream it returns, cancels the call and resets its streams.
#[derive(Debug)]
#[must_use = "a call does nothing until it is awaited"]
pub struct DynamicCall {
    client: DynamicClient,
    method: String,
    arguments: Result<Json, Failure>,
    options: CallOptions,
    upload: Option<Receiver<Value>>,
    idle_timeout: Option<Duration>,
}

impl DynamicClient {
    pub(crate) fn new(node: Arc<NodeInner>, service: &str) -> Self {
        let (selection, full, selected) = (Selection::Any, Arc::default(), Arc::default());
        Self { node, service: service.into(), selection, full, selected }
    }

    /// Returns a client that calls only the instance on `node`, like
    /// [`ServiceClient::at`](crate::ServiceClient::at).
    #[must_use]
    pub fn at(&self, node: &str) -> Self {
        Self { selection: Selection::named(node), selected: Arc::default(), ..self.clone() }
    }

    /// Returns a client whose calls are routed by `key`, like
    /// [`ServiceClient::by_key`](crate::ServiceClient::by_key).
    #[must_use]
    pub fn by_key(&self, key: &str) -> Self {
        Self { selection: Selection::Key(CallKey::new(key)), selected: Arc::default(), ..self.clone() }
    }

    /// Creates a call of `method`, spelled as in the trait or in `CamelCase`.
    pub fn call(&self, method: &str, arguments: &impl Serialize) -> DynamicCall {
        DynamicCall {
            client: self.clone(),
            method: method.to_owned(),
            arguments: Json::of_arguments(arguments),
            options: CallOptions::of(&self.selection),
            upload: None,
            idle_timeout: None,
        }
    }

    /// The route for calls of a method.
    fn route(&self, method: &str) -> Arc<Route> {
        let full = || route_to_method(&self.node, None, &self.service, None, Codec::Json, method);
        if !self.selection.is_explicit() {
            return self.full.get_or(method, full);
        }
        let subset = || Arc::new(self.full.get_or(method, full).subset(self.selection.clone()));
        self.selected.get_or(method, subset)
    }
}

impl DynamicCall {
    const fn options(&mut self) -> &mut CallOptions {
        &mut self.options
    }

    setters! { "call":
        /// Sets the timeout (default: the node's [`call_timeout`](crate::Config::call_timeout), 10 s). If the
        /// caller sends a stream, the timeout starts when that stream ends. A returned stream has no timeout.
        timeout,
        detached,
        fail_fast,
        retries,
        metadata,
        idempotency_key,
        traceparent,
        idle_timeout,
    }

    /// Sets the method's input stream.
    pub fn upload(mut self, items: Receiver<Value>) -> Self {
        self.upload = Some(items);
        self
    }

    /// Performs the call, and returns the service's response stream.
    ///
    /// # Errors
    /// The service's own error as JSON, or the failure of the call.
    ///
    /// # Cancel safety
    /// Dropping the future, or the stream, cancels the call.
    pub async fn items(self) -> Result<Receiver<Value>, DynamicError> {
        match self.call_with_streams(true).await? {
            StreamAnswer::Items(items) => Ok(items),
            StreamAnswer::Value(_) => Err(wrong_reply_shape()),
        }
    }

    async fn value(self) -> Result<Value, DynamicError> {
        if self.upload.is_some() {
            return match self.call_with_streams(false).await? {
                StreamAnswer::Value(value) => Ok(value),
                StreamAnswer::Items(_) => Err(wrong_reply_shape()),
            };
        }
        let Self { client, method, arguments, options, .. } = self;
        let arguments = arguments.map_err(|failure| failure.of(&client.service, &method))?;
        read_answer(call_on(&client.node, &client.route(&method), &arguments, options).await)
    }

    async fn call_with_streams(self, wants_items: bool) -> Result<StreamAnswer, DynamicError> {
        let Self { client, method, arguments, options, upload, idle_timeout } = self;
        let named = |failure: Failure| failure.of(&client.service, &method);
        let (arguments, form) = (bytes_of(&arguments.map_err(named)?), stream_form());
        let call = StreamingCall { arguments, upload, wants_items, idle_timeout, form };
        let answered = raw::call_with_streams(&client.node, &client.route(&method), call, options).await?;
        read_streams(answered).map_err(named)?.map_err(CallError::Service)
    }
}

/// The error for a reply of the wrong shape. It should be unreachable, because the method is checked before
/// the call.
fn wrong_reply_shape() -> DynamicError {
    let detail = "the service ran, but its reply does not match the method's signature";
    CallError::Failed(Failure::unknown(Reason::BadReply, detail))
}

// === impl DynamicCall ===

impl IntoFuture for DynamicCall {
    type Output = Result<Value, DynamicError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.value())
    }
}
