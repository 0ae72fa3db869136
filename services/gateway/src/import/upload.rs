//! The request messages of a gRPC call. The first ones are retained until the server responds, so that a
//! refused call can be sent again.

use std::{
    collections::VecDeque,
    future::{pending, poll_fn},
    sync::Arc,
};

use bytes::Bytes;
use connectrpc::{CompressionProvider as _, DEFAULT_COMPRESSION_MIN_SIZE, GzipProvider, envelope::Envelope};
use futures_util::FutureExt as _;
use h2::SendStream;
use qmesh::{Failure, Outcome, Reason, Receiver};
use qmesh_ingress::budget::Account;

/// Maximum bytes of an upload that are retained for a resend. The first message is retained at any size. A
/// call that the server refuses after more bytes is *not executed*.
const REPLAY_BYTES_MAX: usize = 64 << 10;
/// Small messages that are ready together are sent as one chunk of up to about this size.
const BATCH_BYTES: usize = 16 << 10;

/// The body of a request, across all attempts of its call.
#[derive(Debug)]
pub(super) struct Upload {
    /// `None` after the last message.
    messages: Option<Receiver<Bytes>>,
    gzip: Option<Arc<GzipProvider>>,
    /// Chunks of framed messages that this attempt has not sent yet.
    unsent: VecDeque<Bytes>,
    /// The chunks that this attempt has sent. `None` once the call cannot be sent again.
    sent: Option<Vec<Bytes>>,
    sent_bytes: usize,
    /// Whether this attempt's stream takes no more data.
    is_finished: bool,
    /// The account for the chunks, until they are written and no longer retained.
    pub(super) account: Option<Account>,
}

impl Upload {
    pub(super) fn new(messages: Receiver<Bytes>, gzip: Option<Arc<GzipProvider>>) -> Self {
        let (messages, sent) = (Some(messages), Some(Vec::new()));
        Self {
            messages,
            gzip,
            unsent: VecDeque::new(),
            sent,
            sent_bytes: 0,
            is_finished: false,
            account: None,
        }
    }

    /// Writes the messages to `stream`. Resolves only if the caller aborts them. The stream is then reset, so
    /// that the server never mistakes a truncated upload for a complete one. Cancel safe.
    pub(super) async fn run(&mut self, stream: &mut SendStream<Bytes>) -> Failure {
        while !self.is_finished {
            if self.unsent.is_empty()
                && let Err(failure) = self.read_chunk().await
            {
                stream.send_reset(h2::Reason::CANCEL);
                return failure;
            }
            // The first chunk does not wait, so that it is written together with the headers.
            if self.sent_bytes > 0 && !self.unsent.is_empty() {
                wait_for_capacity(stream).await;
            }
            let chunk = self.unsent.pop_front().unwrap_or_default();
            self.retain(&chunk);
            let is_last = self.messages.is_none() && self.unsent.is_empty();
            // An error means that the stream is closed. Its receiving half reports why.
            self.is_finished = stream.send_data(chunk, is_last).is_err() || is_last;
        }
        pending().await
    }

    /// Prepares another attempt. Returns `false` if the messages sent so far are no longer available.
    pub(super) fn rewind(&mut self) -> bool {
        let Some(sent) = &mut self.sent else { return false };
        self.unsent = sent.drain(..).chain(self.unsent.drain(..)).collect();
        (self.sent_bytes, self.is_finished) = (0, false);
        true
    }

    /// Releases the retained messages, because the server has accepted the call.
    pub(super) fn commit(&mut self) {
        self.sent = None;
    }

    /// Waits for the next message or the end, and queues all messages that are ready as one chunk.
    async fn read_chunk(&mut self) -> Result<(), Failure> {
        let Some(messages) = &mut self.messages else { return Ok(()) };
        let (mut chunk, mut next) = (Vec::new(), Some(messages.recv().await));
        while let Some(message) = next {
            let Some(message) = message? else {
                self.messages = None;
                break;
            };
            chunk.extend_from_slice(&frame(message, self.gzip.as_deref())?);
            next = if chunk.len() < BATCH_BYTES { messages.recv().now_or_never() } else { None };
        }
        if !chunk.is_empty() {
            self.unsent.push_back(self.charge(chunk)?);
        }
        Ok(())
    }

    fn charge(&self, chunk: Vec<u8>) -> Result<Bytes, Failure> {
        let Some(account) = &self.account else { return Ok(chunk.into()) };
        let reservation = account.reserve(chunk.capacity()).map_err(|why| {
            Failure::new(Outcome::Unknown, why.reason(), format!("the stream was aborted: {why}"))
        })?;
        Ok(reservation.attach(chunk.into()))
    }

    fn retain(&mut self, chunk: &Bytes) {
        if chunk.is_empty() {
            return;
        }
        self.sent_bytes = self.sent_bytes.saturating_add(chunk.len());
        match &mut self.sent {
            Some(sent) if sent.is_empty() || self.sent_bytes <= REPLAY_BYTES_MAX => sent.push(chunk.clone()),
            _ => self.sent = None,
        }
    }
}

/// Adds gRPC's length prefix to a message, and compresses it unless it is small.
fn frame(message: Bytes, gzip: Option<&GzipProvider>) -> Result<Bytes, Failure> {
    let Some(gzip) = gzip.filter(|_| message.len() >= DEFAULT_COMPRESSION_MIN_SIZE) else {
        return Ok(Envelope::data(message).encode());
    };
    let compressed = gzip
        .compress(&message)
        .map_err(|error| Failure::new(Outcome::Unknown, Reason::BadArguments, error.to_string()))?;
    Ok(Envelope::compressed(compressed).encode())
}

/// Resolves when the server's flow control window admits more data, or when the stream is closed.
async fn wait_for_capacity(stream: &mut SendStream<Bytes>) {
    stream.reserve_capacity(1);
    while stream.capacity() == 0 && matches!(poll_fn(|cx| stream.poll_capacity(cx)).await, Some(Ok(_))) {}
}
