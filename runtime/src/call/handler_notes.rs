//! What a running handler tells telemetry about its call: the cause of its failure, and attributes.
//!
//! Few handlers have notes, so they stay out of the state that each poll copies. During a poll they are on a
//! thread-local stack, since one handler may poll another.

use std::cell::RefCell;

use crate::{call::inherited, contract::Code};

/// Maximum attributes of a call. Further ones are dropped.
const HANDLER_ATTRIBUTES_MAX: usize = 16;

thread_local! {
    static POLLED: RefCell<Vec<HandlerNotes>> = const { RefCell::new(Vec::new()) };
}

/// The notes of one handler.
#[derive(Debug, Default)]
pub(crate) struct HandlerNotes {
    /// The code of the error.
    pub(crate) code: Option<String>,
    /// The message of the error or of the panic.
    pub(crate) text: String,
    /// Whether the call counts as a service error, although it may have returned a value.
    pub(crate) is_error: bool,
    /// Whether the code blames the request rather than the service, as `NotFound` does.
    pub(crate) blames_request: bool,
    pub(crate) attributes: Vec<(&'static str, AttributeValue)>,
}

/// The value of an attribute, for [`Context::trace_attribute`](crate::Context::trace_attribute).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AttributeValue {
    /// A string.
    Text(String),
    /// An integer.
    Number(i64),
}

/// Adds notes to the handler that is being polled, if there is one.
#[cold]
pub(crate) fn add(notes: HandlerNotes) {
    if let Some(had_notes) = inherited::mark_notes() {
        POLLED.with_borrow_mut(|stack| match stack.last_mut().filter(|_| had_notes) {
            Some(earlier) => earlier.merge(notes),
            None => stack.push(notes),
        });
    }
}

/// Notes why the handler that is being polled has failed.
pub(crate) fn add_cause(code: Option<Code>, text: String) {
    let blames_request = code.is_some_and(|code| !code.is_server_fault());
    add(HandlerNotes {
        code: code.map(|code| code.to_string()),
        text,
        blames_request,
        ..HandlerNotes::default()
    });
}

/// Takes the notes that a handler has added in the poll that has just ended.
pub(super) fn take() -> HandlerNotes {
    POLLED.with_borrow_mut(Vec::pop).unwrap_or_default()
}

// === impl HandlerNotes, AttributeValue ===

impl HandlerNotes {
    /// A later cause replaces an earlier one, unless the handler has declared that one itself.
    pub(super) fn merge(&mut self, later: Self) {
        if later.is_error || (!self.is_error && (later.code.is_some() || !later.text.is_empty())) {
            (self.code, self.text, self.is_error) = (later.code, later.text, later.is_error);
            self.blames_request = later.blames_request;
        }
        self.attributes.extend(later.attributes);
        self.attributes.truncate(HANDLER_ATTRIBUTES_MAX);
    }
}

impl From<String> for AttributeValue {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<&str> for AttributeValue {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<i64> for AttributeValue {
    fn from(number: i64) -> Self {
        Self::Number(number)
    }
}
