//! The calling end of a call with streams, which has a channel of its own.

use std::{future::pending, sync::Arc};

use bytes::{BufMut, Bytes, BytesMut};
use qmesh_transport::{ChannelWriter, ResetCode};
use tokio::{sync::oneshot, time::Instant};

use crate::{
    call::{Failure, notes::ResponseMetadataBuffer},
    client::outgoing::calls::{AttemptResult, take_report},
    service::RawReply,
    time::duration::millis,
    wire::{
        channel_end,
        frame::{self, Chunk, FrameError, Frames, RawFrame, kind, status},
        head::Head,
        items::{self, Incoming, Outgoing, Throttle},
        messages::Opened,
        stream_pace::StreamPace,
    },
};

/// A call with streams whose channel is open.
pub(crate) struct StreamCaller {
    pub(crate) frames: Frames,
    pub(crate) writer: ChannelWriter,
    /// The pacer that slows the session's streams in favour of calls, if any.
    pub(crate) pace: Option<Arc<StreamPace>>,
    /// The stream that the caller sends, if any.
    pub(crate) outgoing: Option<Box<dyn Outgoing>>,
    /// The destination of the stream that the service sends, if any.
    pub(crate) incoming: Option<Incoming>,
    /// Passes the service's reply to the caller.
    pub(crate) answer: oneshot::Sender<AttemptResult>,
    /// For a raw call, the buffer that holds its meter.
    pub(crate) response: Option<Arc<ResponseMetadataBuffer>>,
}

/// The reply to a call with streams, and the frames that came with it.
pub(crate) struct FirstReply {
    pub(crate) attempt: AttemptResult,
    pub(crate) rest: Chunk,
}

/// Encodes the frame that starts the call on an open channel. The service must reply by `deadline`, if set.
pub(crate) fn begin(opened: &Opened, head: &Head, deadline: Option<Instant>, arguments: &[u8]) -> Bytes {
    let remaining = deadline.map_or(0, |at| millis(at.saturating_duration_since(Instant::now())).max(1));
    let mut buffer = BytesMut::new();
    frame::put(&mut buffer, kind::STREAM, |buffer| {
        head.put(buffer, 0, opened.metadata_bytes_max);
        frame::put_varint(buffer, remaining);
        buffer.put_slice(arguments);
    });
    buffer.freeze()
}

impl StreamCaller {
    /// Sends the call, and runs it until its streams have ended.
    pub(crate) async fn run(self, begin: Bytes) {
        let Self { mut frames, mut writer, pace, outgoing, incoming, mut answer, response } = self;
        let throttle = Throttle::new(&frames, pace.as_deref());
        let sending = async {
            if writer.write_all(begin).await.is_err() {
                return;
            }
            let is_complete = match outgoing {
                Some(items) => items::send(items, &mut writer, throttle, pending()).await.is_ok(),
                None => true,
            };
            // `finish` fails only if the session has closed. Otherwise wait for delivery, to keep the session
            // open until the peer has the whole stream.
            if is_complete && writer.finish().is_ok() {
                writer.delivered().await;
            }
        };
        // Returns whether the call continues, in which case its upload must be completed.
        let receiving = async {
            let first = tokio::select! {
                biased;
                first = first_reply(&mut frames) => first,
                // The caller has dropped the call.
                () = answer.closed() => {
                    frames.stop(ResetCode::CANCELLED);
                    return false;
                }
            };
            match first {
                Ok(FirstReply { attempt: AttemptResult { result: Ok(mut reply), report }, rest }) => {
                    if response.is_some_and(|response| !response.admit_reply(reply.body.len())) {
                        reply.body = Bytes::new();
                    }
                    let is_value = status::is_value(reply.status);
                    let is_wanted = answer.send(AttemptResult { result: Ok(reply), report }).is_ok();
                    if let Some(items) = incoming.filter(|_| is_value && is_wanted)
                        // `receive` has already passed the failure to the stream's receiver, so only stop the
                        // channel.
                        && let Err(broken) = items::receive(rest, &mut frames, items, pending()).await
                    {
                        frames.stop(broken.reset_code());
                    }
                    is_wanted
                }
                failed => {
                    frames.stop(ResetCode::CANCELLED);
                    drop(answer.send(failed.map_or_else(AttemptResult::none, |first| first.attempt)));
                    false
                }
            }
        };
        tokio::pin!(sending, receiving);
        tokio::select! {
            // Poll sending first, so that if the session has closed, the upload fails before the reply does.
            biased;
            () = &mut sending => drop(receiving.await),
            // A failed or dropped call abandons its upload.
            continues = &mut receiving => if continues { sending.await },
        }
    }
}

/// Reads the reply. Also returns the frames that arrived with it.
pub(crate) async fn first_reply(frames: &mut Frames) -> Result<FirstReply, Failure> {
    let chunk = match frames.next().await {
        Ok(Some(chunk)) => chunk,
        Ok(None) => {
            return Err(channel_end::connection_lost("the peer closed the channel without a reply"));
        }
        Err(error) => {
            frames.stop(error.reset_code());
            return Err(channel_end::from_read_error(&error));
        }
    };
    read_reply(chunk)
}

/// Reads the reply, which is the first frame in `chunk`.
pub(crate) fn read_reply(mut chunk: Chunk) -> Result<FirstReply, Failure> {
    let broken = || channel_end::connection_lost(FrameError::Malformed(kind::REPLY));
    let Some(RawFrame { kind: kind::REPLY, payload }) = chunk.next() else { return Err(broken()) };
    let end = payload.end;
    let mut bytes = &chunk.bytes[payload];
    let head = frame::take_varint(&mut bytes, kind::REPLY)
        .and_then(|_call| frame::take_u8(&mut bytes, kind::REPLY))
        .and_then(|status| frame::take_u8(&mut bytes, kind::REPLY).map(|_age| status));
    let mut status = head.map_err(|_bad| broken())?;
    let report = take_report(&mut status, &mut bytes).map_err(|_bad| broken())?;
    let body = chunk.bytes.slice(end - bytes.len()..end);
    let result = RawReply::read(status, body).map_err(|_bad| broken())?;
    Ok(FirstReply { attempt: AttemptResult { result, report: Some(report) }, rest: chunk })
}
