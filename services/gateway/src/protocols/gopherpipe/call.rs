//! One call: looks up its method, converts its argument, and wraps the response in an envelope.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use heck::ToSnakeCase as _;
use qmesh::{Caller, Code, Failure, Outcome, Reason, outside::gopher_pipe::PAYLOAD_BYTES_MAX, raw::RawBody};
use qmesh_ingress::{Named, budget::Buffer};
use qmesh_schema::{ConvertError, Converter, Format, Method};

use super::{
    answer,
    arguments::{self, Signature},
    envelope::{Envelope, EnvelopeError, UNARY},
    gob::Stream,
};
use crate::dispatch::{
    call::{self, AnswerFormat, Encoding, ExternalCall},
    catalog::Service,
    positional::{self, ResolvedMethod},
    shared::Shared,
    status::Status,
};

/// A call that is ready to run. It does not retain its payload.
struct Prepared {
    resolved: ResolvedMethod,
    arguments: Vec<u8>,
    service: String,
    method: String,
    call_id: u64,
}

/// Runs the call in `payload` on behalf of the `authenticated` caller, and returns the response payload.
///
/// # Errors
/// The call is rejected or fails, or the service returns its own error.
pub(super) async fn answer(
    shared: &Arc<Shared>,
    authenticated: &Named,
    payload: Buffer,
) -> Result<Vec<u8>, Status> {
    let prepared = prepare(shared, &authenticated.caller, payload).await;
    let Prepared { resolved, arguments, service, method, call_id } =
        prepared.inspect_err(|status| log_failure("", status))?;
    let target_method = resolved.method();
    let encoding = Encoding { answer: AnswerFormat::Custom(write_answer), ..Format::Json.into() };
    let call = ExternalCall {
        arguments: arguments.into(),
        validity: authenticated.validity(),
        ..ExternalCall::default()
    };
    let response =
        call::call(shared, &authenticated.caller, &resolved.service, target_method, encoding, call).await;
    let RawBody::Value(body) = response.inspect_err(|status| log_failure(&target_method.name, status))?.body
    else {
        unreachable!("a method without streams returns a single value")
    };
    let undeliverable = |reason, why: &str| {
        let text = format!("the call has run, but its answer cannot be sent: {why}");
        Status::from(Failure::new(Outcome::Unknown, reason, text))
    };
    let payload =
        Envelope { call_type: UNARY, service: &service, method: &method, call_id, body: &body }.encode();
    if payload.len() > PAYLOAD_BYTES_MAX as usize {
        return Err(undeliverable(
            Reason::TooLarge,
            &format!("it has more than {PAYLOAD_BYTES_MAX} bytes as gob"),
        ));
    }
    Ok(payload)
}

fn write_answer(
    service: &Service,
    method: &Method,
    converter: Converter<'_>,
    value: Bytes,
) -> Result<Bytes, ConvertError> {
    answer::to_gob(
        service.contract.types(),
        &method.answer,
        converter.with_bytes_max(PAYLOAD_BYTES_MAX as usize),
        value,
    )
}

/// Counts a call that is rejected before it reaches `dispatch::call`.
pub(super) fn count_rejection(shared: &Shared, status: Status) -> Status {
    shared.counters.count_call(Some(status.code));
    status
}

/// Logs a failure, because GopherPipe's own client does not show error messages. The message is omitted,
/// because it may quote an argument.
fn log_failure(method: &str, status: &Status) {
    let (code, reason) = (status.code.name(), status.reason);
    tracing::debug!(target: "qmesh::gateway", method, code, reason, "a GopherPipe call failed");
}

async fn prepare(shared: &Shared, caller: &Caller, payload: Buffer) -> Result<Prepared, Status> {
    let refusal = |code, text: String| count_rejection(shared, Status::refusal(code, text));
    let no_envelope =
        |why: EnvelopeError| refusal(Code::InvalidArgument, format!("the frame has no envelope: {why}"));
    let stream = Stream::open(&payload).map_err(|why| no_envelope(why.into()))?;
    let Envelope { call_type, service, method, call_id, body } =
        Envelope::decode(&stream).map_err(no_envelope)?;
    if call_type != UNARY {
        let text =
            format!("this port serves unary calls (RPCType 1), and the call has the RPCType {call_type}");
        return Err(refusal(Code::Unimplemented, text));
    }
    let resolved = match &candidates(shared, caller, service, method)[..] {
        [] => positional::find(shared, caller, service, method).await,
        [only] => positional::find(shared, caller, only, method).await,
        [one, other, ..] => {
            let text = format!("{service} can mean {one} or {other}; write the whole name");
            Err(Status::refusal(Code::InvalidArgument, text))
        }
    };
    // `find` has already counted calls that the rules reject.
    let count = |status: Status| {
        if status.code == Code::PermissionDenied { status } else { count_rejection(shared, status) }
    };
    let resolved = resolved.map_err(count)?;
    let (contract, target_method) = (&resolved.service.contract, resolved.method());
    if target_method.upload || target_method.download {
        let text = format!(
            "{}/{} has a stream, and GopherPipe has only unary calls",
            contract.name(),
            target_method.name
        );
        return Err(refusal(Code::Unimplemented, text));
    }
    let signature = match &target_method.parameters.fields[..] {
        [list] if resolved.takes_all_arguments() => Signature::List(list),
        _ => Signature::Parameters(&target_method.parameters),
    };
    let arguments = arguments::to_json(contract.types(), signature, body, shared.limits.message_bytes_max);
    let arguments = arguments.map_err(|why| refusal(Code::InvalidArgument, why.to_string()))?;
    Ok(Prepared { resolved, arguments, service: service.to_owned(), method: method.to_owned(), call_id })
}

/// Returns the services that a short `name` (one without a dot) may refer to: those whose last segment is
/// `name`, with or without its `Service` suffix. Services that the rules hide from the caller are ignored.
/// The result is empty if `name` should be used as it is, because it has a dot or matches a service exactly.
fn candidates(shared: &Shared, caller: &Caller, name: &str, method: &str) -> Vec<String> {
    if name.contains('.') {
        return Vec::new();
    }
    let (directory, catalog) = (shared.node.directory().snapshot(), shared.catalog.snapshot());
    // Include the catalog, which retains a service for a few minutes, so that a restart does not redirect the
    // service's calls to a similarly named one.
    let known = directory.service_names().chain(catalog.iter().map(|service| service.contract.name()));
    let is_candidate = |known: &&str| {
        let last = known.rsplit('.').next();
        (last == Some(name) || last == name.strip_suffix("Service"))
            && shared.allows_named(caller, known, &method.to_snake_case())
    };
    let candidates: BTreeSet<_> = known.filter(is_candidate).collect();
    if candidates.contains(name) { Vec::new() } else { candidates.into_iter().map(str::to_owned).collect() }
}
