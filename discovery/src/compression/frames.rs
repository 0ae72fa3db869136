//! zstd frames with a prefix. Each has its own context, so a channel keeps nothing but its history.

use zstd::zstd_safe::{self, CCtx, CParameter, DCtx};

use crate::{Rejection, config::MESSAGE_BYTES_MAX};

const LEVEL: i32 = 1;

/// `None` if zstd has no memory, or the peer would reject the message for its size.
pub(super) fn compress(message: &[u8], prefix: &[u8]) -> Option<Vec<u8>> {
    if message.len() > MESSAGE_BYTES_MAX {
        return None;
    }
    let mut context = CCtx::try_create()?;
    context.set_parameter(CParameter::CompressionLevel(LEVEL)).ok()?;
    context.ref_prefix(prefix).ok()?;
    let mut frame = Vec::with_capacity(zstd_safe::compress_bound(message.len()));
    context.compress2(&mut frame, message).ok()?;
    Some(frame)
}

pub(super) fn decompress(frame: &[u8], prefix: &[u8]) -> Result<Vec<u8>, Rejection> {
    let size = zstd_safe::get_frame_content_size(frame).ok().flatten().ok_or(Rejection::Malformed)?;
    let size = usize::try_from(size).ok().filter(|size| *size <= MESSAGE_BYTES_MAX).ok_or(Rejection::Bomb)?;
    let mut context = DCtx::create();
    let mut message = Vec::with_capacity(size);
    let decoded = context.ref_prefix(prefix).and_then(|_| context.decompress(&mut message, frame));
    if decoded == Ok(size) { Ok(message) } else { Err(Rejection::Malformed) }
}
