//! The `tracing` span around service code, so that each log line identifies its call.
//!
//! The span is only created if a subscriber enables it. Its level is `ERROR`, so it applies to log lines of
//! every level, regardless of the subscriber's level filter.

use std::{
    mem::DropGuard,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use tracing::{
    Instrument as _, Level, Span, error_span, instrument::Instrumented, level_filters::LevelFilter,
};

use crate::call::Caller;

/// The span of one call, of one job (a lifecycle hook or periodic task), or of a continued trace. It may be empty.
#[derive(Clone, Debug)]
pub(crate) struct LogSpan(Span);

/// The target of the span that ractor, the actor library, enters while an actor runs. The fields of that span
/// are of no use to qmesh users.
const RACTOR_TARGET: &str = "ractor";

/// The span that the untraced calls of one batch and method have in common, and that method's number. Creating
/// and formatting a span takes longer than the rest of a small call.
#[derive(Debug)]
pub(crate) struct SharedLogSpan(OnceLock<(usize, Arc<LogSpan>)>);

/// Whether the subscriber only prints the fields of spans. Other subscribers may count, time or export spans,
/// and so need one for each call.
static IS_SHAREABLE: AtomicBool = AtomicBool::new(false);

impl SharedLogSpan {
    pub(crate) const fn new() -> Self {
        Self(OnceLock::new())
    }

    /// Returns the span for a call of this method. Only the batch's first method shares its span.
    pub(crate) fn of_method(&self, method: usize, create: impl Fn() -> LogSpan) -> Arc<LogSpan> {
        match self.0.get_or_init(|| (method, Arc::new(create()))) {
            (first, span) if *first == method => Arc::clone(span),
            _ => Arc::new(create()),
        }
    }
}

impl LogSpan {
    /// The target of all these spans.
    pub(crate) const TARGET: &str = "qmesh::call";

    /// Lets calls with equal fields share a span from now on.
    #[cfg(feature = "run")]
    pub(crate) fn allow_sharing() {
        IS_SHAREABLE.store(true, Relaxed);
    }

    /// Whether calls with equal fields may share a span.
    #[inline]
    pub(crate) fn is_shareable() -> bool {
        IS_SHAREABLE.load(Relaxed)
    }

    /// Whether a subscriber may be interested in the span.
    #[inline]
    pub(crate) fn is_wanted() -> bool {
        Level::ERROR <= LevelFilter::current()
    }

    pub(crate) const fn empty() -> Self {
        Self(Span::none())
    }

    /// The span of a call. `trace` is the id of its trace, if it has one.
    pub(crate) fn of_call(service: &str, method: &str, caller: &Caller, trace: Option<String>) -> Self {
        let trace = trace.map(tracing::field::display);
        outside_ractor_span(|| {
            Self(error_span!(target: LogSpan::TARGET, "call", %service, %method, %caller, trace))
        })
    }

    /// The span of a lifecycle hook or periodic job.
    pub(crate) fn of_job(service: &str, job: &str) -> Self {
        if !Self::is_wanted() {
            return Self::empty();
        }
        outside_ractor_span(|| Self(error_span!(target: LogSpan::TARGET, "job", %service, %job)))
    }

    /// The span of work that continues the trace with this id.
    pub(crate) fn of_trace(trace: &str) -> Self {
        outside_ractor_span(|| Self(error_span!(target: LogSpan::TARGET, "within", %trace)))
    }

    /// The span of the current handler or job, for work that it hands off.
    pub(crate) fn current() -> Self {
        if !Self::is_wanted() {
            return Self::empty();
        }
        let current = Span::current();
        Self(if is_ractor_span(&current) { Span::none() } else { current })
    }

    /// Whether the span is disabled, and so adds nothing to log lines.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_disabled()
    }

    #[cfg(feature = "tracing-layer")]
    pub(crate) const fn as_span(&self) -> &Span {
        &self.0
    }

    /// Runs `work` within the span.
    pub(crate) fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        if self.is_empty() {
            return work();
        }
        outside_ractor_span(|| self.0.in_scope(work))
    }

    /// Instruments `work` with the span.
    pub(crate) fn around<F: Future>(self, work: F) -> Instrumented<F> {
        work.instrument(self.0)
    }
}

fn is_ractor_span(span: &Span) -> bool {
    span.metadata().is_some_and(|metadata| metadata.target().starts_with(RACTOR_TARGET))
}

/// Runs `work` outside of ractor's span, if that is the current one.
fn outside_ractor_span<T>(work: impl FnOnce() -> T) -> T {
    let current = Span::current();
    if !is_ractor_span(&current) {
        return work();
    }
    current.with_subscriber(|(span, subscriber)| subscriber.exit(span));
    // Enters the span again, even if `work` panics.
    let _reenter = DropGuard::new(current, |current| {
        current.with_subscriber(|(span, subscriber)| subscriber.enter(span));
    });
    work()
}
