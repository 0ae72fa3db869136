//! Bounds the texts that a node retains.

/// The longest start of `text` that has at most `bytes_max` bytes.
pub(super) fn truncated(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}
