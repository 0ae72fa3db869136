//! Decodes and classifies replies. A caller that knows the error type derives the error's code from the
//! decoded error, so the service need not send the code.

use crate::{
    call::{Failure, Reason, raw::Assessment},
    client::balance::AnswerKind,
    codec::{BadArguments, Codec},
    contract::{Code, Status},
    node::attachments::TOKEN_KEY,
    service::{CallResult, Contract, Form, Forms, RawReply, Returns},
    wire::{frame::status, notes},
};

/// Reads the code of the service's error in a reply.
pub(crate) type Classify<'a> = &'a (dyn Fn(Codec, &RawReply) -> Option<Code> + Sync);

/// Classifies a decoded reply.
#[inline]
pub(crate) fn of_result<C: Contract, T, E: 'static>(answer: &Result<T, E>) -> AnswerKind {
    answer.as_ref().map_or_else(|error| AnswerKind::Error(C::error_code(error)), |_| AnswerKind::Value)
}

/// Classifies an encoded reply. `code` is asked only about the service's errors.
#[inline]
pub(crate) fn kind(reply: &RawReply, code: impl FnOnce(&RawReply) -> Option<Code>) -> AnswerKind {
    if status::is_value(reply.status) { AnswerKind::Value } else { AnswerKind::Error(code(reply)) }
}

/// The code of an error of the contract `C`.
pub(crate) fn typed<C: Contract, E>(error: Form<E>, codec: Codec, reply: &RawReply) -> Option<Code> {
    C::error_code(&error.read(codec, &reply.body).ok()?)
}

/// The code of an error, without a contract. If the reply has response metadata (the `NOTED` flag,
/// "notes" in the wire protocol), the error's code is read from that metadata. Otherwise the error is decoded
/// as a [`Status`].
pub(crate) fn untyped(codec: Codec, reply: &RawReply) -> Option<Code> {
    if reply.status & status::NOTED == 0 {
        // Most Protobuf messages of other types decode as a status with the code `Unknown`.
        let code = codec.decode::<Status>(&reply.body).ok().map(|status| status.code);
        code.filter(|code| codec != Codec::Protobuf || *code != Code::Unknown)
    } else {
        notes::take(&mut reply.body.clone()).ok()?.code
    }
}

/// What the headers of a reply tell the runtime.
#[derive(Debug, Default)]
pub(crate) struct ReplyMarks {
    /// The token of the attached stream.
    pub(crate) attachment: Option<String>,
    pub(crate) assessment: Option<Assessment>,
}

/// Returns `None` for a reply without headers.
pub(crate) fn marks(reply: &RawReply) -> Option<ReplyMarks> {
    let mut body = (reply.status & status::NOTED != 0).then(|| reply.body.clone())?;
    let mut marks = ReplyMarks::default();
    for (key, value) in notes::take(&mut body).ok()?.metadata.headers {
        match &*key {
            TOKEN_KEY => marks.attachment = Some(value),
            Assessment::HEADER => marks.assessment = Some(Assessment::decode(&value)),
            _ => {}
        }
    }
    Some(marks)
}

pub(crate) fn decode<R: Returns>((value, error): Forms<R>, codec: Codec, raw: &RawReply) -> CallResult<R> {
    match raw.status {
        status::VALUE => value.read(codec, &raw.body).map(Ok).map_err(unreadable),
        _ => error.read(codec, &raw.body).map(Err).map_err(|why| unreadable_error(why, codec, raw)),
    }
}

/// The failure for a service error that does not match the expected type. An untyped method fails with a
/// string regardless of the caller's contract, so the failure quotes that string.
#[cold]
pub(crate) fn unreadable_error(why: BadArguments, codec: Codec, raw: &RawReply) -> Failure {
    match codec.decode::<String>(&raw.body) {
        Ok(text) => {
            Failure::unknown(Reason::BadReply, format!("the service answered with the error {text:?}"))
        }
        Err(_no_text) => unreadable(why),
    }
}

/// The failure for a call that ran, but whose reply does not match the expected type.
#[expect(clippy::needless_pass_by_value, reason = "`map_err` hands over the error itself")]
pub(crate) fn unreadable(error: BadArguments) -> Failure {
    let detail = format!("the service ran, but its answer cannot be read: {error}");
    Failure::unknown(Reason::BadReply, detail)
}
