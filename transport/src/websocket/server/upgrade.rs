//! The client and server sides of a WebSocket upgrade, for connections that no HTTP server has handled.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_tungstenite::{
    accept_hdr_async_with_config, client_async_with_config,
    tungstenite::{
        client::IntoClientRequest as _,
        handshake::server::{ErrorResponse, Response},
        http::{HeaderMap, HeaderValue, Request, StatusCode, header::CONTENT_TYPE},
    },
};

use super::{Metered, WebSocket, config};
use crate::websocket::upgrade_error;

impl WebSocket {
    /// Reads an upgrade request and responds to it. If `check` returns a message, the client gets that
    /// message with status 403. There is no timeout.
    ///
    /// # Errors
    /// The request is not an upgrade, or `check` rejected it.
    pub async fn accept(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        message_bytes_max: usize,
        check: impl FnOnce(&Request<()>) -> Result<(), String> + Unpin,
    ) -> io::Result<Self> {
        let respond = |request: &Request<()>, response: Response| {
            check(request).map(|()| response).map_err(|why| {
                let mut refusal = ErrorResponse::new(Some(why));
                *refusal.status_mut() = StatusCode::FORBIDDEN;
                refusal.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
                refusal
            })
        };
        let accepted =
            accept_hdr_async_with_config(Metered::new(stream), respond, Some(config(message_bytes_max)));
        let mut messages = Box::pin(accepted).await.map_err(|error| match error {
            tokio_tungstenite::tungstenite::Error::Http(refusal) => {
                let why = String::from_utf8_lossy(refusal.body().as_deref().unwrap_or_default());
                io::Error::new(io::ErrorKind::PermissionDenied, why)
            }
            other => upgrade_error(other),
        })?;
        // tungstenite rejects a request that is followed by more bytes, so it has buffered no frame.
        messages.get_mut().track_buffers(message_bytes_max);
        Ok(Self::new(messages))
    }

    /// Requests an upgrade to `url` with additional `headers`, and returns the client's end. There is no
    /// timeout.
    ///
    /// # Errors
    /// The server did not accept the upgrade.
    pub async fn connect(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        url: &str,
        headers: HeaderMap,
        message_bytes_max: usize,
    ) -> io::Result<Self> {
        let mut request = url.into_client_request().map_err(upgrade_error)?;
        request.headers_mut().extend(headers);
        let upgraded =
            client_async_with_config(request, Metered::new(stream), Some(config(message_bytes_max)));
        let (messages, _response) = Box::pin(upgraded).await.map_err(upgrade_error)?;
        Ok(Self::new(messages))
    }
}
