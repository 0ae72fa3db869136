//! Response metadata for untyped callers: headers, trailers, and the message and code of the service's own
//! error. The wire protocol calls this metadata "notes", hence the name of this module.
//!
//! The metadata is only collected if the caller requests it. Typed callers never do, so they have no
//! overhead.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use crate::{
    call::{ENTRIES_MAX, Failure, inherited::HandlerReport, metadata::is_key, meter::Meter},
    contract::{Cause, Code},
};

/// Maximum total size in bytes of the keys and values in a response's headers and trailers. `add_header`
/// fails if an entry would exceed this size, or the limit of 64 entries.
const ANSWER_METADATA_BYTES_MAX: usize = 8 * 1024;
/// Maximum length of a service's error message for external clients. Longer messages are truncated.
const ERROR_TEXT_BYTES_MAX: usize = 2 * 1024;

/// The response headers and trailers that the handler [added](crate::Context::add_header). A key may occur
/// several times. Values of keys that end in `-bin` are Base64-encoded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AnswerMetadata {
    /// Entries sent before the response.
    pub headers: Vec<(String, String)>,
    /// Entries sent after the response, or after the last item of its stream.
    pub trailers: Vec<(String, String)>,
}

/// An error from adding a header or trailer to a response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AnswerMetadataError {
    /// The key is not a valid [`Metadata`](crate::Metadata) key.
    #[error("`{}` is not a valid metadata key: use 1 to 64 of a-z, 0-9, `-`, `_` and `.`", .0.escape_debug())]
    Key(String),
    /// The value for this key contains a character that HTTP does not allow.
    #[error("the value of `{0}` is not printable ASCII: use Base64 and a key that ends in `-bin`")]
    Value(String),
    /// The entry would exceed the response's limit on entries or total size.
    #[error(
        "a response is limited to {ENTRIES_MAX} headers and trailers, and {ANSWER_METADATA_BYTES_MAX} bytes in total"
    )]
    Full,
}

/// Which of the two lists an entry belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Section {
    Headers,
    Trailers,
}

/// The metadata of one response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ResponseMetadata {
    /// The message of the service's own error, if its type has one.
    pub(crate) text: Option<String>,
    pub(crate) code: Option<Code>,
    pub(crate) cause: Option<Cause>,
    pub(crate) metadata: AnswerMetadata,
}

/// Collects the response metadata of one call while its handler runs.
#[derive(Debug, Default)]
pub(crate) struct ResponseMetadataBuffer {
    written: Mutex<Option<Box<ResponseMetadata>>>,
    /// The caller's meter. It is kept here, because every reply to a raw call passes through this buffer.
    pub(crate) meter: Option<Arc<dyn Meter>>,
    /// Whether the caller has a meter on another node.
    pub(crate) has_remote_meter: bool,
    /// Set when the meter rejects a reply. Boxed, because every raw call allocates this buffer.
    rejection: OnceLock<Box<Failure>>,
}

impl AnswerMetadata {
    /// Adds an entry.
    ///
    /// # Errors
    /// The entry is invalid or exceeds a limit. The metadata is unchanged.
    pub(crate) fn add(
        &mut self,
        section: Section,
        key: String,
        value: String,
    ) -> Result<(), AnswerMetadataError> {
        if !is_key(&key) {
            return Err(AnswerMetadataError::Key(key));
        }
        if !value.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
            return Err(AnswerMetadataError::Value(key));
        }
        let entries = || self.headers.iter().chain(&self.trailers);
        let bytes: usize = entries().map(|(key, value)| key.len() + value.len()).sum();
        if entries().count() >= ENTRIES_MAX || bytes + key.len() + value.len() > ANSWER_METADATA_BYTES_MAX {
            return Err(AnswerMetadataError::Full);
        }
        match section {
            Section::Headers => self.headers.push((key, value)),
            Section::Trailers => self.trailers.push((key, value)),
        }
        Ok(())
    }
}

impl ResponseMetadata {
    /// Sets the message and code of the service's own error.
    pub(crate) fn explain(&mut self, text: Option<String>, code: Option<Code>) {
        (self.text, self.code) = (text.map(cut), code);
    }
}

/// Truncates an error message to the maximum length.
pub(crate) fn cut(mut text: String) -> String {
    if text.len() > ERROR_TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(ERROR_TEXT_BYTES_MAX - '…'.len_utf8()));
        text.push('…');
    }
    text
}

impl ResponseMetadataBuffer {
    pub(crate) fn new(meter: Option<Arc<dyn Meter>>) -> Self {
        Self { written: Mutex::default(), meter, has_remote_meter: false, rejection: OnceLock::new() }
    }

    /// Creates the buffer for a call from another node.
    pub(crate) fn for_peer(has_remote_meter: bool) -> Self {
        Self { has_remote_meter, ..Self::default() }
    }

    /// Reports a reply to the caller's meter, if there is one, and returns whether the meter admits it.
    ///
    /// A rejected reply must still be delivered, without its body. The instance has answered, so the attempt
    /// must be neither counted against it nor retried. [`check_reply`](Self::check_reply) then fails the
    /// call.
    pub(crate) fn admit_reply(&self, bytes: usize) -> bool {
        let Some(Err(failure)) = self.meter.as_ref().map(|meter| meter.charge_reply(bytes)) else {
            return true;
        };
        self.rejection.get_or_init(|| Box::new(failure));
        false
    }

    /// Checks that the reply has its body.
    ///
    /// # Errors
    /// The meter has rejected the reply to one of the call's attempts.
    pub(crate) fn check_reply(&self) -> Result<(), Failure> {
        self.rejection.get().map_or(Ok(()), |failure| Err(Failure::clone(failure)))
    }

    /// Runs `change` on the buffered metadata.
    pub(crate) fn write<T>(&self, change: impl FnOnce(&mut ResponseMetadata) -> T) -> T {
        change(self.written.lock().get_or_insert_default())
    }

    /// Copies the metadata, if any was written.
    pub(crate) fn copy(&self) -> Option<ResponseMetadata> {
        self.written.lock().as_deref().cloned()
    }

    /// Like [`take`](Self::take), and adds the mark in the handler's report.
    pub(crate) fn take_for_reply(&self, report: HandlerReport) -> Option<Box<ResponseMetadata>> {
        let mut written = self.take()?;
        if report.is_uncaught {
            written.cause = Some(Cause::Uncaught);
        }
        Some(written)
    }

    /// Takes the metadata, if any was written.
    pub(crate) fn take(&self) -> Option<Box<ResponseMetadata>> {
        self.written.lock().take()
    }
}
