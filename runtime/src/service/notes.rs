//! How a handler's notes get to its answer: headers and trailers by the context, and the text and the
//! code of an error by what its type implements.

use std::{fmt::Display, ops::Deref};

use crate::{
    call::notes::{AnswerMetadata, AnswerMetadataError, Section},
    contract::{Code, ErrorCode},
    service::Context,
};

/// Finds the text and the code of an error. If the type lacks the trait for one of the methods, the
/// compiler takes the method of `Unexplained`.
#[derive(Debug)]
pub struct ErrorProbe<'a, E>(pub &'a E);

/// What an error says whose type has no text, or names no code.
#[derive(Debug)]
pub struct Unexplained;

impl Context {
    /// Adds a header to the answer, for a caller from outside of the mesh: a gRPC client reads it as
    /// initial metadata. Typed clients get no headers. Call this before the handler returns.
    ///
    /// # Errors
    /// The key is none of [`Metadata`](crate::Metadata), the value is not printable ASCII, or the answer
    /// would have more than 64 headers and trailers, or more than 8 KiB of them. The entry is left out.
    pub fn add_header(
        &self,
        key: impl Into<String>,
        value: impl Into<String>,
    ) -> Result<(), AnswerMetadataError> {
        self.add_to_answer(Section::Headers, key.into(), value.into())
    }

    /// As [`add_header`](Self::add_header), for a trailer, which follows the answer or the last item of
    /// its stream. Call this, too, before the handler returns.
    ///
    /// # Errors
    /// As [`add_header`](Self::add_header).
    pub fn add_trailer(
        &self,
        key: impl Into<String>,
        value: impl Into<String>,
    ) -> Result<(), AnswerMetadataError> {
        self.add_to_answer(Section::Trailers, key.into(), value.into())
    }

    pub(super) fn add_to_answer(
        &self,
        section: Section,
        key: String,
        value: String,
    ) -> Result<(), AnswerMetadataError> {
        match self.head().labels.notepad() {
            Some(notepad) => notepad.write(|notes| notes.metadata.add(section, key, value)),
            // Checked all the same, so that a test with a typed client finds a wrong entry.
            None => AnswerMetadata::default().add(section, key, value),
        }
    }
}

/// Returns the handler's answer. If that is an error and the caller takes notes, `explain` is asked for
/// the text and the code.
///
/// # Errors
/// The handler's own error.
#[inline]
pub fn explained<T, E>(
    cx: &Context,
    answer: Result<T, E>,
    explain: impl FnOnce(&E) -> (Option<String>, Option<Code>),
) -> Result<T, E> {
    if let Err(error) = &answer
        && let Some(notepad) = cx.head().labels.notepad()
    {
        let (text, code) = explain(error);
        notepad.write(|notes| notes.explain(text, code));
    }
    answer
}

// === impl ErrorProbe, Unexplained ===

impl<E: Display> ErrorProbe<'_, E> {
    /// The text of the error.
    #[must_use]
    pub fn probed_text(&self) -> Option<String> {
        Some(self.0.to_string())
    }
}

impl<E: ErrorCode> ErrorProbe<'_, E> {
    /// The code of the error.
    #[must_use]
    pub fn probed_code(&self) -> Option<Code> {
        Some(self.0.code())
    }
}

impl<E> Deref for ErrorProbe<'_, E> {
    type Target = Unexplained;

    fn deref(&self) -> &Unexplained {
        &Unexplained
    }
}

impl Unexplained {
    /// No text.
    #[must_use]
    pub const fn probed_text(&self) -> Option<String> {
        None
    }

    /// No code.
    #[must_use]
    pub const fn probed_code(&self) -> Option<Code> {
        None
    }
}
