//! Topic messages, in the form that publishers build and the form that subscribers share.

use std::{collections::BTreeSet, fmt, panic::RefUnwindSafe, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::topics::{TopicError, filters::check_topic};

/// Maximum total size of headers and payload in bytes. Larger messages are rejected.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// A message's *weight* is how much it counts towards queue limits: 1, plus 1 for each full multiple of this
/// size.
pub(super) const WEIGHT_BYTES: usize = 64 << 10;
/// The first line of the headers. Headers use the NATS format, so they pass through the NATS listener
/// unchanged.
const HEADERS_FIRST_LINE: &str = "NATS/1.0\r\n";

/// A message with headers or other options, for [`Topics::publish_with`](super::Topics::publish_with).
#[derive(Clone, Debug)]
#[must_use]
pub struct Publication {
    topic: String,
    reply_to: String,
    headers: String,
    invalid_header: Option<String>,
    payload: Bytes,
    pub(super) is_retained: bool,
}

/// A message that a subscriber got. Cheap to clone.
#[derive(Clone)]
pub struct Message(Arc<Shared>);

struct Shared {
    /// The topic, the reply topic, the headers and the payload, concatenated.
    bytes: Bytes,
    topic_end: usize,
    reply_end: usize,
    headers_end: usize,
    publisher: Arc<str>,
    /// The marks that readers have set with `Message::mark`, to recognize duplicates.
    marks: Mutex<BTreeSet<Arc<str>>>,
}

// A message may pass across `catch_unwind`, because a panic cannot leave `marks` half updated.
impl RefUnwindSafe for Shared {}

/// The parts of a message. Absent parts are empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Parts<'a> {
    pub(crate) topic: &'a str,
    pub(crate) reply_to: &'a str,
    pub(crate) headers: &'a [u8],
    pub(crate) payload: &'a [u8],
}

impl Publication {
    /// A message for a topic.
    pub fn new(topic: impl Into<String>, payload: impl Into<Bytes>) -> Self {
        let (topic, payload) = (topic.into(), payload.into());
        Self {
            topic,
            reply_to: String::new(),
            headers: String::new(),
            invalid_header: None,
            payload,
            is_retained: false,
        }
    }

    /// Adds a header. Its name has no spaces and no `:`, and its value has no line break.
    pub fn header(mut self, name: &str, value: &str) -> Self {
        let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b':');
        if !is_name || value.contains(['\r', '\n']) {
            self.invalid_header = Some(name.to_owned());
        }
        match self.headers.strip_suffix("\r\n") {
            Some(before) => self.headers.truncate(before.len()),
            None => self.headers.push_str(HEADERS_FIRST_LINE),
        }
        self.headers.extend([name, ": ", value, "\r\n\r\n"]);
        self
    }

    /// Sets the topic on which the publisher expects replies.
    pub fn reply_to(mut self, topic: impl Into<String>) -> Self {
        self.reply_to = topic.into();
        self
    }

    /// Retains the message as the last value of its topic, for later subscribers. The value lasts until this
    /// node stops. An empty payload removes the last value.
    pub const fn retain(mut self) -> Self {
        self.is_retained = true;
        self
    }

    pub(crate) fn parts(&self) -> Result<Parts<'_>, TopicError> {
        if let Some(name) = &self.invalid_header {
            let rule = "its name must have no spaces and no `:`, and its value must have no line break";
            return Err(TopicError::Invalid(format!("the header {name:?} is not valid: {rule}")));
        }
        let Self { topic, reply_to, headers, payload, .. } = self;
        Ok(Parts { topic, reply_to, headers: headers.as_bytes(), payload })
    }
}

impl<'a> Parts<'a> {
    /// The names and values of the headers, in their order.
    pub(crate) fn fields(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        let lines = self.headers.split(|byte| *byte == b'\n').skip(1);
        lines
            .filter_map(|line| str::from_utf8(line).ok()?.split_once(':'))
            .map(|(name, value)| (name, value.trim()))
    }

    /// Validates everything except the topic, which is validated when its subscribers are looked up.
    pub(super) fn check(&self) -> Result<(), TopicError> {
        let bytes = self.headers.len() + self.payload.len();
        if bytes > PAYLOAD_BYTES_MAX {
            let why = format!(
                "the message has {bytes} bytes, and a topic accepts at most {PAYLOAD_BYTES_MAX}; use a mailbox or a stream"
            );
            return Err(TopicError::Invalid(why));
        }
        if self.reply_to.is_empty() { Ok(()) } else { check_topic(self.reply_to) }
    }

    pub(super) const fn len(&self) -> usize {
        self.topic.len() + self.reply_to.len() + self.headers.len() + self.payload.len()
    }

    pub(super) const fn weight(&self) -> usize {
        1 + self.len() / WEIGHT_BYTES
    }

    pub(super) fn in_order(&self) -> [&[u8]; 4] {
        [self.topic.as_bytes(), self.reply_to.as_bytes(), self.headers, self.payload]
    }
}

impl Message {
    pub(super) fn copy_of(parts: Parts<'_>, publisher: &Arc<str>) -> Self {
        Self::from_shared_bytes(parts.in_order().concat().into(), parts, publisher)
    }

    /// Creates a message backed by `bytes`, which must be the concatenation of `parts`.
    pub(super) fn from_shared_bytes(bytes: Bytes, parts: Parts<'_>, publisher: &Arc<str>) -> Self {
        let topic_end = parts.topic.len();
        let reply_end = topic_end + parts.reply_to.len();
        let headers_end = reply_end + parts.headers.len();
        Self(Arc::new(Shared {
            bytes,
            topic_end,
            reply_end,
            headers_end,
            publisher: Arc::clone(publisher),
            marks: Mutex::default(),
        }))
    }

    /// The topic.
    #[must_use]
    pub fn topic(&self) -> &str {
        str::from_utf8(self.topic_bytes()).unwrap_or_default()
    }

    /// The payload.
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        &self.0.bytes[self.0.headers_end..]
    }

    /// The topic on which the publisher expects replies.
    #[must_use]
    pub fn reply_to(&self) -> Option<&str> {
        str::from_utf8(&self.0.bytes[self.0.topic_end..self.0.reply_end]).ok().filter(|name| !name.is_empty())
    }

    /// The names and values of the headers, in their order.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        self.parts().fields()
    }

    /// The name of the node that published the message, from its certificate.
    ///
    /// Suppose that node `ada` published the message to a queue group member on node `bob`. If that member
    /// left and `bob` redirected the message to another node, this returns `ada via bob`. Only `bob` is
    /// verified in that case.
    #[must_use]
    pub fn publisher(&self) -> &str {
        &self.0.publisher
    }

    /// The original publisher, without the redirecting node.
    pub(super) fn first_publisher(&self) -> &str {
        self.publisher().split_once(' ').map_or_else(|| self.publisher(), |(first, _)| first)
    }

    /// Marks the message, visibly to all subscriptions on this node. A reader with several subscriptions uses
    /// the mark to skip duplicates.
    pub(crate) fn mark(&self, mark: &Arc<str>) {
        self.0.marks.lock().insert(Arc::clone(mark));
    }

    pub(crate) fn has_mark(&self, mark: &str) -> bool {
        self.0.marks.lock().contains(mark)
    }

    pub(crate) fn parts(&self) -> Parts<'_> {
        let (headers, reply_to) = (&self.0.bytes[self.0.reply_end..self.0.headers_end], self.reply_to());
        Parts {
            topic: self.topic(),
            reply_to: reply_to.unwrap_or_default(),
            headers,
            payload: self.payload(),
        }
    }

    pub(super) fn has_headers(&self) -> bool {
        self.0.headers_end > self.0.reply_end
    }

    pub(super) fn topic_bytes(&self) -> &[u8] {
        &self.0.bytes[..self.0.topic_end]
    }

    pub(super) fn weight(&self) -> usize {
        1 + self.0.bytes.len() / WEIGHT_BYTES
    }
}

// === impl Message ===

impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut message = f.debug_struct("Message");
        message.field("topic", &self.topic()).field("bytes", &self.payload().len()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adding_a_header_does_not_copy_the_earlier_ones() {
        let add = |publication: Publication, _| publication.header("a", "");
        let allocated =
            allocation_counter::measure(|| drop((0..10_000).fold(Publication::new("a", ""), add)));
        assert!((1..1 << 20).contains(&allocated.bytes_total), "{allocated:?}");
    }
}
