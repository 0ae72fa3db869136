//! What traces and `qmesh tap` show of a request. Queries and headers are left out, because they often hold secrets.

use http::{Method, StatusCode, Uri};
use qmesh::{Context, raw::CallSummary};

use crate::statuses::Status;

const METHOD: &str = "http.request.method";
const PATH: &str = "url.path";
const STATUS: &str = "http.response.status_code";
/// Maximum bytes of a method or a path. The rest is cut off.
const SHOWN_BYTES_MAX: usize = 200;

/// The method and the target of a request.
pub(crate) struct RequestLine(pub(crate) Method, pub(crate) Uri);

impl RequestLine {
    /// Adds the request to the span of the handler that serves it.
    pub(crate) fn trace_request(&self, cx: &Context) {
        cx.trace_attribute(METHOD, self.method());
        cx.trace_attribute(PATH, self.path());
    }

    /// Adds the response to that span.
    pub(crate) fn trace_response(&self, cx: &Context, status: Status, has_failed: bool) {
        cx.trace_attribute(STATUS, i64::from(status.http.as_u16()));
        match status.grpc {
            _ if !has_failed => {}
            Some(code) => cx.trace_error(code.name(), &format!("{}: {code}", self.text(None))),
            None => cx.trace_error(status.http.as_str(), &self.text(Some(status.http))),
        }
    }

    /// The same for the caller's span. `status` is `None` if there is no response.
    pub(crate) fn summary(&self, status: Option<StatusCode>) -> CallSummary {
        let summary =
            CallSummary::new(self.text(status)).attribute(METHOD, self.method()).attribute(PATH, self.path());
        match status {
            Some(status) => summary.attribute(STATUS, i64::from(status.as_u16())),
            None => summary,
        }
    }

    fn text(&self, status: Option<StatusCode>) -> String {
        let (method, path) = (self.method(), self.path());
        status.map_or_else(|| format!("{method} {path}"), |it| format!("{method} {path}: {}", it.as_str()))
    }

    fn method(&self) -> &str {
        cut(self.0.as_str())
    }

    fn path(&self) -> &str {
        cut(self.1.path())
    }
}

pub(crate) fn cut(text: &str) -> &str {
    text.get(..text.floor_char_boundary(SHOWN_BYTES_MAX)).unwrap_or(text)
}
