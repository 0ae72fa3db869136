//! What a handler adds to the trace of its call.

use crate::{
    call::handler_notes::{self, AttributeValue, HandlerNotes},
    service::Context,
};

impl Context {
    /// Adds an attribute to the call's server span. Call it in the handler itself, not in a task.
    ///
    /// A call has up to 16 attributes. They are dropped if [`trace_causes`](crate::Config::trace_causes) is off.
    pub fn trace_attribute(&self, name: &'static str, value: impl Into<AttributeValue>) {
        self.add_notes(HandlerNotes { attributes: vec![(name, value.into())], ..HandlerNotes::default() });
    }

    /// Makes traces and the server's metrics count the call as a service error, even if the handler returns a value.
    /// It is for protocols whose errors are values, such as HTTP's statuses. The caller is not affected.
    pub fn trace_error(&self, code: &str, text: &str) {
        let (code, text) = (Some(code.to_owned()), text.to_owned());
        self.add_notes(HandlerNotes { code, text, is_error: true, ..HandlerNotes::default() });
    }

    fn add_notes(&self, notes: HandlerNotes) {
        if self.core().telemetry.sink.records_failures() {
            handler_notes::add(notes);
        }
    }
}
