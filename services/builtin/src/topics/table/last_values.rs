//! The last values (retained messages) that this node has published, for subscribers that come later.

use std::collections::BTreeMap;

use crate::topics::{Message, Subscribe, TopicError, matches};

/// Maximum last values per node. Beyond it, the message is not published.
const LAST_VALUES_MAX: usize = 10_000;
/// Maximum total size of a node's last values. Beyond it, the message is not published.
const LAST_BYTES_MAX: usize = 16 << 20;

/// The last values by topic.
#[derive(Debug, Default)]
pub(super) struct LastValues {
    values: BTreeMap<String, LastValue>,
    bytes: usize,
}

#[derive(Debug)]
pub(super) struct LastValue {
    pub(super) message: Message,
    pub(super) unix_ms: u64,
}

impl LastValues {
    /// Replaces the value of the message's topic. An empty payload removes it.
    pub(super) fn store(&mut self, message: &Message, unix_ms: u64) -> Result<(), TopicError> {
        let parts = message.parts();
        let old_bytes = self.values.get(parts.topic).map(|last| last.message.parts().len());
        let other_bytes = self.bytes - old_bytes.unwrap_or(0);
        if parts.payload.is_empty() {
            self.values.remove(parts.topic);
            self.bytes = other_bytes;
            return Ok(());
        }
        if other_bytes + parts.len() > LAST_BYTES_MAX
            || (old_bytes.is_none() && self.values.len() >= LAST_VALUES_MAX)
        {
            let (count, bytes) = (self.values.len(), self.bytes);
            let why = format!(
                "this node keeps {count} last values, {bytes} bytes in total; an empty payload removes one"
            );
            return Err(TopicError::Full(why));
        }
        self.bytes = other_bytes + parts.len();
        self.values.insert(parts.topic.to_owned(), LastValue { message: message.clone(), unix_ms });
        Ok(())
    }

    pub(super) fn has(&self, topic: &str) -> bool {
        self.values.contains_key(topic)
    }

    /// The values that a new subscription gets.
    pub(super) fn of(&self, request: &Subscribe) -> impl Iterator<Item = &LastValue> {
        let all = self.values.iter().take_while(|_| request.wants_last_values());
        all.filter(|(topic, _)| matches(&request.filter, topic)).map(|(_, last)| last)
    }
}
