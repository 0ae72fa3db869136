//! The messages of a client stream. The gateway reads them itself, because the reader in `connectrpc` buffers
//! and decompresses ahead of the handler, with no limit on total memory or time.

use std::{future::ready, sync::Arc};

use bytes::Bytes;
use connectrpc::{
    CompressionProvider as _, ErrorCode, GzipProvider, RequestContext,
    envelope::{HEADER_SIZE, flags},
};
use futures_util::{StreamExt as _, TryStreamExt as _};
use http::HeaderMap;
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
        headers: &HeaderMap,
        body: Incoming,
        bytes_max: usize,
    ) -> Self {
        // `connectrpc` rejects other encodings before a message is read.
        let is_gzip = ["grpc-encoding", "connect-content-encoding"]
            .iter()
            .any(|name| headers.get(*name).is_some_and(|encoding| encoding == "gzip"));
        let messages = items::read(shared, caller, body, Framing::Envelopes, bytes_max)
            .try_take_while(|envelope| ready(Ok(envelope[0] & flags::END_STREAM == 0)))
            .and_then(move |envelope| ready(open(&envelope, is_gzip, bytes_max)));
        Self(Arc::new(Mutex::new(Some(messages.boxed()))))
    }

    /// Takes the messages of a request. `None` if the method took no stream when the request was admitted.
    pub(super) fn take(context: &mut RequestContext) -> Option<Items> {
        context.extensions_mut().remove::<Self>()?.0.lock().take()
    }
}

fn open(envelope: &Bytes, is_gzip: bool, bytes_max: usize) -> Result<Bytes, ItemError> {
    let message = envelope.slice(HEADER_SIZE..);
    if envelope[0] & flags::COMPRESSED == 0 {
        return Ok(message);
    }
    if !is_gzip {
        return Err(ItemError::Broken(
            "a message is compressed, but the request names no encoding".to_owned(),
        ));
    }
    GzipProvider::new().decompress_with_limit(&message, bytes_max).map_err(|error| match error.code {
        ErrorCode::ResourceExhausted => ItemError::TooLarge(bytes_max),
        _ => ItemError::Broken(error.message.unwrap_or_default()),
    })
}
