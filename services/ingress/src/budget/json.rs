//! Estimates the memory of parsed JSON, which can be 150 times the size of its text.

/// Returns an upper estimate of the memory that a tree of JSON values needs, without building the tree. It
/// covers `serde_json::Value` and GraphQL's values. The text need not be valid.
#[must_use]
pub fn json_tree_bytes(text: &[u8]) -> usize {
    let (mut bytes, mut is_in_string, mut is_escaped) = (text.len(), false, false);
    for byte in text {
        if is_in_string {
            is_in_string = is_escaped || *byte != b'"';
            is_escaped = !is_escaped && *byte == b'\\';
            continue;
        }
        is_in_string = *byte == b'"';
        // A collection allocates for several values at once, and then grows by doubling.
        bytes = bytes.saturating_add(match byte {
            b'{' => 640,
            b'[' => 320,
            b',' => 160,
            b':' => 128,
            _ => 0,
        });
    }
    bytes
}
