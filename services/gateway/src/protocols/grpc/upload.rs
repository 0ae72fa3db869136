//! The messages of a client stream. The gateway reads them itself, because the reader in `connectrpc` buffers
//! and decompresses ahead of the handler, with no limit on total memory or time.

use std::{future::ready, sync::Arc};

use bytes::Bytes;
use connectrpc::{
    CompressionProvider, ErrorCode, RequestContext,
    envelope::{HEADER_SIZE, flags},
};
use futures_util::{StreamExt as _, TryStreamExt as _};
use hyper::body::Incoming;
use parking_lot::Mutex;
use qmesh::Caller;

use crate::{
    dispatch::shared::Shared,
    http::items::{self, Framing, ItemError, Items},
};

/// The request extension that carries a client stream past `connectrpc`, which gets an empty body.
#[derive(Clone)]
pub(super) struct Upload(Arc<Mutex<Option<Items>>>);

impl Upload {
    pub(super) fn new(
        shared: &Shared,
        caller: &Caller,
        decompressor: Option<Arc<dyn CompressionProvider>>,
        body: Incoming,
        bytes_max: usize,
    ) -> Self {
        let messages = items::read(shared, caller, body, Framing::Envelopes, bytes_max)
            .try_take_while(|envelope| ready(Ok(envelope[0] & flags::END_STREAM == 0)))
            .and_then(move |envelope| ready(open(&envelope, decompressor.as_deref(), bytes_max)));
        Self(Arc::new(Mutex::new(Some(messages.boxed()))))
    }

    /// Takes the messages of a request. `None` if the method took no stream when the request was admitted.
    pub(super) fn take(context: &mut RequestContext) -> Option<Items> {
        context.extensions_mut().remove::<Self>()?.0.lock().take()
    }
}

fn open(
    envelope: &Bytes,
    decompressor: Option<&dyn CompressionProvider>,
    bytes_max: usize,
) -> Result<Bytes, ItemError> {
    let message = envelope.slice(HEADER_SIZE..);
    if envelope[0] & flags::COMPRESSED == 0 {
        return Ok(message);
    }
    let unnamed =
        || ItemError::Broken("a message is compressed, but the request names no encoding".to_owned());
    decompressor.ok_or_else(unnamed)?.decompress_with_limit(&message, bytes_max).map_err(|error| match error
        .code
    {
        ErrorCode::ResourceExhausted => ItemError::TooLarge(bytes_max),
        _ => ItemError::Broken(error.message.unwrap_or_default()),
    })
}
