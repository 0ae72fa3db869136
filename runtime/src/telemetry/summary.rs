//! What the caller of a raw method tells traces and taps about its call.

use crate::call::handler_notes::AttributeValue;

/// Describes a call in the terms of its own protocol, for
/// [`RawMethod::call_summarized`](crate::raw::RawMethod::call_summarized).
#[derive(Clone, Debug)]
#[must_use]
pub struct CallSummary {
    pub(super) text: String,
    pub(super) attributes: Vec<(&'static str, AttributeValue)>,
}

impl CallSummary {
    /// Creates a summary with a line for `qmesh tap` and `qmesh trace`, such as `GET /orders: 404`.
    pub const fn new(text: String) -> Self {
        Self { text, attributes: Vec::new() }
    }

    /// Adds an attribute to the caller's span.
    pub fn attribute(mut self, name: &'static str, value: impl Into<AttributeValue>) -> Self {
        self.attributes.push((name, value.into()));
        self
    }
}
