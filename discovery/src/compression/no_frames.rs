//! A program without chitchat has no zstd, and announces no compression.

use crate::Rejection;

pub(super) const fn compress(_message: &[u8], _prefix: &[u8]) -> Option<Vec<u8>> {
    None
}

pub(super) const fn decompress(_frame: &[u8], _prefix: &[u8]) -> Result<Vec<u8>, Rejection> {
    Err(Rejection::Malformed)
}
