//! What traces and `qmesh tap` show of a request. Queries and headers are left out, because they often hold secrets.

use http::{Method, Uri};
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
        if has_failed {
            cx.trace_error(
                status.grpc.map_or_else(|| status.http.as_str(), |code| code.name()),
                &self.text(Some(status)),
            );
        }
    }

    /// The same for the caller's span. `status` is `None` if there is no response.
    pub(crate) fn summary(&self, status: Option<Status>) -> CallSummary {
        let summary =
            CallSummary::new(self.text(status)).attribute(METHOD, self.method()).attribute(PATH, self.path());
        match status {
            Some(status) => summary.attribute(STATUS, i64::from(status.http.as_u16())),
            None => summary,
        }
    }

    fn text(&self, status: Option<Status>) -> String {
        let (method, path) = (self.method(), self.path());
        match status {
            None => format!("{method} {path}"),
            Some(Status { grpc: Some(code), .. }) => format!("{method} {path}: {code}"),
            Some(Status { http, .. }) => format!("{method} {path}: {}", http.as_str()),
        }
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
