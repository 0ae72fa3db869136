//! An external call: checks the rules, converts the values, calls the service, and updates the counters.

mod conversion;
mod meter;
mod streams;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::HeaderMap;
use qmesh::{
    Caller, Code, Receiver,
    raw::{RawAnswer, RawBody, RawRequest},
};
use qmesh_ingress::{Validity, budget::ReplyMeter, headers, replicas};
use qmesh_schema::Method;

pub(crate) use self::conversion::{AnswerFormat, Encoding, limited};
use self::{
    conversion::{Conversion, Target},
    streams::Streams,
};
use crate::dispatch::{
    catalog::Service,
    counters::Counters,
    metadata::{LateTrailers, text_of},
    shared::Shared,
    status::Status,
};

/// A caller's request, in its protocol's encoding.
#[derive(Default)]
pub(crate) struct ExternalCall {
    pub(crate) arguments: Bytes,
    pub(crate) upload: Option<Receiver<Bytes>>,
    /// The response timeout. `None` uses the policy's or the node's.
    pub(crate) timeout: Option<Duration>,
    pub(crate) metadata: Vec<(String, String)>,
    /// Whether the metadata comes from HTTP headers. Proxies add their own, so an entry that a call cannot
    /// carry is left out instead of failing the call.
    pub(crate) has_headers: bool,
    pub(crate) traceparent: Option<String>,
    pub(crate) tracestate: Option<String>,
    pub(crate) key: Option<String>,
    /// The call's streams fail when the caller's credentials lapse.
    pub(crate) validity: Validity,
    /// The claims of the caller's JWT.
    pub(crate) claims: Option<Arc<str>>,
    /// `None` if the protocol has no trailers.
    pub(crate) trailers: Option<LateTrailers>,
}

/// Counts a finished call. A call that is dropped early counts as cancelled.
struct CallCounter<'a> {
    counters: &'a Counters,
    /// The status code to count. `None` is success.
    code: Option<Code>,
}

impl ExternalCall {
    /// Creates a call with the options that these headers set.
    ///
    /// # Errors
    /// The value of an option is invalid.
    pub(crate) fn from_headers(all: &HeaderMap) -> Result<Self, Status> {
        let mut request = RawRequest::default();
        for name in all.keys() {
            headers::apply(&mut request, name.as_str(), || text_of(all, name))
                .map_err(|why| Status::refusal(Code::InvalidArgument, why))?;
        }
        let RawRequest { timeout, metadata, traceparent, tracestate, key, .. } = request;
        Ok(Self { timeout, metadata, has_headers: true, traceparent, tracestate, key, ..Self::default() })
    }
}

/// Calls a method on behalf of `caller`. `encoding` has the caller's formats of arguments, items and the
/// response. Dropping the future or the response stream cancels the call.
///
/// # Errors
/// The call is rejected or fails, or the service returns its own error.
pub(crate) async fn call(
    shared: &Arc<Shared>,
    caller: &Caller,
    service: &Arc<Service>,
    method: &Method,
    encoding: impl Into<Encoding>,
    call: ExternalCall,
) -> Result<RawAnswer, Status> {
    let mut counter = CallCounter { counters: &shared.counters, code: Some(Code::Cancelled) };
    let (validity, trailers) = (call.validity.clone(), call.trailers.clone());
    let conversion = Conversion::new(shared, service, encoding.into());
    let response = match request(shared, caller, service, method, &conversion, call) {
        Ok(request) if method.upload || method.download => {
            let (shared, caller, service) = (Arc::clone(shared), caller.clone(), Arc::clone(service));
            let streams = Streams { shared, caller, validity, service, method: method.clone(), conversion };
            Box::pin(streams.call(request, trailers)).await
        }
        Ok(request) => call_unary(shared, caller, service, method, &conversion, request).await,
        Err(status) => Err(status),
    };
    match &response {
        // The response stream counts the call when it finishes.
        Ok(RawAnswer { body: RawBody::Items(_), .. }) => std::mem::forget(counter),
        finished => counter.code = finished.as_ref().err().map(|status| status.code),
    }
    response
}

/// Checks a call's credentials, rules and size, and converts its arguments to the mesh's encoding.
fn request(
    shared: &Shared,
    caller: &Caller,
    service: &Service,
    method: &Method,
    conversion: &Conversion,
    mut call: ExternalCall,
) -> Result<RawRequest, Status> {
    let contract = &service.contract;
    // The caller's token or certificate must still be valid.
    shared.check_proof(caller, &call.validity)?;
    shared.check_rules(caller, contract.name(), &method.name)?;
    shared.check_offered(contract.name())?;
    if call.arguments.len() > shared.limits.message_bytes_max {
        let text = format!("the arguments have more than {} bytes", shared.limits.message_bytes_max);
        return Err(Status::refusal(Code::ResourceExhausted, text));
    }
    if call.has_headers {
        headers::trim(&shared.node, &mut call.metadata)
            .map_err(|why| Status::refusal(Code::InvalidArgument, why))?;
    }
    replicas::add_claims(&shared.node, contract.name(), call.claims.as_deref(), &mut call.metadata);
    Ok(RawRequest {
        method: Arc::clone(&method.name),
        arguments: conversion.arguments(&Target { shared, caller, service, method }, &call.arguments)?,
        upload: call.upload,
        download: method.download,
        timeout: call.timeout.map(|timeout| timeout.min(shared.limits.call_time)),
        metadata: call.metadata,
        traceparent: call.traceparent,
        tracestate: call.tracestate,
        key: call.key,
    })
}

async fn call_unary(
    shared: &Shared,
    caller: &Caller,
    service: &Service,
    method: &Method,
    conversion: &Conversion,
    request: RawRequest,
) -> Result<RawAnswer, Status> {
    let _reservation = shared.reserve_call([service.contract.name(), &*method.name])?;
    let mut memory = shared.memory.reserve_call(caller, service.contract.name(), &request)?;
    let target = Target { shared, caller, service, method };
    let response = conversion.send(&target, request, Arc::<ReplyMeter>::clone(&memory.answer)).await;
    let response = conversion.response(&target, response, &mut memory);
    memory.admit(response)
}

// === impl CallCounter ===

impl Drop for CallCounter<'_> {
    fn drop(&mut self) {
        self.counters.count_call(self.code);
    }
}
