//! The serving end of a streaming call, which has its own channel.

use std::{future::ready, sync::Arc, time::Duration};

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::future::Either;
use prost::Message;
use qmesh_transport::{ChannelWriter, ResetCode};
use tokio::{sync::oneshot, time::Instant};

use crate::{
    call::{CancelOnDrop, Failure, meter::StreamDirection},
    config::deadline_after,
    limit::Limit,
    service::{
        CallScope, Conditions, Endpoint, Envelope, Ports, RawStreamReply, ServedStream, Settled,
        SettledStream, Withdrawal,
        access::rights::AgreedMethod,
        incoming::calls::{Agreed, AgreedCall, ServedChannel},
        put_reply_head,
    },
    wire::{
        failure_code,
        frame::{self, Chunk, FrameError, Frames, RawFrame, kind, status},
        head::Head,
        items::{self, Incoming, ReadReporter, StreamReader, Throttle},
        unread::Unread,
    },
};

/// Maximum time that a streaming call without a deadline waits for a slot. After it, the call is *not
/// executed*.
pub(crate) const SLOT_WAIT_MAX: Duration = Duration::from_secs(10);

/// Serves the call at the start of `chunk` until its streams have finished.
///
/// # Errors
/// The caller broke the protocol.
pub(crate) async fn run(
    endpoint: Arc<Endpoint>,
    mut channel: ServedChannel,
    chunk: Chunk,
) -> Result<(), FrameError> {
    // Boxed because this future is large, and would otherwise inflate the more common channels of plain calls.
    let ended = Box::pin(serve(endpoint, &mut channel, chunk)).await;
    ended.inspect_err(|error| {
        channel.frames.stop(error.reset_code());
        channel.writer.reset(error.reset_code());
    })
}

async fn serve(
    endpoint: Arc<Endpoint>,
    channel: &mut ServedChannel,
    mut chunk: Chunk,
) -> Result<(), FrameError> {
    let ServedChannel { link, frames, writer, caller, guest, agreed } = channel;
    let ReceivedCall { method, head, remaining, arguments } = take_call(&mut chunk, agreed)?;
    let deadline = remaining.map(|remaining| deadline_after(Instant::now(), remaining));
    let conditions = Conditions { deadline, cancel: Some(Arc::default()), head };
    let _streams = link.add_streaming_call();
    let (core, number) = (&endpoint.core, method.number);
    let (service, name) = (core.name.to_string().into(), core.method_name(number));
    let stream = ServedStream { service, method: name.into(), caller: caller.clone() };
    let drain_guard = endpoint.core.host.drain().track(Some(stream));
    // Tracks the responses that the caller has not read yet.
    let unread = link.unread(&agreed.limits);
    // This guard cancels the call no matter how the channel closes.
    let _cancelled = CancelOnDrop(conditions.cancel.clone());
    let (to, answer) = oneshot::channel();
    let codec = agreed.codec;
    // `Ports` connects the call's reply and streams to this channel.
    let mut ports = Ports::new(codec, agreed.limits.message_bytes_max, to)
        .with_response_metadata(&conditions.head.labels);
    let (caller, guest) = (caller.clone(), guest.clone());
    let scope = Arc::new(CallScope { caller, guest, core: Arc::clone(&endpoint.core), replies: None });
    // Aborts the call if the policies revoke its permission.
    let withdrawal = Withdrawal::new(&scope, &agreed.rights, method.number, name);
    let decoded = scope.admit(method, &conditions.head.labels).and_then(|()| {
        let arguments = agreed.arguments(number, &arguments);
        let call = arguments.and_then(|bytes| core.decode_stream(number, codec, &bytes, &mut ports));
        call.map_err(|error| core.unreadable(number, &error))
    });
    let incoming = ports.incoming.take().map(|items| report_reads(items, &conditions.head, frames));
    let (is_refused, trace) = (decoded.is_err(), conditions.head.trace.clone());
    let stream_slots = link.stream_slots(core.host.limiter(Limit::SessionStreams));
    let mut stream_slot = None;
    let admitted = match decoded {
        Ok(call) => {
            let admission = async {
                stream_slot = Some(stream_slots.take().await?);
                admit(&endpoint, deadline, &unread).await
            };
            let admitted = StreamReader::new(frames, &chunk).wait_for(admission).await;
            admitted.map(|()| Envelope::new(call, method.number, conditions))
        }
        Err(failure) => Err(failure),
    };
    let answer = match admitted {
        Ok(envelope) => {
            let answer = endpoint.run(&scope, envelope, answer, Instant::now());
            Either::Left(withdrawal.answer_unless_revoked(answer))
        }
        Err(failure) => {
            scope.observe_refusal(method.number, Instant::now(), &trace, &failure);
            Either::Right(ready(Settled::without_retries(Err(failure))))
        }
    };
    chunk.release();
    drop(ports);
    let pace = link.stream_pace(&agreed.limits);
    let throttle = Throttle::new(frames, pace.as_deref());
    let interrupted = || withdrawal.revoked_or_drained(&drain_guard);
    let receiving = async {
        match incoming {
            Some(items) => items::receive(chunk, frames, items, interrupted()).await,
            // Discard the stream, which the caller may send before it learns that the call was rejected.
            None if is_refused => {
                frames.stop(ResetCode::DROPPED);
                Ok(())
            }
            None => items::expect_end(chunk, frames).await,
        }
    };
    let streams =
        run_both_directions(receiving, send_response(answer, &unread, writer, throttle, interrupted()));
    tokio::select! {
        // Poll the streams first: a stream that detects the closed session itself reports the failure to its
        // other end.
        biased;
        ended = streams => ended,
        // Watch the session too, because a stream that is waiting for the service does not detect that the
        // session closed.
        _ = link.session().closed() => Ok(()),
    }
}

/// Lets the handler's progress in an upload be reported to the caller, if the caller has a meter.
fn report_reads(items: Incoming, head: &Head, frames: &Frames) -> Incoming {
    match (head.labels.response_metadata(), &frames.credit) {
        (Some(buffer), Some(credit)) if buffer.has_remote_meter => {
            items.metered(Some(Arc::new(ReadReporter::new(credit.clone()))), StreamDirection::Upload)
        }
        _ => items,
    }
}

/// Runs both directions of a call until they have finished. `responding` resolves to whether the response was
/// sent.
async fn run_both_directions(
    receiving: impl Future<Output = Result<(), FrameError>>,
    responding: impl Future<Output = bool>,
) -> Result<(), FrameError> {
    tokio::pin!(receiving, responding);
    let has_responded = tokio::select! {
        biased;
        ended = &mut receiving => {
            ended?;
            responding.await;
            return Ok(());
        }
        has_responded = &mut responding => has_responded,
    };
    // If the response was sent, keep receiving, because the handler may still read the rest of the caller's
    // stream. Otherwise the caller has abandoned the call.
    if has_responded { receiving.await } else { Ok(()) }
}

/// Takes a slot for the call.
async fn admit(endpoint: &Endpoint, deadline: Option<Instant>, unread: &Unread) -> Result<(), Failure> {
    if unread.is_full() {
        return Err(unread.call_refused());
    }
    let now = Instant::now();
    endpoint.inbox.admit(deadline.unwrap_or(now + SLOT_WAIT_MAX), now).await
}

/// A streaming call as decoded from the first frame of its channel.
struct ReceivedCall {
    method: AgreedMethod,
    head: Head,
    /// The time until the deadline, if the call has one.
    remaining: Option<Duration>,
    arguments: Bytes,
}

fn take_call(chunk: &mut Chunk, agreed: &Agreed) -> Result<ReceivedCall, FrameError> {
    let Some(RawFrame { kind: kind::STREAM, payload }) = chunk.next() else {
        return Err(FrameError::Malformed(kind::STREAM));
    };
    let end = payload.end;
    let mut bytes = &chunk.bytes[payload];
    let AgreedCall { method, head } = agreed.take_call(&mut bytes, kind::STREAM)?;
    let remaining = frame::take_varint(&mut bytes, kind::STREAM)?;
    let remaining = (remaining > 0).then(|| Duration::from_millis(remaining));
    Ok(ReceivedCall { method, head, remaining, arguments: chunk.bytes.slice(end - bytes.len()..end) })
}

/// Sends the response and the stream that follows it. Returns `false` if the caller abandoned the call before
/// the response.
async fn send_response(
    answer: impl Future<Output = SettledStream>,
    unread: &Unread,
    writer: &mut ChannelWriter,
    throttle: Throttle<'_>,
    abort: impl Future<Output = Failure>,
) -> bool {
    let mut answer = tokio::select! {
        biased;
        answer = answer => answer,
        _ = writer.stopped() => return false,
    };
    if let Ok(RawStreamReply { body, .. }) = &answer.result
        && !unread.fits(body.len())
    {
        answer.result = Err(unread.answer_dropped(body.len()));
    }
    let reply = encode_reply(&answer);
    let unread_reply = unread.hold(reply.len());
    if writer.write_all(reply).await.is_err() {
        return false;
    }
    drop(unread_reply);
    let is_complete = match answer.result {
        Ok(RawStreamReply { items: Some(items), .. }) => {
            items::send(items, writer, throttle, abort).await.is_ok()
        }
        _ => true,
    };
    if is_complete {
        // Wait until the peer has the whole stream, so that the session stays open until then. `finish` fails
        // only if the session has closed.
        if writer.finish().is_ok() {
            writer.delivered().await;
        }
    } else {
        // Reset the channel. Otherwise the aborted stream would look complete while the caller's own stream
        // continues.
        writer.reset(ResetCode::DROPPED);
    }
    true
}

/// Encodes the frame of a response.
fn encode_reply(answer: &SettledStream) -> Bytes {
    let mut buffer = BytesMut::new();
    frame::put(&mut buffer, kind::REPLY, |buffer| {
        // The channel has only one call, so the call id is 0. The reported queueing time is also 0, because
        // callers use it only to balance plain calls.
        frame::put_varint(buffer, 0);
        match &answer.result {
            Ok(RawStreamReply { status, body, .. }) => {
                put_reply_head(buffer, *status, 0, answer.report);
                buffer.put_slice(body);
            }
            Err(failure) => {
                put_reply_head(buffer, status::FAILURE, 0, answer.report);
                failure_code::to_wire(failure).encode_raw(buffer);
            }
        }
    });
    buffer.freeze()
}
