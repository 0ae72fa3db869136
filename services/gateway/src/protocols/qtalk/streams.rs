//! A call with streams. The gateway sends qtalk's `Continue` response, which keeps the channel open. Items
//! then flow in both directions, as frames or as raw bytes.
//!
//! A Go or JavaScript peer can only use the channel after `Continue`, so it cannot send or end an upload
//! earlier. If the service's response may depend on the upload, the gateway therefore sends `Continue`
//! without waiting for the response.

use std::{future::pending, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use qmesh::{
    Failure, Outcome, Reason, Receiver,
    raw::{RawAnswer, RawBody},
};
use qmesh_ingress::budget::STALLED_STREAM_BYTES;
use qmesh_qtalk::{Call, FrameError, FrameReader, FrameWriter, HandlerError};
use qmesh_schema::types::Type;
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{exchange::Exchange, values};
use crate::{
    dispatch::{call::ExternalCall, status::Status},
    protocols::cbor,
};

/// Maximum time that `Continue` is delayed while the gateway waits for a bidirectional method's response. An
/// error within that time is sent instead of `Continue`. A later error arrives as the last frame.
const ANSWER_WAIT_MAX: Duration = Duration::from_millis(100);
/// Like [`ANSWER_WAIT_MAX`], for methods that return raw bytes. A raw stream cannot carry an error, so a
/// later error looks like an empty stream.
const RAW_ANSWER_WAIT_MAX: Duration = Duration::from_secs(2);
/// Maximum raw bytes per upload item.
const RAW_ITEM_BYTES_MAX: usize = 32 << 10;

/// The items that a peer sends.
struct Upload {
    exchange: Arc<Exchange>,
    reader: FrameReader,
    /// Raw bytes that did not fit into the last item.
    rest: Bytes,
    /// Resolves when the peer cancels the call.
    cancelled: BoxFuture<'static, ()>,
    /// Keeps the session open during a drain, because an upload may continue after the download has ended.
    _in_flight: TaskTrackerToken,
}

/// The reason a response was not fully delivered.
enum DeliveryError {
    /// The call failed, or its response cannot be sent.
    Call(Status),
    /// Writing to the peer failed.
    Peer(FrameError),
}

pub(super) async fn run(
    exchange: Arc<Exchange>,
    mut arguments: ExternalCall,
    call: Call,
) -> Result<(), HandlerError> {
    let method = exchange.resolved.method();
    let (reader_tx, reader_rx) = oneshot::channel();
    arguments.upload = method.upload.then(|| Upload::items(&exchange, reader_rx, call.cancelled().boxed()));
    let is_raw = method.download && exchange.is_raw(&method.answer);
    let mut response = pin!(exchange.call(arguments));
    let continue_due = async {
        match (method.upload, method.download) {
            (true, true) => {
                // The upload is not read before `Continue`, so a peer that sends early fills its window.
                let account = exchange.shared().memory.account(&exchange.state.authenticated.caller);
                if let Ok(_window) = account.lasting().reserve(STALLED_STREAM_BYTES) {
                    sleep(if is_raw { RAW_ANSWER_WAIT_MAX } else { ANSWER_WAIT_MAX }).await;
                }
            }
            (true, false) => {}
            (false, _) => pending().await,
        }
    };
    // Poll the call first: the gateway's own rejections are ready at the first poll, and must precede
    // `Continue`.
    let early_response = tokio::select! {
        biased;
        response = &mut response => Some(response),
        () = continue_due => None,
    };
    if let Some(Err(status)) = early_response {
        return Ok(call.fail(&status.message_with_outcome()).await?);
    }
    // Send `Continue`.
    let (reader, mut writer) = call.proceed(exchange.codec().null()).await?;
    // Ignore a failure: without an upload, the receiver is already dropped.
    drop(reader_tx.send(reader));
    let response = match early_response {
        Some(response) => response,
        None => response.await,
    };
    match send(&exchange, response, &mut writer).await {
        Ok(()) => {}
        Err(DeliveryError::Peer(error)) => return Err(error.into()),
        Err(DeliveryError::Call(status)) if is_raw => {
            let (service, why) = (exchange.resolved.service.contract.name(), status.message_with_outcome());
            tracing::debug!(target: "qmesh::gateway", service, why, "a raw byte stream to a qtalk peer was truncated");
        }
        Err(DeliveryError::Call(status)) => writer.fail(&status.message_with_outcome()).await?,
    }
    writer.close_write();
    Ok(())
}

/// Sends the response after `Continue`. Streams have no timeout here, because a timed-out stream would look
/// complete.
async fn send(
    exchange: &Exchange,
    response: Result<RawAnswer, Status>,
    writer: &mut FrameWriter,
) -> Result<(), DeliveryError> {
    let ty = &exchange.resolved.method().answer;
    match response.map_err(DeliveryError::Call)?.body {
        RawBody::Value(value) => {
            let frames = exchange.return_values(value)?;
            let unwritten = exchange.reserve(frames.iter().map(Bytes::len).sum())?;
            for frame in frames {
                writer.send(frame).await?;
            }
            exchange.state.release_when_flushed(unwritten);
        }
        RawBody::Items(mut items) => {
            while let Some(item) = items.recv().await? {
                let unwritten = exchange.reserve(item.len())?;
                if exchange.is_raw(ty) {
                    writer.write_raw(raw_bytes(&item)?).await?;
                } else {
                    writer.send(item).await?;
                }
                exchange.state.release_when_flushed(unwritten);
            }
        }
    }
    Ok(())
}

fn raw_bytes(cbor: &Bytes) -> Result<Bytes, Failure> {
    let bytes = cbor::Reader::new(cbor).bytes().map(|bytes| cbor.slice_ref(bytes));
    bytes.map_err(|why| {
        Failure::new(Outcome::Unknown, Reason::BadReply, format!("an item is not bytes: {why}"))
    })
}

impl Upload {
    /// Returns the upload's items, from the reader that becomes available after `Continue`.
    fn items(
        exchange: &Arc<Exchange>,
        reader: oneshot::Receiver<FrameReader>,
        cancelled: BoxFuture<'static, ()>,
    ) -> Receiver<Bytes> {
        let (exchange, in_flight) = (Arc::clone(exchange), exchange.state.calls.token());
        let items = reader.map(move |reader| {
            let reader = reader
                .map_err(|_no_continue| upload_aborted("the call has ended before its upload began"))?;
            let upload = Self { exchange, reader, rest: Bytes::new(), cancelled, _in_flight: in_flight };
            Ok::<_, Failure>(stream::try_unfold(upload, |mut upload| async move {
                Ok(upload.next().await?.map(|item| (item, upload)))
            }))
        });
        Receiver::from_stream(stream::once(items).try_flatten().boxed())
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        let exchange = Arc::clone(&self.exchange);
        let ty = exchange.resolved.method().upload_item.as_ref().unwrap_or(&Type::Any);
        let item = if exchange.is_raw(ty) {
            self.next_raw().await.map_err(upload_aborted)?
        } else {
            let frame = self.next_frame().await?;
            let item = frame.map(|frame| values::normalize(exchange.codec(), &frame));
            item.transpose().map_err(|why| {
                Failure::new(Outcome::Unknown, Reason::BadArguments, format!("an item is malformed: {why}"))
            })?
        };
        // Check for cancellation: the reader ends the same way after qtalk's EOF and CLOSE messages, but only
        // EOF means that the upload is complete.
        if item.is_none() && (&mut self.cancelled).now_or_never().is_some() {
            return Err(upload_aborted("the peer has closed the channel"));
        }
        Ok(item)
    }

    /// Reads the next frame. An upload may be idle between items, but a partial item times out, because it
    /// holds memory that other sessions need.
    async fn next_frame(&mut self) -> Result<Option<Bytes>, Failure> {
        let (body_time, mut is_partial) = (self.exchange.shared().limits.body_time, false);
        loop {
            match timeout(body_time, self.reader.receive()).await {
                Ok(frame) => return frame.map_err(upload_aborted),
                Err(_) if is_partial => return Err(upload_aborted("an item has stalled")),
                // `waiting` counts the received bytes of an incomplete frame.
                Err(_) => is_partial = self.reader.waiting() > 0,
            }
        }
    }

    async fn next_raw(&mut self) -> Result<Option<Bytes>, FrameError> {
        if self.rest.is_empty() {
            let Some(bytes) = self.reader.read_raw().await? else { return Ok(None) };
            self.rest = bytes;
        }
        // Limit the chunk, so that the item fits into a message with its header.
        let limit = RAW_ITEM_BYTES_MAX.min(self.exchange.shared().limits.message_bytes_max.div_ceil(2));
        let bytes = self.rest.split_to(self.rest.len().min(limit));
        Ok(Some(cbor::Writer::default().bytes(&bytes).finish()))
    }
}

fn upload_aborted(why: impl std::fmt::Display) -> Failure {
    Failure::new(Outcome::Unknown, Reason::Cancelled, format!("the upload was aborted: {why}"))
}

// === impl DeliveryError ===

impl From<Failure> for DeliveryError {
    fn from(failure: Failure) -> Self {
        Self::Call(failure.into())
    }
}

impl From<FrameError> for DeliveryError {
    fn from(error: FrameError) -> Self {
        Self::Peer(error)
    }
}
