//! Detects a pooler between a client and its backend.
//!
//! A server announces the backend's process id at login, whereas a pooler invents one. tokio-postgres reveals
//! that id only in a cancel request, so this module has it write one into memory.

use std::{
    convert::Infallible,
    future::{Ready, ready},
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::{
    Client,
    tls::{ChannelBinding, TlsConnect, TlsStream},
};

/// A stream that agrees to TLS, and records what is written to it.
struct Recorder(Arc<Mutex<Vec<u8>>>);

/// Skips the TLS handshake with a recorder.
struct NoHandshake;

/// Whether the client is connected to the backend with this process id itself.
pub(super) async fn is_absent(client: &Client, backend: i32) -> bool {
    let request = Arc::default();
    let written = client.cancel_token().cancel_query_raw(Recorder(Arc::clone(&request)), NoHandshake).await;
    // The request ends with the process id and a secret, of four bytes each.
    written.is_ok()
        && request.lock().last_chunk::<8>().is_some_and(|end| end.starts_with(&backend.to_be_bytes()))
}

// === impl NoHandshake ===

impl TlsConnect<Recorder> for NoHandshake {
    type Stream = Recorder;
    type Error = Infallible;
    type Future = Ready<Result<Recorder, Infallible>>;

    fn connect(self, stream: Recorder) -> Self::Future {
        ready(Ok(stream))
    }
}

// === impl Recorder ===

impl TlsStream for Recorder {
    fn channel_binding(&self) -> ChannelBinding {
        ChannelBinding::none()
    }
}

impl AsyncRead for Recorder {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut &b"S"[..]).poll_read(cx, to)
    }
}

impl AsyncWrite for Recorder {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.0.lock().extend(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
