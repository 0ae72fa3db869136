//! Spans for failed and slow calls that were not recorded from their start.

use std::{
    ops::Range,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use opentelemetry::{
    KeyValue,
    trace::{SpanId, SpanKind, TraceId},
};
use tokio::time::Instant;

use super::{
    Recorder, RetainedSpan, TEXT_BYTES_MAX, TracePosition, bucket::Bucket, fair::Class, new_trace, truncated,
};
use crate::{
    call::{Failure, inherited},
    telemetry::{
        client::CallShape,
        moment::Moment,
        names::{self, MethodName, Status},
    },
    time::duration::millis,
};

/// Maximum late spans per second of any class.
const LATE_SPANS_PER_SECOND: u32 = 1000;
/// Beyond that rate, each class gets one span in this many milliseconds, so that a rare error still passes.
const LATE_CLASS_PERIOD_MS: u64 = 10;
/// Maximum spans per second that pass in that way. Beyond it, the classes of a group count as one.
const LATE_RARE_SPANS_PER_SECOND: u32 = 1000;
/// How many classes that limit tells apart. A collision lets a span pass.
const LATE_CLASS_SLOTS: usize = 64;
/// A shorter wait gets no span of its own below a late span.
const LATE_WAIT_MIN: Duration = Duration::from_millis(1);

/// A call that has ended without spans.
pub(crate) struct LateCall<'a> {
    pub(crate) method: MethodName<'a>,
    pub(crate) kind: SpanKind,
    pub(crate) since: Instant,
    pub(crate) status: Status,
    /// The code of a service's error.
    pub(crate) code: Option<&'a str>,
    pub(crate) detail: &'a str,
    /// The [late trace](inherited::late_trace) of the call's own handler.
    pub(crate) trace: Option<u128>,
}

/// A call that the mesh has failed, and that has no spans.
#[derive(Clone, Debug)]
pub(crate) struct UnretainedFailure<'a> {
    pub(crate) method: MethodName<'a>,
    pub(crate) shape: CallShape,
    /// Whether this node was the serving side.
    pub(crate) is_served: bool,
    /// `None` if the start time is not known.
    pub(crate) since: Option<Instant>,
    /// The other node.
    pub(crate) peer: Option<&'a str>,
    pub(crate) key: Option<&'a str>,
    pub(crate) failure: &'a Failure,
}

/// Bounds the time that a flood of errors spends on spans.
pub(super) struct LateLimit {
    any_class: Bucket,
    any_shape: Bucket,
    since: Instant,
    /// Hashes of a class and the period in which it has last passed.
    passed: [AtomicU64; LATE_CLASS_SLOTS],
}

impl Recorder {
    /// Whether a call with this status and start deserves a [late span](Self::store_late).
    pub(crate) fn is_notable(&self, status: Status, since: Instant) -> bool {
        status != Status::Ok || self.is_slow(since, Instant::now())
    }

    /// Stores the span of a notable call, subject to a rate limit. `describe` adds its attributes. Returns the
    /// span's position, also if it was stored before.
    #[cold]
    pub(crate) fn store_late(
        &self,
        call: &LateCall<'_>,
        describe: &dyn Fn(&mut Vec<KeyValue>),
    ) -> Option<TracePosition> {
        let own = call.trace.map(TracePosition::late);
        if own.is_some_and(|own| self.has_span(own)) {
            return own;
        }
        let MethodName { service, method } = call.method;
        let detail = truncated(call.detail, TEXT_BYTES_MAX);
        let class = || Class::new(&[service, method, call.status.code(), call.code.unwrap_or("")], detail);
        if !self.late_limit.passes(&class) {
            return None;
        }
        let mut attributes = vec![KeyValue::new(names::ALONE, true)];
        attributes.extend(call.code.map(|code| KeyValue::new(names::ERROR_CODE, code.to_owned())));
        describe(&mut attributes);
        let is_nested = || matches!(call.kind, SpanKind::Client | SpanKind::Producer);
        let calling_handler =
            if is_nested() { inherited::late_trace().map(TracePosition::late) } else { None };
        let since = Moment::of(call.since);
        let span = RetainedSpan {
            id: own.map_or_else(|| self.new_span(), |own| own.span),
            parent: calling_handler.map_or(SpanId::INVALID, |handler| handler.span),
            name: names::method(service, method).into(),
            kind: call.kind.clone(),
            is_root: true,
            is_event: false,
            since,
            took: Moment::now().since(since),
            status: Some(call.status),
            detail: detail.to_owned(),
            attributes,
        };
        let trace = own.or(calling_handler).map_or_else(|| new_trace(&self.ids), |position| position.trace);
        let (position, class) =
            (TracePosition { trace, span: span.id, is_local: true }, self.class_of(&span));
        // No peer has a part of this trace.
        self.store.lock().add(trace, Some(span.bounded()), class);
        Some(position)
    }

    /// Stores a wait of the call at `parent`, such as its time in the queue.
    pub(crate) fn store_late_wait(&self, parent: TracePosition, name: &'static str, wait: Range<Instant>) {
        let took = wait.end.saturating_duration_since(wait.start);
        if took < LATE_WAIT_MIN {
            return;
        }
        let span = RetainedSpan {
            id: self.new_span(),
            parent: parent.span,
            name: name.into(),
            kind: SpanKind::Internal,
            is_root: false,
            is_event: false,
            since: Moment::of(wait.start),
            took,
            status: None,
            detail: String::new(),
            attributes: Vec::new(),
        };
        self.store.lock().add(parent.trace, Some(span), None);
    }

    fn has_span(&self, position: TracePosition) -> bool {
        let store = self.store.lock();
        store
            .get(position.trace)
            .is_some_and(|stored| stored.spans.iter().any(|span| span.id == position.span))
    }

    /// Stores the late span of a call that the mesh has failed.
    #[cold]
    pub(crate) fn failed(&self, call: &UnretainedFailure<'_>) {
        let code = call.failure.code().map(|code| code.to_string());
        let late = LateCall {
            method: call.method,
            kind: call.shape.kind(call.is_served),
            since: call.since.unwrap_or_else(Instant::now),
            status: Status::of_failure(call.failure),
            code: code.as_deref(),
            detail: call.failure.detail(),
            trace: None,
        };
        self.store_late(&late, &|attributes| {
            attributes.push(KeyValue::new(names::OUTCOME, call.failure.outcome().name()));
            attributes.extend(call.peer.map(|peer| KeyValue::new(names::PEER, peer.to_owned())));
            attributes.extend(call.key.map(|key| KeyValue::new(names::KEY, key.to_owned())));
        });
    }
}

// === impl TracePosition, LateLimit ===

impl TracePosition {
    /// The span that a handler with this [late trace](inherited::late_trace) gets.
    pub(crate) fn late(trace: u128) -> Self {
        let [span @ .., _, _, _, _, _, _, _, _] = trace.to_be_bytes();
        Self { trace: TraceId::from(trace), span: SpanId::from_bytes(span), is_local: true }
    }
}

impl LateLimit {
    pub(super) fn new() -> Self {
        let passed = [const { AtomicU64::new(0) }; LATE_CLASS_SLOTS];
        Self {
            any_class: Bucket::new(LATE_SPANS_PER_SECOND),
            any_shape: Bucket::new(LATE_RARE_SPANS_PER_SECOND),
            since: Instant::now(),
            passed,
        }
    }

    fn passes(&self, class: &dyn Fn() -> Class) -> bool {
        if self.any_class.take() {
            return true;
        }
        let Class { group, shape } = class();
        self.is_first_in_period(group ^ shape) && (self.any_shape.take() || self.is_first_in_period(!group))
    }

    fn is_first_in_period(&self, hash: u64) -> bool {
        let stamp = hash.wrapping_add(millis(self.since.elapsed()) / LATE_CLASS_PERIOD_MS);
        let [.., slot] = hash.to_be_bytes();
        self.passed[usize::from(slot) % LATE_CLASS_SLOTS].swap(stamp, Relaxed) != stamp
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_flood_is_limited_with_one_text_or_many_and_another_error_still_passes() {
        let limit = LateLimit::new();
        let passed = |shape: fn(u64) -> u64| {
            (0..10_000).filter(|number| limit.passes(&|| Class { group: 1, shape: shape(*number) })).count()
        };
        assert_eq!(passed(|_| 0), LATE_SPANS_PER_SECOND as usize + 1);
        assert!(limit.passes(&|| Class { group: 1, shape: 1 << 40 }));
        assert!(passed(|number| number) < 2 * LATE_RARE_SPANS_PER_SECOND as usize);
        assert!(limit.passes(&|| Class { group: 2 << 40, shape: 0 }));
    }
}
