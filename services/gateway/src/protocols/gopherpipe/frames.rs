//! Reads and writes the frames of one connection, with time and memory limits.

use std::{future::pending, io, time::Duration};

use bytes::{Buf as _, BytesMut};
use qmesh::{
    Code, HumanDuration,
    outside::gopher_pipe::{HEADER_BYTES, Header, Kind, PAYLOAD_BYTES_MAX},
};
use qmesh_ingress::budget::{Account, Buffer};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    time::{Instant, sleep_until, timeout, timeout_at},
};

use crate::dispatch::{limits::Limits, status::Status};

/// Maximum bytes read ahead during a call, to detect a disconnect. Beyond it, a disconnect is detected only
/// after the call.
const READ_AHEAD_BYTES_MAX: usize = 16 << 10;
/// Maximum length of the message in an Error frame. Longer messages are truncated.
const ERROR_TEXT_BYTES_MAX: usize = 4 << 10;
/// Time that calls get to finish after the caller has stopped sending. Also the time that the caller gets to
/// read the last frame. When this time has passed, the connection is closed, and a running call is cancelled.
const CLOSE_GRACE_MAX: Duration = Duration::from_millis(500);

/// The frames of one connection.
pub(super) struct Frames<S> {
    stream: S,
    /// Bytes read but not yet consumed.
    read_ahead: BytesMut,
    /// When the peer stopped sending.
    eof_at: Option<Instant>,
    payload_bytes_max: usize,
    read_timeout: Duration,
    write_timeout: Duration,
}

/// A fatal connection error.
#[derive(Debug, thiserror::Error)]
pub(super) enum FrameError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(
        "this is not a GopherPipe frame: a frame has a type from 1 to 6 and at most {PAYLOAD_BYTES_MAX} bytes"
    )]
    NoFrame,
    #[error("the frame did not arrive within {0}")]
    TimedOut(HumanDuration),
}

impl<S: AsyncRead + AsyncWrite + Unpin> Frames<S> {
    pub(super) fn new(stream: S, limits: &Limits) -> Self {
        Self {
            stream,
            read_ahead: BytesMut::new(),
            eof_at: None,
            payload_bytes_max: limits.message_bytes_max,
            read_timeout: limits.body_time,
            write_timeout: limits.idle_time,
        }
    }

    /// Reads the next frame's header, or `None` at end of stream. Cancel safe.
    pub(super) async fn header(&mut self) -> Result<Option<Header>, FrameError> {
        loop {
            if let Some(bytes) = self.read_ahead.first_chunk::<HEADER_BYTES>().copied() {
                self.read_ahead.advance(HEADER_BYTES);
                return Header::decode(bytes).map(Some).ok_or(FrameError::NoFrame);
            }
            if !self.fill().await? {
                return if self.read_ahead.is_empty() { Ok(None) } else { Err(unexpected_eof().into()) };
            }
        }
    }

    /// Reads the payload after a header, allocating as the bytes arrive. A rejected payload is read and
    /// discarded, so that the connection stays usable.
    pub(super) async fn payload(
        &mut self,
        header: Header,
        account: Account,
    ) -> Result<Result<Buffer, Status>, FrameError> {
        let (payload_len, limit) = (header.payload_bytes as usize, self.payload_bytes_max);
        if payload_len > limit {
            self.discard(header).await?;
            return Ok(Err(Status::refusal(
                Code::ResourceExhausted,
                format!("the call has more than {limit} bytes"),
            )));
        }
        let mut payload = Ok(Buffer::new(account));
        self.read(header, |chunk| {
            if let Ok(buffer) = &mut payload
                && let Err(why) = buffer.extend(chunk, payload_len)
            {
                payload = Err(why.into());
            }
        })
        .await?;
        Ok(payload)
    }

    pub(super) async fn discard(&mut self, header: Header) -> Result<(), FrameError> {
        self.read(header, |_| {}).await
    }

    /// Resolves when the peer has disconnected. A half-close looks the same, so the peer gets a grace period
    /// for its responses. Cancel safe.
    pub(super) async fn disconnected(&mut self) -> io::Error {
        while self.read_ahead.len() < READ_AHEAD_BYTES_MAX {
            if let Some(eof_at) = self.eof_at {
                sleep_until(eof_at + CLOSE_GRACE_MAX).await;
                return unexpected_eof();
            }
            if let Err(error) = self.fill().await {
                return error;
            }
        }
        pending().await
    }

    pub(super) async fn write(&mut self, kind: Kind, payload: &[u8]) -> io::Result<()> {
        let payload_bytes = u32::try_from(payload.len()).expect("payloads are limited to PAYLOAD_BYTES_MAX");
        let header = Header { kind, payload_bytes }.encode();
        let written = async {
            self.stream.write_all_buf(&mut bytes::Buf::chain(&header[..], payload)).await?;
            self.stream.flush().await
        };
        timeout(self.write_timeout, written).await?
    }

    pub(super) async fn write_text(&mut self, kind: Kind, text: &str) -> io::Result<()> {
        self.write(kind, &text.as_bytes()[..text.floor_char_boundary(ERROR_TEXT_BYTES_MAX)]).await
    }

    /// Writes a final frame, unless the peer has already closed.
    pub(super) async fn end(mut self, kind: Kind, text: &str) {
        let closing = async {
            if kind == Kind::Error || self.eof_at.is_none() {
                self.write_text(kind, text).await?;
            }
            self.stream.shutdown().await?;
            // Drain the input, because closing with unread bytes would reset the connection and lose the last
            // frames.
            let mut unread = (&mut self.stream).take(PAYLOAD_BYTES_MAX.into());
            tokio::io::copy(&mut unread, &mut tokio::io::sink()).await
        };
        let _gone_or_late = timeout(CLOSE_GRACE_MAX, closing).await;
    }

    /// Passes the payload after a header to `each`, in chunks.
    async fn read(&mut self, header: Header, mut each: impl FnMut(&[u8])) -> Result<(), FrameError> {
        let (time, mut remaining) = (self.read_timeout, header.payload_bytes as usize);
        let end = Instant::now() + time;
        loop {
            let length = remaining.min(self.read_ahead.len());
            each(&self.read_ahead[..length]);
            self.read_ahead.advance(length);
            remaining -= length;
            if remaining == 0 {
                return Ok(());
            }
            if !timeout_at(end, self.fill())
                .await
                .map_err(|_late| FrameError::TimedOut(HumanDuration(time)))??
            {
                return Err(unexpected_eof().into());
            }
        }
    }

    /// Reads more. Returns false if the peer has stopped sending. Cancel safe.
    async fn fill(&mut self) -> io::Result<bool> {
        self.read_ahead.reserve(READ_AHEAD_BYTES_MAX - self.read_ahead.len());
        match self.stream.read_buf(&mut self.read_ahead).await {
            Ok(1..) => return Ok(true),
            // Treat a missing TLS `close_notify` as a normal end: frames are length-prefixed, so truncation
            // is still detected.
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error),
            Ok(0) | Err(_) => self.eof_at.get_or_insert_with(Instant::now),
        };
        Ok(false)
    }
}

fn unexpected_eof() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the peer disconnected in the middle of a call")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_half_closed_caller_gets_one_grace_period_for_all_responses() {
        let (mut caller, stream) = tokio::io::duplex(100);
        let mut frames = Frames::new(stream, &Limits::default());
        caller.write_all(b"\x01\0\0\0\0").await.unwrap();
        assert!(timeout(Duration::from_hours(1), frames.disconnected()).await.is_err());
        caller.shutdown().await.unwrap();
        let started = Instant::now();
        assert!(timeout(CLOSE_GRACE_MAX / 2, frames.disconnected()).await.is_err());
        assert_eq!(frames.header().await.unwrap(), Some(Header { kind: Kind::Data, payload_bytes: 0 }));
        frames.disconnected().await;
        assert_eq!(started.elapsed(), CLOSE_GRACE_MAX);
    }
}
