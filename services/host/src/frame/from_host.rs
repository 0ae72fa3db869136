//! Encodes the frames that the host sends.

use std::{collections::BTreeMap, time::Duration};

use qmesh::{Cause, Code, Failure, Reason};
use qmesh_ingress::failures::code_of;
use serde::Serialize;

use super::kind;
use crate::pack::{NIL, Writer};

/// The largest duration in a frame, in milliseconds. JavaScript decodes a larger integer as a `bigint`.
const MILLIS_MAX: u32 = u32::MAX;
/// The packages of 0.1.4 check these; remove with 0.1.6.
const FEATURES: [&str; 6] = ["workflows", "indexes", "schedules", "warm_up", "error_data", "commit_messages"];

/// Values are already encoded.
#[derive(Debug)]
pub(crate) enum HostFrame<'a> {
    Welcome {
        node: &'a str,
        frame_bytes_max: usize,
    },
    Invoke {
        id: u64,
        offer: u64,
        invocation: &'a Invocation<'a>,
    },
    Reply(u64, &'a [u8]),
    /// The reply of a method that returns a stream.
    Opened(u64),
    Error {
        id: u64,
        code: Code,
        message: &'a str,
        value: &'a [u8],
        is_internal: bool,
    },
    Failure(u64, &'a Failure),
    Cancel(u64),
    Item(u64, &'a [u8]),
    End(u64, Option<&'a Failure>),
    Credit(u64, usize),
    Ping,
    /// A ping that asks these offers to end their endless streams.
    Drain(&'a [u64]),
}

/// A call, a reminder or a message for a handler.
#[derive(Debug)]
pub(crate) struct Invocation<'a> {
    pub(crate) target: Target<'a>,
    pub(crate) context: InvocationContext<'a>,
    /// The version and the value of an entity's state.
    pub(crate) state: Option<(u32, &'a [u8])>,
    pub(crate) arguments: &'a [u8],
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum Target<'a> {
    Method(usize),
    Reminder(&'a str),
}

#[derive(Debug, Default)]
pub(crate) struct InvocationContext<'a> {
    pub(crate) caller: String,
    pub(crate) on_behalf_of: Option<String>,
    pub(crate) key: Option<&'a str>,
    pub(crate) remaining: Option<Duration>,
    pub(crate) traceparent: Option<String>,
    pub(crate) tracestate: Option<String>,
    pub(crate) metadata: Option<BTreeMap<&'a str, &'a str>>,
}

#[derive(Serialize)]
struct Welcome<'a> {
    node: &'a str,
    frame_bytes_max: usize,
    /// The packages of 0.1.4 send no `LOG` without this; remove with 0.1.6.
    logs: bool,
    features: &'a [&'a str],
}

impl HostFrame<'_> {
    /// Appends the frame with its length.
    pub(crate) fn append(&self, bytes: &mut Vec<u8>) {
        let start = bytes.len();
        bytes.extend([0; 4]);
        self.write(&mut Writer(bytes));
        let length = u32::try_from(bytes.len() - start - 4).expect("the size of converted values is limited");
        bytes[start..start + 4].copy_from_slice(&length.to_be_bytes());
    }

    fn write(&self, out: &mut Writer<'_>) {
        match *self {
            Self::Welcome { node, frame_bytes_max } => out
                .value(&(kind::WELCOME, Welcome { node, frame_bytes_max, logs: true, features: &FEATURES })),
            Self::Invoke { id, offer, invocation: Invocation { target, context, state, arguments } } => {
                out.array(7).value(&kind::INVOKE).value(&id).value(&offer).value(target);
                let InvocationContext {
                    caller,
                    on_behalf_of,
                    key,
                    remaining,
                    traceparent,
                    tracestate,
                    metadata,
                } = context;
                out.value(&(
                    caller,
                    on_behalf_of,
                    key,
                    remaining.map(millis),
                    traceparent,
                    tracestate,
                    metadata,
                ));
                match state {
                    Some((version, state)) => out.array(2).value(version).encoded(state),
                    None => out.encoded(&NIL),
                }
                .encoded(arguments)
            }
            Self::Reply(id, value) => {
                out.array(4).value(&kind::REPLY).value(&id).encoded(value).encoded(&NIL)
            }
            Self::Opened(id) => out.value(&(kind::REPLY, id, (), (), true)),
            Self::Error { id, code, message, value, is_internal } => {
                out.array(if is_internal { 7 } else { 6 })
                    .value(&kind::ERROR)
                    .value(&id)
                    .value(&code.number())
                    .value(message);
                out.encoded(value).encoded(&NIL);
                if is_internal { out.value(&true) } else { out }
            }
            Self::Failure(id, failure) => {
                let (outcome, reason, number, text) = describe(failure);
                let retry_after = failure.retry_after().map(millis);
                if is_internal(failure) {
                    out.value(&(kind::FAILURE, id, outcome, reason, number, text, retry_after, true))
                } else {
                    out.value(&(kind::FAILURE, id, outcome, reason, number, text, retry_after))
                }
            }
            Self::Cancel(id) => out.value(&(kind::CANCEL, id)),
            Self::Item(id, value) => out.array(3).value(&kind::ITEM).value(&id).encoded(value),
            Self::End(id, Some(failure)) if is_internal(failure) => {
                out.value(&(kind::END, id, code(failure), message(failure), true))
            }
            Self::End(id, failure) => out.value(&(kind::END, id, failure.map(code), failure.map(message))),
            Self::Credit(id, count) => out.value(&(kind::CREDIT, id, count)),
            Self::Ping => out.value(&(kind::PING,)),
            Self::Drain(offers) => out.value(&(kind::PING, offers)),
        };
    }
}

/// The outcome, the reason, the code and the message of a failure.
pub(crate) fn describe(failure: &Failure) -> (impl Serialize, impl Serialize, u32, String) {
    (failure.outcome().name(), failure.reason().name(), code(failure), message(failure))
}

fn code(failure: &Failure) -> u32 {
    let is_cancelled = failure.reason() == Reason::Cancelled && failure.code().is_none();
    if is_cancelled { Code::Cancelled } else { code_of(failure) }.number()
}

fn millis(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(MILLIS_MAX)
}

/// A failure with a code has a message that the service has written.
fn message(failure: &Failure) -> String {
    if failure.code().is_some() { failure.detail().to_owned() } else { failure.to_string() }
}

/// Whether that message must stay inside the mesh.
fn is_internal(failure: &Failure) -> bool {
    let cause = if failure.code().is_some() {
        failure.marked_cause()
    } else {
        Cause::of(failure, Some(code_of(failure)))
    };
    cause.is_some_and(Cause::is_internal)
}
