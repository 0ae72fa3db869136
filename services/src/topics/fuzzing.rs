//! The frames between the nodes of topics, as a fuzz target.

use crate::topics::frames::Frame;

/// Parses the bytes as one stream item from a publishing node.
///
/// # Panics
/// If a frame changes when it is written and read again.
pub fn services_topic_frames(mut bytes: &[u8]) {
    while let Some(frame) = Frame::take(&mut bytes) {
        let mut written = Vec::new();
        frame.put(&mut written);
        assert_eq!(Frame::take(&mut &written[..]), Some(frame));
    }
}
