//! The span in which a reminder's job runs. It continues the trace of the call that set the reminder, or starts one.

use std::thread;

use opentelemetry::{KeyValue, trace::SpanKind};
use tokio::time::Instant;

use crate::{
    call::Reason,
    telemetry::{
        Telemetry,
        messaging::start_below,
        moment::Moment,
        names::{self, MethodName, Status},
        parent::{TraceParent, Within},
        recorder::{LateCall, Recorder, RetentionDecision},
        span::Span,
        trace::is_decided,
        tracer::NewSpan,
    },
};

/// The span is named like a call of the job. Dropping it before its [end](Self::end) records a panic or a
/// cancellation.
#[derive(Debug)]
pub(crate) struct ReminderSpan<'a> {
    telemetry: &'a Telemetry,
    job: MethodName<'a>,
    /// The entity's key, if spans may have it.
    key: Option<&'a str>,
    since: Instant,
    /// `None` once it has ended.
    span: Option<Span>,
}

impl<'a> ReminderSpan<'a> {
    pub(crate) fn begin(
        telemetry: &'a Telemetry,
        job: MethodName<'a>,
        key: &'a str,
        parent: TraceParent,
    ) -> Self {
        let starts_trace = telemetry.recorder().is_some_and(Recorder::admits_trace);
        let retention =
            if starts_trace { RetentionDecision::StartsTrace } else { RetentionDecision::Inherits };
        let new = NewSpan {
            name: names::method(job.service, job.method).into(),
            kind: SpanKind::Consumer,
            ..NewSpan::internal("", Moment::now())
        };
        let mut span = start_below(telemetry, parent.context().unwrap_or_default(), retention, new);
        let key = telemetry.records_causes().then_some(key);
        if let Some(key) = key {
            span.set(names::KEY, key.to_owned());
        }
        Self { telemetry, job, key, since: Instant::now(), span: Some(span) }
    }

    /// Runs the job so that its calls, messages and log events are below this span.
    pub(crate) fn within<F: Future>(&self, job: F) -> Within<F> {
        let parent = self.span.as_ref().map(Span::as_parent);
        let parent = parent.filter(|parent| parent.retained.is_some() || is_decided(&parent.context));
        Within::new(parent.map(|parent| parent.clone().into_context()), job)
    }

    /// Ends the span. `error` is why the job has failed.
    pub(crate) fn end(mut self, error: Option<&str>) {
        let status = if error.is_some() { Status::ServiceError } else { Status::Ok };
        let cause = error.filter(|_| self.telemetry.records_causes());
        self.finish(status, cause.unwrap_or_default());
    }

    fn finish(&mut self, status: Status, detail: &str) {
        let Some(mut span) = self.span.take() else { return };
        span.end_with_cause(status, detail, Moment::now());
        let Self { job: method, key, since, .. } = *self;
        if let Some(recorder) = self.telemetry.recorder()
            && span.as_parent().retained.is_none()
            && recorder.is_notable(status, since)
        {
            let call =
                LateCall { method, kind: SpanKind::Consumer, since, status, code: None, detail, trace: None };
            recorder.store_late(&call, &|attributes| {
                attributes.extend(key.map(|key| KeyValue::new(names::KEY, key.to_owned())));
            });
        }
    }
}

impl Drop for ReminderSpan<'_> {
    fn drop(&mut self) {
        let reason = if thread::panicking() { Reason::Panicked } else { Reason::Cancelled };
        self.finish(Status::Failed(reason), "");
    }
}
