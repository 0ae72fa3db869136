//! Calls of a method by its name, with arguments and answer as JSON: for programs and tools that know
//! no contract.

mod call;
mod client;
mod record;
mod streams;

use std::{borrow::Cow, sync::Arc, time::Duration};

use heck::ToSnakeCase as _;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::Instant;

pub(crate) use self::streams::{JsonStreamCall, JsonStreams};
pub use self::{
    client::{DynamicCall, DynamicClient},
    streams::StreamAnswer,
};

use self::record::CallRecord;
use crate::{
    call::{CallError, Caller, Failure, Reason, key::CallKey},
    client::{
        CallOptions, EncodedArguments, Route, RouteSpec, attempts::CallAttempts, options::CallTerms,
        selection::Selection,
    },
    codec::{Codec, Json},
    node::NodeInner,
    report::MethodInfo,
    service::RawReply,
    telemetry::{MethodName, Trace},
    wire::{
        frame::status,
        messages::{OpenMethod, OpenedMethod},
        methods,
    },
};

/// Why a call without a contract failed. The service's own error is JSON too, in the same form as
/// its answers.
pub type DynamicError<T = Value> = CallError<ServiceError<T>>;

/// The error of a service, as JSON.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("the service answered with an error: {0}")]
pub struct ServiceError<T = Value>(pub T);

/// The methods of a service, as one of its endpoints describes them.
pub(crate) async fn methods(
    node: &Arc<NodeInner>,
    service: &str,
    timeout: Duration,
) -> Result<Vec<MethodInfo>, Failure> {
    let described = match node.service(service) {
        Some(local) => local.methods().iter().map(methods::describe).collect(),
        None => {
            let terms = terms_by_name(node, timeout)?;
            let mut attempts = attempts_by_name(node, None, service, Vec::new(), terms);
            attempts.reach_own_elsewhere().await?.open.opened.methods
        }
    };
    let info = |method: OpenedMethod| MethodInfo {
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

/// The terms of a call of the first method that the channel asks for.
///
/// # Errors
/// The call cannot be made: *not sent*.
pub(crate) fn terms_by_name(node: &NodeInner, timeout: Duration) -> Result<CallTerms, Failure> {
    let options = CallOptions { timeout: Some(timeout), ..CallOptions::NONE };
    options.call_terms(0, node.config(), Instant::now())
}

/// The attempts of a call by name, which this node makes for itself or for a command line
/// (`guest`).
pub(crate) fn attempts_by_name(
    node: &Arc<NodeInner>,
    guest: Option<Caller>,
    service: &str,
    methods: Vec<OpenMethod>,
    terms: CallTerms,
) -> CallAttempts {
    CallAttempts::new(Arc::clone(node), route_by_name(node, guest, service, methods), terms)
}

/// A route for calls of these methods.
fn route_by_name(
    node: &NodeInner,
    guest: Option<Caller>,
    service: &str,
    methods: Vec<OpenMethod>,
) -> Arc<Route> {
    let spec = RouteSpec {
        service: service.into(),
        codec: Codec::Json,
        // Without a contract, the service alone says which methods are idempotent.
        idempotent: vec![true; methods.len()],
        methods,
        guest,
    };
    let config = node.config();
    Arc::new(Route::new(spec, config.retries_per_second, config.retry_share))
}

/// The method that a route asks for, as tools name it.
fn one_method(name: &str) -> Vec<OpenMethod> {
    vec![OpenMethod { name: in_snake_case(name).into_owned(), signature: String::new() }]
}

/// A call of a method by name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JsonCall<'a> {
    pub(crate) service: &'a str,
    pub(crate) method: &'a str,
    pub(crate) arguments: &'a Json,
    pub(crate) timeout: Duration,
    /// The key that the call is for.
    pub(crate) key: Option<&'a str>,
}

/// Calls a method by name, for this node or for a command line (`guest`), in whose trace the call
/// is then.
pub(crate) async fn call_json(
    node: &Arc<NodeInner>,
    guest: Option<Caller>,
    call: JsonCall<'_>,
    parent: Trace,
) -> Result<Json, DynamicError<Json>> {
    let whole = route_by_name(node, guest, call.service, one_method(call.method));
    let route = match call.key {
        Some(key) => Arc::new(whole.part(Selection::Key(CallKey::new(key)))),
        None => whole,
    };
    let options =
        CallOptions { timeout: Some(call.timeout), trace: parent, ..CallOptions::of(&route.selection) };
    call_on(node, &route, call.arguments, options).await
}

/// Calls the only method of a route.
async fn call_on(
    node: &Arc<NodeInner>,
    route: &Arc<Route>,
    arguments: &Json,
    options: CallOptions,
) -> Result<Json, DynamicError<Json>> {
    let record::BegunRecord { record, options } = CallRecord::begin(node, route, arguments, options);
    let answer = raw_call(node, route, arguments, &options).await;
    let answer = record.end(answer, |raw| raw.status == status::VALUE).map_err(CallError::Failed)?;
    let value: Json = Codec::Json.decode(&answer.body).map_err(|error| {
        let detail = format!("the service ran, but its answer is not JSON: {error}");
        let MethodName { service, method } = record::names(route);
        CallError::Failed(Failure::unknown(Reason::BadReply, detail).of(service, method))
    })?;
    if answer.status == status::VALUE { Ok(value) } else { Err(CallError::Service(ServiceError(value))) }
}

async fn raw_call(
    node: &Arc<NodeInner>,
    route: &Arc<Route>,
    arguments: &Json,
    options: &CallOptions,
) -> Result<RawReply, Failure> {
    let terms = options.call_terms(0, node.config(), Instant::now())?;
    route.budget.deposit();
    let mut encoded = EncodedArguments::new(Codec::Json, arguments)?;
    CallAttempts::new(Arc::clone(node), Arc::clone(route), terms).call_or_send(&mut encoded).await
}

/// The name as Rust writes it: other systems write `Say` for `say`. A name that begins with a small
/// letter, such as `getUser`, stays as it is.
fn in_snake_case(method: &str) -> Cow<'_, str> {
    if method.starts_with(|c: char| c.is_ascii_uppercase()) {
        method.to_snake_case().into()
    } else {
        method.into()
    }
}

/// Reads the JSON answer as the type that the caller wants.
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
