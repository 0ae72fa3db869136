//! Dispatches session and channel operations to the underlying multiplexer: qtalk's qmux, or QUIC streams.

use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::io::ReadBuf;

#[cfg(feature = "carriers")]
use crate::carrier::quic;
use crate::{ChannelError, SessionError, qmux};

#[derive(Clone, Debug)]
pub(crate) enum Handle {
    Qmux(qmux::Handle),
    #[cfg(feature = "carriers")]
    Quic(quic::Handle),
}

#[derive(Debug)]
pub(crate) enum Reader {
    Qmux(qmux::Reader),
    #[cfg(feature = "carriers")]
    Quic(quic::Reader),
}

#[derive(Debug)]
pub(crate) enum Writer {
    Qmux(qmux::Writer),
    #[cfg(feature = "carriers")]
    Quic(quic::Writer),
}

/// Applies the same expression to each variant.
macro_rules! dispatch {
    ($value:expr, $inner:ident => $action:expr) => {
        match $value {
            Self::Qmux($inner) => $action,
            #[cfg(feature = "carriers")]
            Self::Quic($inner) => $action,
        }
    };
}

// === impl Handle ===

impl Handle {
    pub(crate) async fn open(&self) -> Result<(Reader, Writer), SessionError> {
        match self {
            Self::Qmux(handle) => handle.open().await.map(from_qmux),
            // Boxing keeps the future small for calls over qtalk's qmux.
            #[cfg(feature = "carriers")]
            Self::Quic(handle) => Box::pin(handle.open()).await.map(from_quic),
        }
    }

    pub(crate) async fn accept(&self) -> Result<(Reader, Writer), SessionError> {
        match self {
            Self::Qmux(handle) => handle.accept().await.map(from_qmux),
            #[cfg(feature = "carriers")]
            Self::Quic(handle) => handle.accept().await.map(from_quic),
        }
    }

    pub(crate) fn close(&self) {
        dispatch!(self, handle => handle.close());
    }

    pub(crate) async fn closed(&self) -> SessionError {
        dispatch!(self, handle => handle.closed().await)
    }

    pub(crate) async fn flushed(&self) {
        match self {
            Self::Qmux(handle) => handle.flushed().await,
            #[cfg(feature = "carriers")]
            Self::Quic(handle) => Box::pin(handle.flushed()).await,
        }
    }

    /// The bytes that a channel may buffer while its reader waits for earlier ones. Only QUIC reorders data.
    pub(crate) const fn out_of_order_bytes_max(&self) -> usize {
        match self {
            Self::Qmux(_) => 0,
            #[cfg(feature = "carriers")]
            Self::Quic(_) => qmesh_transport::outside::QuicConnection::STREAM_WINDOW_BYTES,
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        dispatch!(self, handle => handle.is_closed())
    }
}

fn from_qmux((reader, writer): (qmux::Reader, qmux::Writer)) -> (Reader, Writer) {
    (Reader::Qmux(reader), Writer::Qmux(writer))
}

#[cfg(feature = "carriers")]
fn from_quic((reader, writer): (quic::Reader, quic::Writer)) -> (Reader, Writer) {
    (Reader::Quic(reader), Writer::Quic(writer))
}

// === impl Reader ===

impl Reader {
    pub(crate) fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, ChannelError>> {
        dispatch!(self, half => half.poll_chunk(cx))
    }

    pub(crate) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<(), ChannelError>> {
        dispatch!(self, half => half.poll_read(cx, buffer))
    }
}

// === impl Writer ===

impl Writer {
    pub(crate) async fn write(&mut self, data: Bytes) -> Result<(), ChannelError> {
        dispatch!(self, half => half.write(data).await)
    }

    pub(crate) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<Result<usize, ChannelError>> {
        dispatch!(self, half => half.poll_write(cx, data))
    }

    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ChannelError>> {
        dispatch!(self, half => half.poll_flush(cx))
    }

    pub(crate) fn close_write(&mut self) {
        dispatch!(self, half => half.close_write());
    }

    #[cfg(feature = "carriers")]
    pub(crate) fn closed(&self) -> impl Future<Output = ()> + Send + use<> {
        use futures_util::future::Either;

        match self {
            Self::Qmux(half) => Either::Left(half.closed()),
            Self::Quic(half) => Either::Right(Box::pin(half.closed())),
        }
    }

    #[cfg(not(feature = "carriers"))]
    pub(crate) fn closed(&self) -> impl Future<Output = ()> + Send + use<> {
        dispatch!(self, half => half.closed())
    }
}
