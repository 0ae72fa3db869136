//! Reply handles, which deliver a response as a value to a local caller, or as bytes to another process.
//!
//! A reply that is dropped without a response reports a failure: *not executed* if the handler never started,
//! otherwise *unknown*.

use std::{sync::Arc, thread};

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::{
    call::{
        Failure, Labels, Reason,
        inherited::{self, HandlerReport},
        notes::ResponseMetadataBuffer,
        overrun,
    },
    codec::{Codec, EncodeError},
    layer::LayeredAnswer,
    service::{Form, Replies},
    wire::{
        failure_code,
        frame::{self, FrameError, kind, status},
        messages::WireFailure,
        notes,
    },
};

/// The error type of a method that cannot fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Never {}

/// The result of a finished call.
#[derive(Debug)]
pub(crate) struct Settled<T> {
    /// The response, or the failure.
    pub(crate) result: Result<T, Failure>,
    pub(crate) report: HandlerReport,
}

/// The result that a caller in this process receives.
pub(crate) type LocalAnswer<T, E> = Settled<Result<T, E>>;

/// The handle for responding to one call.
#[derive(Debug)]
pub struct Reply<T, E> {
    /// `None` once the response is sent.
    target: Option<ReplyTarget<T, E>>,
    /// Whether the handler has started.
    has_begun: bool,
}

#[derive(Debug)]
enum ReplyTarget<T, E> {
    Local(oneshot::Sender<LocalAnswer<T, E>>),
    Wire(Responder, Codec),
}

/// Sends the response to a call that arrived as bytes.
#[derive(Debug)]
pub struct Responder(ResponderTarget);

#[derive(Debug)]
enum ResponderTarget {
    /// The channel on which the call arrived, and the call's id on it.
    Channel(Arc<Replies>, u32),
    /// For calls without a channel, and for responses that pass through layers before the channel.
    Single(oneshot::Sender<Settled<RawReply>>),
    /// For a caller that requested response metadata.
    WithMetadata(Box<MetadataResponder>),
}

#[derive(Debug)]
struct MetadataResponder {
    responder: Responder,
    response_metadata: Arc<ResponseMetadataBuffer>,
}

/// A response in its wire form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RawReply {
    pub(crate) status: u8,
    pub(crate) body: Bytes,
}

impl<T> Settled<T> {
    /// The result of a call that used no retries.
    pub(crate) const fn without_retries(result: Result<T, Failure>) -> Self {
        Self { result, report: HandlerReport::NONE }
    }
}

impl RawReply {
    /// Reads the status and the body of a reply. The inner error is the failure that the reply
    /// reports.
    ///
    /// # Errors
    /// The reply breaks the protocol.
    #[inline]
    pub(crate) fn read(status: u8, body: Bytes) -> Result<Result<Self, Failure>, FrameError> {
        match status {
            status::VALUE | status::SERVICE_ERROR => Ok(Ok(Self { status, body })),
            status::FAILURE => {
                let wire =
                    WireFailure::decode(body).map_err(|_malformed| FrameError::Malformed(kind::REPLY))?;
                Ok(Err(failure_code::from_wire(wire)))
            }
            // The `NOTED` flag means that the body starts with response metadata.
            _ if matches!(status ^ status::NOTED, status::VALUE | status::SERVICE_ERROR) => {
                Ok(Ok(Self { status, body }))
            }
            _ => Err(FrameError::Malformed(kind::REPLY)),
        }
    }

    /// Encodes `value` as the response.
    pub(crate) fn of(codec: Codec, value: &impl Serialize) -> Result<Self, Failure> {
        Ok(Self { status: status::VALUE, body: codec.encode(value)?.into() })
    }
}

impl LayeredAnswer for RawReply {
    fn is_service_error(&self) -> bool {
        !status::is_value(self.status)
    }
}

impl<T, E> Reply<T, E> {
    pub(crate) fn local(caller: oneshot::Sender<LocalAnswer<T, E>>) -> Self {
        Self { target: Some(ReplyTarget::Local(caller)), has_begun: false }
    }
}

impl<T: 'static, E: 'static> Reply<T, E> {
    /// The reply to a call that came over the wire.
    #[must_use]
    pub fn wire(responder: Responder, codec: Codec) -> Self {
        Self { target: Some(ReplyTarget::Wire(responder, codec)), has_begun: false }
    }

    /// Marks the handler as started. If the reply is dropped after that, the outcome is *unknown*.
    #[must_use]
    pub const fn begin(mut self) -> Self {
        self.has_begun = true;
        self
    }

    /// Responds with the handler's result. The two `Form`s contain the functions that encode the value and
    /// the error.
    pub fn answer(mut self, answer: Result<T, E>, (value, error): (Form<T>, Form<E>)) {
        if let Some(failure) = inherited::misuse() {
            return self.answer_with_failure(failure);
        }
        // Record the result in the state of the current handler, for telemetry.
        inherited::answered(answer.is_ok());
        if let Err(own) = &answer {
            error.check_for_uncaught(own);
        }
        let Some(ReplyTarget::Wire(_, codec)) = self.target else {
            if let Some(ReplyTarget::Local(caller)) = self.target.take() {
                // Ignore a send error, since the caller may be gone.
                drop(caller.send(Settled { result: Ok(answer), report: inherited::report() }));
            }
            return;
        };
        // Take the target only after encoding, so that `Drop` still reports a failure if `Serialize` panics.
        let mut send = |status, body: &[u8]| {
            if let Some(ReplyTarget::Wire(responder, _)) = self.target.take() {
                responder.send(status, body, inherited::report());
            }
        };
        let sent = match &answer {
            Ok(answer) => value.write(codec, answer, &mut |body| send(status::VALUE, body)),
            Err(answer) => error.write(codec, answer, &mut |body| send(status::SERVICE_ERROR, body)),
        };
        if let Err(error) = sent {
            self.answer_with_failure(not_encodable(&error));
        }
    }
}

impl<T, E> Reply<T, E> {
    /// Reports why the call will not run.
    pub fn refuse(mut self, failure: Failure) {
        self.fail(failure, HandlerReport::NONE);
    }

    /// Sends the encoded response to `to` instead, and returns its earlier destination.
    pub(crate) fn redirect(&mut self, to: Responder) -> Responder {
        let Some(ReplyTarget::Wire(responder, _)) = &mut self.target else {
            unreachable!("a raw call arrives as bytes")
        };
        std::mem::replace(responder, to)
    }

    /// Responds with a failure that the handler reported.
    pub(crate) fn answer_with_failure(mut self, failure: Failure) {
        inherited::answered_with_failure(&failure);
        self.fail(failure, inherited::report());
    }

    fn fail(&mut self, failure: Failure, report: HandlerReport) {
        match self.target.take() {
            Some(ReplyTarget::Local(caller)) => {
                drop(caller.send(Settled { result: Err(failure), report }));
            }
            Some(ReplyTarget::Wire(responder, _)) => responder.fail(failure, report),
            None => {}
        }
    }
}

impl<T, E> Drop for Reply<T, E> {
    fn drop(&mut self) {
        if self.target.is_none() {
            return;
        }
        self.fail(unanswered(self.has_begun), report_of_dropped(self.has_begun));
    }
}

/// The report of a dropped handler, which is empty if it never started. `inherited::report`
/// returns that of the handler that is being polled. It must not be used for a handler that never
/// started, because such a handler may be dropped while a different one is polled.
pub(crate) fn report_of_dropped(has_begun: bool) -> HandlerReport {
    if has_begun { inherited::report() } else { HandlerReport::NONE }
}

/// The failure that a reply reports if it is dropped without a response.
pub(crate) fn unanswered(has_begun: bool) -> Failure {
    match (has_begun, thread::panicking()) {
        (true, true) => Failure::unknown(Reason::Panicked, "the handler panicked"),
        (true, false) => match overrun::reason() {
            Some(why) => Failure::unknown(Reason::Panicked, why),
            None => Failure::unknown(Reason::Cancelled, "the handler was dropped before it responded"),
        },
        (false, _) => {
            Failure::not_executed(Reason::Unavailable, "the service stopped before the call started")
        }
    }
}

/// The failure of a call whose handler ran, but whose response cannot be encoded.
pub(crate) fn not_encodable(error: &EncodeError) -> Failure {
    let detail = format!("the handler ran, but its answer cannot be encoded: {error}");
    Failure::unknown(Reason::BadReply, detail)
}

/// The failure of a call whose handler ran, but whose response exceeds the size limit.
pub(crate) fn too_large(length: usize, limit: usize) -> Failure {
    let detail = format!("the handler ran, but its answer is {length} bytes; the limit is {limit}");
    Failure::unknown(Reason::TooLarge, detail)
}

// === impl Responder ===

impl Responder {
    /// Creates a responder for the call with this id on a channel.
    pub(crate) const fn call(replies: Arc<Replies>, call: u32) -> Self {
        Self(ResponderTarget::Channel(replies, call))
    }

    /// Creates a responder for a call without a channel.
    pub(crate) const fn single(caller: oneshot::Sender<Settled<RawReply>>) -> Self {
        Self(ResponderTarget::Single(caller))
    }

    /// Includes the response metadata in the response, if `labels` requests it.
    #[inline]
    pub(crate) fn with_response_metadata(self, labels: &Labels) -> Self {
        match labels.response_metadata() {
            None => self,
            Some(response_metadata) => self.with_metadata_buffer(response_metadata),
        }
    }

    #[cold]
    fn with_metadata_buffer(self, response_metadata: &Arc<ResponseMetadataBuffer>) -> Self {
        Self(ResponderTarget::WithMetadata(Box::new(MetadataResponder {
            responder: self,
            response_metadata: Arc::clone(response_metadata),
        })))
    }

    /// Sends a result that was produced earlier.
    pub(crate) fn settle(self, Settled { result, report }: Settled<RawReply>) {
        match result {
            Ok(RawReply { status, body }) => self.send(status, &body, report),
            Err(failure) => self.fail(failure, report),
        }
    }

    fn send(self, status: u8, body: &[u8], report: HandlerReport) {
        match self.0 {
            ResponderTarget::Channel(replies, call) => replies.send_answer(call, status, body, report),
            // Ignore a send error, since the caller may be gone.
            ResponderTarget::Single(caller) => {
                let reply = RawReply { status, body: Bytes::copy_from_slice(body) };
                drop(caller.send(Settled { result: Ok(reply), report }));
            }
            ResponderTarget::WithMetadata(inner) => inner.send(status, body, report),
        }
    }

    fn fail(self, failure: Failure, report: HandlerReport) {
        match self.0 {
            ResponderTarget::Channel(replies, call) => replies.send_failure(call, &failure, report),
            ResponderTarget::Single(caller) => {
                drop(caller.send(Settled { result: Err(failure), report }));
            }
            ResponderTarget::WithMetadata(inner) => {
                // Clear the buffer, because the next attempt on this node reuses it.
                drop(inner.response_metadata.take());
                inner.responder.fail(failure, report);
            }
        }
    }
}

impl MetadataResponder {
    #[cold]
    #[inline(never)]
    fn send(self, status: u8, body: &[u8], report: HandlerReport) {
        let written = self.response_metadata.take_for_reply(report);
        let body = if self.response_metadata.admit_reply(body.len()) { body } else { &[] };
        match written {
            Some(written) => self.responder.send(status | status::NOTED, &notes::put(*written, body), report),
            None => self.responder.send(status, body, report),
        }
    }
}

/// Appends the fields that follow the call id in a reply: the status, the service's queue age, and the
/// report, if any.
pub(crate) fn put_reply_head(buffer: &mut BytesMut, status: u8, queue_age: u8, report: HandlerReport) {
    if report == HandlerReport::NONE {
        return buffer.put_slice(&[status, queue_age]);
    }
    buffer.put_slice(&[status | status::SPENT, queue_age]);
    frame::put_varint(buffer, report.retries_spent.into());
    if report.is_uncaught {
        // The protocol marks an uncaught error by a padded varint, which has the same value.
        let last = buffer.len() - 1;
        buffer[last] |= 0x80;
        buffer.put_u8(0);
    }
}
