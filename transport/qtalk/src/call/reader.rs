//! The half of a call's channel that receives frames or raw bytes.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, ReadBuf};

use super::{
    FrameError,
    frame::{self, Splitter},
    room::Reservation,
};
use crate::{ChannelError, ChannelReader, Codec};

/// Receives the frames of a call. After a response that sets `Continue`, which keeps the channel open, it can
/// also read raw bytes, including through [`AsyncRead`].
///
/// The channel closes when this half and the [`FrameWriter`](super::FrameWriter) are dropped. All methods are
/// cancel safe.
#[derive(Debug)]
pub struct FrameReader {
    /// `None` once further input is discarded.
    channel: Option<ChannelReader>,
    /// Splits the received bytes into frames.
    splitter: Splitter,
    codec: Codec,
    frame_bytes_max: usize,
}

// === impl FrameReader ===

impl FrameReader {
    pub(super) fn new(
        channel: ChannelReader,
        codec: Codec,
        frame_bytes_max: usize,
        reservation: Reservation,
    ) -> Self {
        Self { channel: Some(channel), splitter: Splitter::new(reservation), codec, frame_bytes_max }
    }

    /// Receives the next value without decoding or validating it. Returns `None` once the remote side has
    /// closed its write half or the channel.
    ///
    /// # Errors
    ///
    /// The frame is too long, exceeds the memory budget or is truncated, the remote side sent a failure, or
    /// the session has ended.
    pub async fn receive(&mut self) -> Result<Option<Bytes>, FrameError> {
        self.receive_within(self.frame_bytes_max).await
    }

    /// Receives the next value, and decodes it.
    ///
    /// # Errors
    ///
    /// As [`receive`](Self::receive), or the value does not match `T`. After a mismatch, the next frame can
    /// still be received.
    pub async fn receive_value<T: DeserializeOwned>(&mut self) -> Result<Option<T>, FrameError> {
        Ok(self.receive().await?.map(|value| self.codec.decode(&value)).transpose()?)
    }

    /// Reads the next raw bytes. Returns `None` once the remote side has closed its write half or the
    /// channel.
    ///
    /// # Errors
    ///
    /// The session has ended.
    pub async fn read_raw(&mut self) -> Result<Option<Bytes>, FrameError> {
        Ok(poll_fn(|cx| self.poll_raw(cx, usize::MAX)).await?)
    }

    /// Receives a required value. `what` names the value in the error.
    pub(super) async fn require(&mut self, what: &'static str, limit: usize) -> Result<Bytes, FrameError> {
        self.receive_within(limit.min(self.frame_bytes_max)).await?.ok_or(FrameError::Missing(what))
    }

    /// Releases the budget held by the last frame. Every read also does this.
    pub(super) fn release(&mut self) {
        self.splitter.release();
    }

    /// Returns the number of bytes read from the channel but not yet returned. While
    /// [`receive`](Self::receive) is pending, they are the start of a frame.
    pub fn waiting(&self) -> usize {
        self.splitter.waiting()
    }

    /// Discards the buffered bytes and releases their budget.
    pub(super) fn into_channel(self) -> Option<ChannelReader> {
        self.channel
    }

    /// Lets the session discard all input that has not been read yet.
    pub(super) fn discard_input(&mut self) {
        self.channel = None;
    }

    pub(super) fn codec(&self) -> Codec {
        self.codec
    }

    async fn receive_within(&mut self, limit: usize) -> Result<Option<Bytes>, FrameError> {
        loop {
            if let Some(body) = self.splitter.next(limit)? {
                return frame::value(self.codec, body).map(Some);
            }
            let Some(channel) = &mut self.channel else { return Ok(None) };
            match channel.read().await? {
                Some(chunk) => self.splitter.push(chunk),
                None if self.waiting() == 0 => return Ok(None),
                None => return Err(FrameError::Cut),
            }
        }
    }

    fn poll_raw(&mut self, cx: &mut Context<'_>, limit: usize) -> Poll<Result<Option<Bytes>, ChannelError>> {
        self.release();
        while self.waiting() == 0 {
            let Some(channel) = &mut self.channel else { return Poll::Ready(Ok(None)) };
            let Some(chunk) = ready!(channel.poll_read_chunk(cx))? else { return Poll::Ready(Ok(None)) };
            self.splitter.push(chunk);
        }
        Poll::Ready(Ok(Some(self.splitter.raw(limit))))
    }
}

impl AsyncRead for FrameReader {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let Some(bytes) = ready!(self.get_mut().poll_raw(cx, into.remaining()))? {
            into.put_slice(&bytes);
        }
        Poll::Ready(Ok(()))
    }
}
