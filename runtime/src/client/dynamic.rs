//! Calls by method name, with JSON arguments and replies, for programs and tools without a compiled contract.

mod client;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::Value;

pub use self::client::{DynamicCall, DynamicClient};

use crate::{
    call::{CallError, Caller, Failure, Metadata, Reason, key::CallKey, stream::Receiver},
    client::{
        CallOptions, Route,
        outgoing::answer::unreadable,
        raw::{self, ReplyWithStream, attempts_by_name, route_to_method},
        retry::attempts::StreamEndpoint,
        routing::{
            selection::Selection,
            steering::{self, defaults_of},
        },
    },
    codec::{Codec, Json},
    node::NodeInner,
    policy::{COUNTED_KEY, VERSION_KEY},
    report::MethodInfo,
    telemetry::{MethodName, Trace},
    time::duration::millis,
    wire::{frame::status, messages::OpenedMethod, methods, notes},
};

/// A service's reply to a call with streams, as JSON.
#[derive(Debug)]
pub enum StreamAnswer<T = Value> {
    /// The value of a method that takes a stream and returns a single value.
    Value(T),
    /// The stream that the service sends.
    Items(Receiver<T>),
}

/// The error of a call without a contract. A service error is JSON, in the same format as the service's
/// replies.
pub type DynamicError<T = Value> = CallError<ServiceError<T>>;

/// The error of a service, as JSON.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("the service answered with an error: {0}")]
pub struct ServiceError<T = Value>(pub T);

/// Fetches a service's methods from one of its endpoints.
pub(crate) async fn methods(
    node: &Arc<NodeInner>,
    service: &str,
    timeout: Duration,
) -> Result<Vec<MethodInfo>, Failure> {
    let endpoint = match node.service(service) {
        Some(local) => StreamEndpoint::Local(local),
        // Wait for an endpoint. It may be local, because the service may start on this node during the wait.
        None => attempts_by_name(node, None, service, Vec::new(), None, timeout)?.reach_for_streams().await?,
    };
    let described: Vec<_> = match endpoint {
        StreamEndpoint::Local(local) => local.methods().iter().map(methods::describe).collect(),
        StreamEndpoint::Remote(channel) => channel.open.opened.methods,
    };
    let info = |method: OpenedMethod| MethodInfo {
        timeout_ms: defaults_of(&node.policy(), service, &method.name).timeout.map(|it| millis(it.value)),
        service: service.to_owned(),
        name: method.name,
        signature: method.signature,
        one_way: method.one_way,
        idempotent: method.idempotent,
        upload: method.upload,
        download: method.download,
    };
    Ok(described.into_iter().map(info).collect())
}

/// A call of a method by name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JsonCall<'a> {
    pub(crate) service: &'a str,
    pub(crate) method: &'a str,
    pub(crate) arguments: &'a Json,
    pub(crate) timeout: Option<Duration>,
    /// The routing key.
    pub(crate) key: Option<&'a str>,
    pub(crate) idempotency_key: Option<&'a str>,
    /// The version that a tester chooses.
    pub(crate) version: Option<&'a str>,
    /// The name or id of the node that must serve the call.
    pub(crate) instance: Option<&'a str>,
    /// See [`COUNTED_KEY`].
    pub(crate) is_counted: bool,
}

impl<'a> JsonCall<'a> {
    pub(crate) const fn new(service: &'a str, method: &'a str, arguments: &'a Json) -> Self {
        let (timeout, key, idempotency_key, version, instance) = (None, None, None, None, None);
        Self {
            service,
            method,
            arguments,
            timeout,
            key,
            idempotency_key,
            version,
            instance,
            is_counted: false,
        }
    }
}

/// Calls a method by name. `guest` is the control client on whose behalf this node calls, or `None` if the
/// node calls for itself. The call joins the trace `parent`.
pub(crate) async fn call_json(
    node: &Arc<NodeInner>,
    guest: Option<Caller>,
    call: JsonCall<'_>,
    parent: Trace,
) -> Result<Json, DynamicError<Json>> {
    let is_control_client = guest.as_ref().is_some_and(|guest| guest.identity().is_some());
    let full_route = route_to_method(node, guest, call.service, None, Codec::Json, call.method);
    let route = match (call.instance, call.key) {
        (Some(instance), _) => Arc::new(full_route.subset(Selection::named(instance))),
        (_, Some(key)) => Arc::new(full_route.subset(Selection::Key(CallKey::new(key)))),
        _ if is_control_client && node.keeps_control_clients(call.service) => {
            Arc::new(full_route.subset(Selection::named(&node.id().to_string())))
        }
        _ => full_route,
    };
    let mut options =
        CallOptions { timeout: call.timeout, trace: parent, ..CallOptions::of(&route.selection) };
    if let Some(key) = call.idempotency_key {
        options.set_metadata(Metadata::IDEMPOTENCY_KEY, key);
    }
    if call.is_counted {
        options.set_metadata(COUNTED_KEY, "1");
    }
    if let Some(version) = call.version {
        steering::check_named(&node.policy(), call.service)?;
        options.set_metadata(VERSION_KEY, version);
    }
    call_on(node, &route, call.arguments, options).await
}

/// Calls the only method of `route`, which holds the service's endpoints and the channels to them.
async fn call_on(
    node: &Arc<NodeInner>,
    route: &Arc<Route>,
    arguments: &Json,
    mut options: CallOptions,
) -> Result<Json, DynamicError<Json>> {
    // Request the response metadata, because the balancer reads an error's code from it.
    options.labels.request_response_metadata();
    let mut answer = raw::call(node, route, bytes_of(arguments), options).await?;
    // If the `NOTED` flag is set, the body also has response metadata ("notes"). Remove the metadata.
    if answer.status & status::NOTED != 0 {
        notes::take(&mut answer.body)?;
    }
    let value: Json = Codec::Json.decode(&answer.body).map_err(|error| {
        let detail = format!("the service ran, but its answer is not JSON: {error}");
        let MethodName { service, method } = raw::names(route);
        CallError::Failed(Failure::unknown(Reason::BadReply, detail).of(service, method))
    })?;
    if status::is_value(answer.status) { Ok(value) } else { Err(CallError::Service(ServiceError(value))) }
}

fn bytes_of(arguments: &Json) -> Bytes {
    Bytes::copy_from_slice(arguments.as_str().as_bytes())
}

/// Decodes the reply to a call with streams as JSON.
///
/// # Errors
/// Fails if the reply is not JSON.
pub(crate) fn read_streams<T: DeserializeOwned>(
    ReplyWithStream { reply, items }: ReplyWithStream<T>,
) -> Result<Result<StreamAnswer<T>, ServiceError<T>>, Failure> {
    if let Some(items) = items {
        return Ok(Ok(StreamAnswer::Items(items)));
    }
    let value: T = Codec::Json.decode(&reply.body).map_err(unreadable)?;
    Ok(if reply.status == status::VALUE { Ok(StreamAnswer::Value(value)) } else { Err(ServiceError(value)) })
}

/// Deserializes the JSON reply into the caller's type.
pub(crate) fn read_answer<T: DeserializeOwned>(
    answer: Result<Json, DynamicError<Json>>,
) -> Result<T, DynamicError<T>> {
    let read = |json: Json| {
        json.read().map_err(|error| {
            let detail = format!("the service ran, but its answer cannot be read: {error}");
            CallError::Failed(Failure::unknown(Reason::BadReply, detail))
        })
    };
    match answer {
        Ok(value) => read(value),
        Err(CallError::Service(ServiceError(error))) => Err(CallError::Service(ServiceError(read(error)?))),
        Err(CallError::Failed(failure)) => Err(CallError::Failed(failure)),
    }
}
