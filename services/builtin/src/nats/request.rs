//! Maps a NATS request for the subject `SERVICE.METHOD` to a call of that method, with JSON.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use heck::ToSnakeCase as _;
use qmesh::{
    CallError, Codec, Failure, Json, NodeRef, Outcome, Reason,
    calls::ServiceError,
    raw::{Meter, RawBody, RawError, RawRequest},
};
use qmesh_ingress::{
    Disclosure, Named,
    budget::{Account, ReplyMeter, Reservation, json_tree_bytes},
    headers, replicas,
};

use super::Shared;
use crate::topics::{PAYLOAD_BYTES_MAX, Parts};

/// The headers that tell a client that no subscriber got its request.
pub(super) const NO_RESPONDERS: &[u8] = b"NATS/1.0 503\r\n\r\n";

/// The error text of the mailbox service, whose instances expect their callers to follow redirects.
const MAILBOX_ERROR: &str = "the service answered with an error; mailbox.Mailbox is for nodes, so request \
    mailbox.Messages.send or another of its methods, which reach every mailbox";

/// Memory reserved for each request, apart from its arguments.
const REQUEST_OVERHEAD_BYTES: usize = 8 << 10;
/// Maximum timeout of a request. A longer one is shortened.
const REQUEST_TIMEOUT_MAX: Duration = Duration::from_mins(10);
/// Maximum header lines of a request. One with more is rejected.
const REQUEST_HEADERS_MAX: usize = 1024;

/// A call made on behalf of a client.
pub(super) struct Request {
    service: String,
    method: String,
    /// The arguments, with the memory for them and for their encoded copies.
    arguments: Result<(Json, Reservation), Failure>,
    reply_to: String,
    /// What the headers set, or their mistake.
    options: Result<RawRequest, String>,
}

/// The reply to a request.
pub(super) struct Reply {
    reply_to: String,
    headers: String,
    payload: String,
}

impl Request {
    /// Returns the call that a message requests, if it expects a reply and names a mesh service.
    pub(super) fn of(parts: Parts<'_>, node: &NodeRef, account: &Account) -> Option<Self> {
        let (service, method) = parts.topic.rsplit_once('.').filter(|_| !parts.reply_to.is_empty())?;
        node.directory().snapshot().endpoints(service).first()?;
        let text = if parts.payload.trim_ascii().is_empty() { b"{}" } else { parts.payload };
        let exact = if replicas::is_service(service) { replicas::check_exact(text) } else { Ok(()) };
        let exact = exact.map_err(|why| Failure::new(Outcome::NotSent, Reason::BadArguments, why));
        let arguments = exact.and_then(|()| parse(text, parts.headers.len(), account));
        // The node calls `say` for `Say`. The rules must see that name, or a capital would evade a denial.
        let is_capitalized = method.starts_with(|first: char| first.is_ascii_uppercase());
        Some(Self {
            service: service.to_owned(),
            method: if is_capitalized { method.to_snake_case() } else { method.to_owned() },
            arguments,
            reply_to: parts.reply_to.to_owned(),
            options: options(parts, node),
        })
    }

    /// Rejects the request without making a call.
    pub(super) fn refuse(self, why: &str) -> Reply {
        Reply::of(
            self.reply_to,
            &self.service,
            Err(Failure::new(Outcome::NotSent, Reason::Overloaded, why).into()),
        )
    }

    pub(super) async fn call(self, shared: Arc<Shared>, client: Named) -> Reply {
        let (node, claims, caller) = (&shared.node, client.claims(), client.caller);
        let allowed = self.arguments.and_then(|arguments| {
            shared.check_rules(&caller, &self.service, &self.method).map_err(|why| {
                node.report_refusal(&caller, &self.service, &self.method);
                Failure::new(Outcome::NotSent, Reason::Refused, why)
            })?;
            let options =
                self.options.map_err(|why| Failure::new(Outcome::NotSent, Reason::BadArguments, why))?;
            Ok((arguments, options))
        });
        let result = match allowed {
            Ok(((arguments, reservation), options)) => {
                let arguments = arguments.as_str().as_bytes().to_vec().into();
                let mut request = RawRequest { method: self.method.into(), arguments, ..options };
                replicas::add_claims(node, &self.service, claims.as_deref(), &mut request.metadata);
                let meter: Arc<dyn Meter> = Arc::new(ReplyMeter::new(reservation));
                let client = node.raw(&self.service, Codec::Json, &caller);
                match client.call_metered(request, Some(meter)).await {
                    Ok(answer) => match answer.body {
                        RawBody::Value(value) => read_reply(&value),
                        RawBody::Items(_) => unreachable!("the request asks for no stream"),
                    },
                    Err(RawError::Service(mut own)) => {
                        let cause = own.take_cause();
                        let shown = Disclosure::of(node).marked_value(cause, own.code, &own.text, own.value);
                        read_reply(shown.as_deref().unwrap_or(b"null"))
                            .and_then(|error| Err(CallError::Service(ServiceError(error))))
                    }
                    Err(RawError::Failed(failure)) => Err(Disclosure::of(node).failure(failure).into()),
                }
            }
            Err(failure) => Err(failure.into()),
        };
        Reply::of(self.reply_to, &self.service, result)
    }
}

/// Reads the same headers as the gateway.
fn options(parts: Parts<'_>, node: &NodeRef) -> Result<RawRequest, String> {
    if parts.fields().count() > REQUEST_HEADERS_MAX {
        return Err(format!("a request may have at most {REQUEST_HEADERS_MAX} headers"));
    }
    let (mut request, mut fields) = (RawRequest::default(), BTreeMap::<_, Vec<_>>::new());
    for (name, value) in parts.fields() {
        fields.entry(name.to_ascii_lowercase()).or_default().push(value);
    }
    for (name, values) in fields {
        headers::apply(&mut request, &name, || Some(values.join(",")))?;
    }
    headers::trim(node, &mut request.metadata)?;
    request.timeout = request.timeout.map(|timeout| timeout.min(REQUEST_TIMEOUT_MAX));
    Ok(request)
}

fn read_reply(json: &[u8]) -> Result<Json, CallError<ServiceError<Json>>> {
    serde_json::from_slice(json).map_err(|error| {
        let text = format!("the service ran, but its answer is not JSON: {error}");
        Failure::new(Outcome::Unknown, Reason::BadReply, text).into()
    })
}

fn parse(text: &[u8], header_bytes: usize, account: &Account) -> Result<(Json, Reservation), Failure> {
    let reservation = account
        .reserve(REQUEST_OVERHEAD_BYTES + header_bytes + json_tree_bytes(text) + 2 * text.len())
        .map_err(|why| Failure::new(Outcome::NotExecuted, why.reason(), why.to_string()))?;
    let not_json = |error| {
        Failure::new(Outcome::NotSent, Reason::BadArguments, format!("the arguments are not JSON: {error}"))
    };
    Ok((serde_json::from_slice(text).map_err(not_json)?, reservation))
}

impl Reply {
    /// Builds the reply from a call's result. Errors use the standard error headers of NATS services.
    fn of(reply_to: String, service: &str, result: Result<Json, CallError<ServiceError<Json>>>) -> Self {
        let error = |code: u16, text: &str| {
            let text: String = text.chars().filter(|character| !character.is_control()).take(1024).collect();
            format!("NATS/1.0\r\nNats-Service-Error-Code: {code}\r\nNats-Service-Error: {text}\r\n\r\n")
        };
        let (headers, payload) = match result {
            Ok(value) => (String::new(), value.to_string()),
            Err(CallError::Service(ServiceError(service_error))) => {
                let text = if service == "mailbox.Mailbox" {
                    MAILBOX_ERROR
                } else {
                    "the service answered with an error"
                };
                (error(422, text), service_error.to_string())
            }
            Err(CallError::Failed(failure)) => (
                error(code(&failure), &failure.to_string()),
                serde_json::json!({ "failure": failure }).to_string(),
            ),
        };
        if headers.len() + payload.len() > PAYLOAD_BYTES_MAX {
            let too_large =
                Failure::new(Outcome::Unknown, Reason::TooLarge, "the reply exceeds the limit of 1 MiB");
            return Self::of(reply_to, service, Err(too_large.into()));
        }
        Self { reply_to, headers, payload }
    }

    pub(super) fn parts(&self) -> Parts<'_> {
        Parts {
            topic: &self.reply_to,
            reply_to: "",
            headers: self.headers.as_bytes(),
            payload: self.payload.as_bytes(),
        }
    }
}

/// Maps a failure to an error code. Only 500 means that the call may have run.
fn code(failure: &Failure) -> u16 {
    match failure.reason() {
        _ if failure.outcome() == Outcome::Unknown => 500,
        _ if failure.retry_after().is_some() => 429,
        Reason::BadArguments | Reason::TooLarge => 400,
        Reason::Refused => 403,
        Reason::UnknownMethod => 404,
        _ => 503,
    }
}
