//! Collects a handler's response metadata, which the code also calls *notes* or *answer metadata*. The
//! headers and trailers come from the context. An error's message and code come from the traits that the
//! error's type implements.

use std::{fmt::Display, ops::Deref, sync::Arc};

use crate::{
    call::{
        handler_notes, inherited,
        notes::{AnswerMetadata, AnswerMetadataError, ResponseMetadataBuffer, Section},
        uncaught,
    },
    contract::{
        Code, ErrorCode,
        cause::{self, Marks},
    },
    service::Context,
};

/// Extracts the message and code of an error. If `E` does not implement `Display` (for the message) or
/// `ErrorCode` (for the code), method resolution falls back to `Unexplained`.
#[derive(Debug)]
pub struct ErrorProbe<'a, E>(pub &'a E);

/// The fallback for error types that have no message or no code.
#[derive(Debug)]
pub struct Unexplained;

/// Adds trailers while a response stream runs. See [`Context::stream_trailers`].
#[derive(Clone, Debug)]
pub struct StreamTrailers(Arc<ResponseMetadataBuffer>);

impl StreamTrailers {
    /// Adds a trailer. Call this before the stream ends.
    ///
    /// # Errors
    /// As [`Context::add_header`].
    pub fn add(&self, key: impl Into<String>, value: impl Into<String>) -> Result<(), AnswerMetadataError> {
        self.0.write(|notes| notes.metadata.add(Section::Trailers, key.into(), value.into()))
    }
}

impl Context {
    /// Adds a response header for external clients. A gRPC client reads it as initial metadata. Typed clients
    /// get no headers. Call this before the handler returns.
    ///
    /// # Errors
    /// The key is not a valid [`Metadata`](crate::Metadata) key, the value is not printable ASCII, or the
    /// response would exceed 64 headers and trailers or 8 KiB of them. The entry is not added.
    pub fn add_header(
        &self,
        key: impl Into<String>,
        value: impl Into<String>,
    ) -> Result<(), AnswerMetadataError> {
        self.add_to_answer(Section::Headers, key.into(), value.into())
    }

    /// Adds a trailer, which follows the response or the last item of its stream. Like
    /// [`add_header`](Self::add_header), call this before the handler returns.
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

    /// Returns a handle for the trailers that are known only after the handler has returned its stream. `None` if the
    /// caller gets no headers and trailers.
    #[must_use]
    pub fn stream_trailers(&self) -> Option<StreamTrailers> {
        self.head().labels.response_metadata().cloned().map(StreamTrailers)
    }

    pub(crate) fn add_to_answer(
        &self,
        section: Section,
        key: String,
        value: String,
    ) -> Result<(), AnswerMetadataError> {
        match self.head().labels.response_metadata() {
            Some(response_metadata) => {
                response_metadata.write(|notes| notes.metadata.add(section, key, value))
            }
            // The caller did not request metadata. Validate the entry anyway, so that a test with a typed
            // client catches an invalid one.
            None => AnswerMetadata::default().add(section, key, value),
        }
    }
}

/// Returns the handler's result. If it is an error whose message or code is needed, `explain` provides them.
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
        && needs_explanation(cx)
    {
        let ((text, code), marks) = cause::collect(|| explain(error));
        record_error(cx, text, code, marks);
    }
    answer
}

#[cold]
fn needs_explanation(cx: &Context) -> bool {
    cx.core().telemetry.sink.tracer().is_some()
        || cx.head().labels.response_metadata().is_some()
        || inherited::has_received_uncaught()
}

fn record_error(cx: &Context, text: Option<String>, code: Option<Code>, marks: Marks) {
    handler_notes::add_cause(code, text.clone().unwrap_or_default());
    uncaught::check_code(code, marks.cause(code));
    let Some(buffer) = cx.head().labels.response_metadata() else { return };
    buffer.write(|notes| {
        notes.explain(text, code);
        notes.cause = marks.cause(code);
    });
}

// === impl ErrorProbe, Unexplained ===

impl<E: Display> ErrorProbe<'_, E> {
    /// The error message.
    #[must_use]
    pub fn probed_text(&self) -> Option<String> {
        Some(self.0.to_string())
    }
}

impl<E: ErrorCode> ErrorProbe<'_, E> {
    /// The code of the error.
    #[must_use]
    pub fn probed_code(&self) -> Option<Code> {
        Marks { cause: self.0.marked_cause(), ..Marks::NONE }.note();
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
    /// Returns no message.
    #[must_use]
    pub const fn probed_text(&self) -> Option<String> {
        None
    }

    /// Returns no code.
    #[must_use]
    pub const fn probed_code(&self) -> Option<Code> {
        None
    }
}
