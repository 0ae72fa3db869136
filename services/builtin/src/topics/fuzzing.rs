//! The frames, names and headers of topics, as fuzz targets.

use crate::topics::{
    filters::{assert_tree_agrees, check_filter, check_topic},
    frames::Frame,
    message::Parts,
};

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

/// Parses the bytes as a message's headers, and as words that are a topic and filters.
///
/// # Panics
/// If a header spans lines, or the tree of filters disagrees with `matches`.
pub fn services_topic_names(bytes: &[u8]) {
    let mut fields = Parts { topic: "", reply_to: "", headers: bytes, payload: &[] }.fields();
    assert!(fields.all(|(name, value)| !name.contains([':', '\n']) && !value.contains('\n')));
    let text = String::from_utf8_lossy(bytes);
    let Some((topic, filters)) = text.split_once(' ').filter(|(topic, _)| check_topic(topic).is_ok()) else {
        return;
    };
    let filters = filters.split(' ').filter(|filter| check_filter(filter).is_ok());
    assert_tree_agrees(topic, &Vec::from_iter(filters.take(8)));
}
