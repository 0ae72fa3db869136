//! The span in which a durable entity's reply waits for its commit.

use std::sync::Arc;

use opentelemetry::{Context, KeyValue, trace::SpanKind};
use tokio::time::Instant;

use crate::{
    call::{
        Caller, Failure,
        inherited::{self, Traced},
    },
    telemetry::{
        client::{TraceDecision, decide_sampling},
        moment::Moment,
        names::{self, MethodName, Status},
        recorder::{LateCall, Recorder, RetentionDecision},
        server::QueuedCall,
        span::{Span, SpanParent},
        tracer::NewSpan,
    },
};

#[derive(Debug)]
pub(crate) enum CommitSpan {
    Recorded(Box<Span>),
    /// The call has no spans, and gets late ones if the commit makes it slow.
    Late(Box<LateCommit>),
}

/// What the late span of a call needs after its handler has ended.
#[derive(Debug)]
pub(crate) struct LateCommit {
    recorder: Arc<Recorder>,
    service: Arc<str>,
    method: &'static str,
    caller: Caller,
    key: Option<Arc<str>>,
    /// The [late trace](inherited::late_trace) of the handler.
    trace: Option<u128>,
    queued_at: Instant,
    held_at: Instant,
}

impl CommitSpan {
    /// Starts the wait of the current handler's reply.
    pub(crate) fn begin(call: &QueuedCall<'_>) -> Option<Self> {
        if let Some(span) = recorded_span(call) {
            return Some(Self::Recorded(Box::new(span)));
        }
        Some(Self::Late(Box::new(LateCommit {
            recorder: Arc::clone(call.service.sink.tracer()?.recorder()?),
            service: Arc::clone(&call.service.service),
            method: call.method.1.name,
            caller: call.caller.clone(),
            key: call.key().cloned(),
            trace: inherited::late_trace(),
            queued_at: call.queued_at,
            held_at: Instant::now(),
        })))
    }

    /// `is_value` tells whether the handler has returned a value, and `failure` why the commit has failed.
    pub(crate) fn end(self, is_value: bool, failure: Option<&Failure>) {
        let failed = failure.map(|failure| Status::Failed(failure.reason()));
        match self {
            Self::Recorded(mut span) => span.end_internal(failed, Moment::now()),
            Self::Late(commit) => {
                let answered = if is_value { Status::Ok } else { Status::ServiceError };
                commit.store_if_slow(failed.unwrap_or(answered));
            }
        }
    }
}

/// Starts a child of the current handler's span, if that is recorded.
fn recorded_span(call: &QueuedCall<'_>) -> Option<Span> {
    let tracer = call.service.sink.tracer().filter(|_| inherited::traced() == Traced::Context)?;
    let SpanParent { context, retained } = SpanParent::of(Context::current());
    let TraceDecision::Recorded(parent, is_exported) =
        decide_sampling(tracer, &context, retained, RetentionDecision::Inherits)
    else {
        return None;
    };
    let attributes = vec![KeyValue::new(names::NODE, call.service.node.clone())];
    let new = NewSpan { attributes, ..NewSpan::internal(names::COMMIT_SPAN, Moment::now()) };
    Some(tracer.start(new, &parent, is_exported))
}

impl LateCommit {
    fn store_if_slow(&self, status: Status) {
        let now = Instant::now();
        if !self.recorder.is_slow(self.queued_at, now) {
            return;
        }
        let call = LateCall {
            method: MethodName { service: &self.service, method: self.method },
            kind: SpanKind::Server,
            since: self.queued_at,
            status,
            code: None,
            detail: "",
            trace: self.trace,
        };
        let stored = self.recorder.store_late(&call, &|attributes| {
            attributes.push(KeyValue::new(names::PEER, self.caller.name().to_owned()));
            attributes.extend(self.key.as_ref().map(|key| KeyValue::new(names::KEY, key.to_string())));
        });
        if let Some(parent) = stored {
            self.recorder.store_late_wait(parent, names::COMMIT_SPAN, self.held_at..now);
        }
    }
}
