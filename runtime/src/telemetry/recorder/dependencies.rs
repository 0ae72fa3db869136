//! Reads from the retained traces which service calls which, for the console's graph of services.

use opentelemetry::trace::{SpanId, SpanKind};

use super::{Recorder, RetainedSpan};
use crate::telemetry::names;

/// Maximum pairs in one response. Those of older traces are left out.
const DEPENDENCIES_MAX: usize = 512;
/// Maximum spans read for one response, since calls that record a span wait meanwhile.
const SPANS_READ_MAX: usize = 4096;
/// Maximum ancestors searched for a call's handler.
const ANCESTORS_MAX: usize = 16;

impl Recorder {
    /// The sorted pairs of a caller and the service that it has called from this node. A caller is a service, a
    /// consumer of messages, `client/NAME`, or `node/NAME` for a call from outside a handler.
    pub(crate) fn dependencies(&self) -> Vec<(String, String)> {
        let (store, mut found) = (self.store.lock(), Vec::<(String, String)>::new());
        let (mut shapes, mut spans_read) = (Vec::new(), 0);
        for (_, trace) in store.traces() {
            // Most traces repeat a newer one, and would use up the limit.
            let shape = shape(&trace.spans);
            let Err(at) = shapes.binary_search(&shape) else { continue };
            shapes.insert(at, shape);
            spans_read += trace.spans.len();
            if spans_read > SPANS_READ_MAX {
                break;
            }
            for call in trace.spans.iter().filter(|span| is_call(span)) {
                let Some(from) = self.caller(call, &trace.spans) else { continue };
                let pair = (&*from, call.method().service);
                if let Err(at) = found.binary_search_by(|(from, to)| (&**from, &**to).cmp(&pair)) {
                    found.insert(at, (from, call.method().service.to_owned()));
                }
                if found.len() == DEPENDENCIES_MAX {
                    return found;
                }
            }
        }
        found
    }

    /// `None` if the caller's span is not in the trace, for example because it is still running.
    fn caller(&self, call: &RetainedSpan, spans: &[RetainedSpan]) -> Option<String> {
        if let Some(guest) = call.text(names::GUEST) {
            return Some(guest);
        }
        let mut span = call;
        for _ in 0..ANCESTORS_MAX {
            if span.parent == SpanId::INVALID {
                return (!span.has(names::ALONE)).then(|| format!("node/{}", self.node));
            }
            span = spans.iter().find(|parent| parent.id == span.parent)?;
            if matches!(span.kind, SpanKind::Server | SpanKind::Consumer) {
                let name = if span.has(names::DESTINATION) { &*span.name } else { span.method().service };
                return Some(name.to_owned());
            }
        }
        None
    }
}

/// Tells most kinds of traces apart, without reading more than the name of the last span.
fn shape(spans: &[RetainedSpan]) -> (&str, usize) {
    let name_bytes = spans.iter().filter(|span| !span.is_event).map(|span| span.name.len()).sum();
    (spans.last().map_or("", |span| &*span.name), name_bytes)
}

fn is_call(span: &RetainedSpan) -> bool {
    matches!(span.kind, SpanKind::Client | SpanKind::Producer)
        && !span.has(names::ATTEMPT)
        && !span.has(names::DESTINATION)
}
