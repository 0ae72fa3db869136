//! What a handler says beside its answer, for callers that know no contract: the text and the code of
//! its own error, and headers and trailers.
//!
//! Only a caller that asks for notes gets them. Typed callers do not ask, and pay nothing.

use parking_lot::Mutex;

use crate::{
    call::{ENTRIES_MAX, metadata::is_key},
    contract::Code,
};

/// Maximum size of all keys and values in a response's headers and trailers, in at most 64 entries. Beyond
/// it, `add_header` fails.
const ANSWER_METADATA_BYTES_MAX: usize = 8 * 1024;
/// Maximum length of a service's error message for external clients. Longer messages are truncated.
const ERROR_TEXT_BYTES_MAX: usize = 2 * 1024;

/// The headers and trailers of an answer, as the handler [added](crate::Context::add_header) them. A key
/// may occur several times. The values of keys that end in `-bin` are in Base64.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AnswerMetadata {
    /// What comes before the answer.
    pub headers: Vec<(String, String)>,
    /// What comes after the answer, or after the last item of its stream.
    pub trailers: Vec<(String, String)>,
}

/// Why a header or a trailer was not added to an answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AnswerMetadataError {
    /// The key is none that [`Metadata`](crate::Metadata) allows.
    #[error("`{}` is no metadata key: it takes 1 to 64 of a-z, 0-9, `-`, `_` and `.`", .0.escape_debug())]
    Key(String),
    /// The value of this key has a character that HTTP does not carry.
    #[error("the value of `{0}` is not printable ASCII: use Base64 and a key that ends in `-bin`")]
    Value(String),
    /// The answer has no room for the entry.
    #[error(
        "an answer has at most {ENTRIES_MAX} headers and trailers, of {ANSWER_METADATA_BYTES_MAX} bytes in all"
    )]
    Full,
}

/// Which of the two lists an entry belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Section {
    Headers,
    Trailers,
}

/// The notes of one answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Notes {
    /// The text of the service's own error, if its type has one.
    pub(crate) text: Option<String>,
    pub(crate) code: Option<Code>,
    pub(crate) metadata: AnswerMetadata,
}

/// Holds the notes of one call from the handler's start to its answer.
#[derive(Debug, Default)]
pub(crate) struct Notepad(Mutex<Option<Box<Notes>>>);

impl AnswerMetadata {
    /// Adds an entry.
    ///
    /// # Errors
    /// The entry cannot travel. Nothing has changed.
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

impl Notes {
    /// Sets the text and the code of the service's own error.
    pub(crate) fn explain(&mut self, text: Option<String>, code: Option<Code>) {
        (self.text, self.code) = (text.map(cut), code);
    }
}

/// The text, cut to the length that an error may have.
pub(crate) fn cut(mut text: String) -> String {
    if text.len() > ERROR_TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(ERROR_TEXT_BYTES_MAX - '…'.len_utf8()));
        text.push('…');
    }
    text
}

impl Notepad {
    /// Changes the notes.
    pub(crate) fn write<T>(&self, change: impl FnOnce(&mut Notes) -> T) -> T {
        change(self.0.lock().get_or_insert_default())
    }

    /// Takes the notes, if something was written.
    pub(crate) fn take(&self) -> Option<Box<Notes>> {
        self.0.lock().take()
    }
}
