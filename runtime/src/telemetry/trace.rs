//! Trace context propagation: with a call, and from a handler to the calls that it makes.
//!
//! Within a process, the OpenTelemetry context carries the trace. While the handler of a traced call is
//! polled, the call's context is the current one, so that `tracing` spans and the handler's own calls become
//! children of the call. Nodes without telemetry do this, too: they propagate the trace that they received.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicU32},
};

use opentelemetry::{
    self, Context,
    baggage::BaggageExt as _,
    trace::{SpanContext, SpanId, TraceContextExt as _, TraceFlags, TraceId, TraceState},
};

use crate::{
    call::inherited::{self, Traced},
    random::Random,
    telemetry::{
        moment::Moment,
        parent::TraceParent,
        recorder::{TracePosition, new_trace},
        span::SpanParent,
        tracer::{Decided, Tracer},
    },
};

/// The trace context of a call.
#[derive(Clone, Debug, Default)]
pub(crate) enum Trace {
    /// No sampling decision has been made yet.
    #[default]
    Undecided,
    /// The first caller decided not to sample the trace.
    Unsampled,
    /// The call carries a trace context or baggage.
    Of(Arc<TraceContext>),
}

/// A position in a trace, and baggage.
#[derive(Debug)]
pub(crate) struct TraceContext {
    /// The parent for the spans of the call.
    pub(crate) span_parent: SpanParent,
    /// When the context arrived at this node.
    pub(crate) since: Moment,
    /// Set if this node makes the call and records it.
    pub(crate) attempts: Option<Attempts>,
}

/// The trace context of a call, before it is encoded as Protobuf (`wire/trace.rs`).
#[derive(Debug, Default)]
pub(crate) struct TraceHeader {
    /// The ids of the trace and its span, and the flags, as in W3C's `traceparent`. `None` if no sampling
    /// decision has been made, and empty if the decision was not to start a trace.
    pub(crate) ids: Option<Vec<u8>>,
    /// W3C's `tracestate`.
    pub(crate) state: String,
    pub(crate) baggage: Vec<Baggage>,
    /// The ids of the trace that the nodes' flight recorders retain, if they differ from `ids`.
    pub(crate) retained: Option<Vec<u8>>,
}

/// An entry of W3C's baggage.
#[derive(Debug)]
pub(crate) struct Baggage {
    pub(crate) key: String,
    pub(crate) value: String,
    pub(crate) properties: String,
}

/// Marks a context without a span, in which no trace may start.
#[derive(Debug)]
pub(crate) struct Unsampled;

/// The state needed to create a span for each attempt of a call.
#[derive(Debug)]
pub(crate) struct Attempts {
    pub(crate) tracer: Arc<Tracer>,
    pub(crate) is_exported: bool,
    /// The full name of the method.
    pub(crate) method: String,
    /// The number of attempts so far.
    pub(crate) count: AtomicU32,
}

/// The size of a trace id, a span id and the flags, in bytes.
const IDS_BYTES: usize = 16 + 8 + 1;
/// The budget in bytes for a call's trace state and baggage, reduced by [`METADATA_ENTRY_BYTES`] for each
/// metadata entry. A call's head may use this much in addition to its metadata, regardless of the peer's
/// metadata limit.
const STATE_BYTES_MAX: usize = 1000;
/// Maximum bytes that trace state and baggage may additionally take from the unused part of the peer's
/// metadata limit. Together with `STATE_BYTES_MAX`, this covers the amount of baggage that W3C requires to be
/// propagated.
const SPARE_BYTES_MAX: usize = 8192;
/// The bytes of the budget that are reserved for encoding each metadata entry.
const METADATA_ENTRY_BYTES: usize = 10;
/// The maximum overhead of Protobuf per entry of the baggage.
const BAGGAGE_ENTRY_BYTES: usize = 12;

/// A trace that every node on its path is asked to retain.
pub(crate) struct MarkedTrace {
    pub(crate) trace: Trace,
    /// The trace id.
    pub(crate) id: String,
}

impl Trace {
    pub(crate) fn of(span_parent: SpanParent, attempts: Option<Attempts>) -> Self {
        Self::Of(Arc::new(TraceContext { span_parent, since: Moment::now(), attempts }))
    }

    /// The trace of the handler that is being polled.
    #[inline]
    pub(crate) fn inherited() -> Self {
        match inherited::traced() {
            Traced::Undecided => Self::Undecided,
            Traced::Unsampled => Self::Unsampled,
            Traced::Context => Self::of_current_context(),
        }
    }

    #[cold]
    fn of_current_context() -> Self {
        Self::of(SpanParent::of(Context::current()), None)
    }

    /// The same position, for work that begins now.
    pub(crate) fn continued_now(&self) -> Self {
        let Self::Of(trace) = self else { return self.clone() };
        Self::of(trace.span_parent.clone(), None)
    }

    /// W3C's headers `traceparent` and `tracestate`, with which the trace continues elsewhere or later.
    pub(crate) fn w3c_headers(&self) -> (Option<String>, Option<String>) {
        let Self::Of(trace) = self else { return (None, None) };
        TraceParent::of(&trace.span_parent).header_values()
    }

    /// The trace id as a string, if there is one.
    pub(crate) fn id(&self) -> Option<String> {
        let Self::Of(trace) = self else { return None };
        trace.span_parent.trace_id()
    }

    #[inline]
    pub(crate) const fn is_undecided(&self) -> bool {
        matches!(self, Self::Undecided)
    }

    #[inline]
    pub(crate) const fn is_unsampled(&self) -> bool {
        matches!(self, Self::Unsampled)
    }

    /// The header for a call with this metadata, to a peer that accepts this many bytes of metadata.
    pub(crate) fn header(&self, metadata: &BTreeMap<String, String>, metadata_bytes_max: u64) -> TraceHeader {
        match self {
            Self::Undecided => TraceHeader::default(),
            Self::Unsampled => TraceHeader { ids: Some(Vec::new()), ..TraceHeader::default() },
            Self::Of(trace) => trace.header(budget(metadata, metadata_bytes_max)),
        }
    }

    /// Marks the trace so that every node on its path retains it, and returns it with its id.
    pub(crate) fn into_retained(self, ids: &Random) -> MarkedTrace {
        let position = |context: &Context| {
            let new = || TracePosition { trace: new_trace(ids), span: SpanId::INVALID, is_local: false };
            TracePosition::of(context).unwrap_or_else(new)
        };
        let context = match &self {
            Self::Undecided => Context::new(),
            Self::Unsampled => Context::new().with_value(Unsampled),
            Self::Of(trace) => trace.span_parent.context.clone(),
        };
        let position = position(&context);
        MarkedTrace {
            trace: Self::of(SpanParent { context, retained: Some(position) }, None),
            id: position.trace.to_string(),
        }
    }

    /// The trace of an incoming call. Unreadable parts are ignored.
    pub(crate) fn read(header: TraceHeader) -> Self {
        let TraceHeader { ids, state, baggage, retained } = header;
        let retained = retained.and_then(|ids| parse_position(&ids));
        let context = match ids {
            None => return retained.map_or(Self::Undecided, Self::retained_only),
            Some(ids) if ids.is_empty() && baggage.is_empty() && retained.is_none() => {
                return Self::Unsampled;
            }
            Some(ids) if ids.is_empty() => Context::new().with_value(Unsampled),
            Some(ids) => match parse_span(&ids, &state) {
                None => return retained.map_or(Self::Undecided, Self::retained_only),
                Some(span) => Context::new().with_remote_span_context(span),
            },
        };
        if baggage.is_empty() {
            return Self::of(SpanParent { context, retained }, None);
        }
        let entries = baggage.into_iter();
        let entries = entries.map(|entry| (entry.key.into(), (entry.value.into(), entry.properties.into())));
        let context = context.with_baggage(entries.collect::<opentelemetry::baggage::Baggage>());
        Self::of(SpanParent { context, retained }, None)
    }

    /// A retained trace without a sampling decision.
    fn retained_only(position: TracePosition) -> Self {
        Self::of(SpanParent { context: Context::new(), retained: Some(position) }, None)
    }
}

impl TraceContext {
    fn header(&self, budget: usize) -> TraceHeader {
        let context = &self.span_parent.context;
        let mut header =
            if is_decided(context) { build_header(context, budget) } else { TraceHeader::default() };
        // Send the retained trace's ids only if they differ from the sampled trace's. Otherwise, the receiver
        // retains the trace under the sampled ids.
        let sampled_ids = TracePosition::sampled(context).map(|position| (position.trace, position.span));
        if let Some(position) =
            self.span_parent.retained.filter(|position| sampled_ids != Some((position.trace, position.span)))
        {
            header.retained = Some([&position.trace.to_bytes()[..], &position.span.to_bytes()].concat());
        }
        header
    }
}

/// Whether a context has a sampling decision.
pub(crate) fn is_decided(context: &Context) -> bool {
    context.span().span_context().is_valid()
        || context.get::<Unsampled>().is_some()
        || context.get::<Decided>().is_some()
}

/// How many bytes of trace state and baggage fit beside the metadata.
fn budget(metadata: &BTreeMap<String, String>, metadata_bytes_max: u64) -> usize {
    let bytes: usize = metadata.iter().map(|(key, value)| key.len() + value.len()).sum();
    let spare = usize::try_from(metadata_bytes_max).unwrap_or(usize::MAX).saturating_sub(bytes);
    (STATE_BYTES_MAX + spare.min(SPARE_BYTES_MAX)).saturating_sub(METADATA_ENTRY_BYTES * metadata.len())
}

fn build_header(context: &Context, mut budget: usize) -> TraceHeader {
    let mut header = TraceHeader::default();
    let span = context.span();
    let span = span.span_context();
    let mut ids = Vec::with_capacity(IDS_BYTES);
    if span.is_valid() {
        ids.extend_from_slice(&span.trace_id().to_bytes());
        ids.extend_from_slice(&span.span_id().to_bytes());
        ids.push(span.trace_flags().to_u8());
        let state = span.trace_state().header();
        if let Some(remaining) = budget.checked_sub(state.len()) {
            (budget, header.state) = (remaining, state);
        }
    }
    header.ids = Some(ids);
    let mut baggage: Vec<_> = context.baggage().iter().collect();
    // Sort, so that the same entries are dropped every time if space runs out.
    baggage.sort_unstable_by(|(one, _), (other, _)| one.as_str().cmp(other.as_str()));
    for (key, (value, properties)) in baggage {
        let (key, value, properties) = (key.as_str(), value.as_str(), properties.as_str());
        let length = key.len() + value.len() + properties.len() + BAGGAGE_ENTRY_BYTES;
        let Some(remaining) = budget.checked_sub(length) else { continue };
        budget = remaining;
        let [key, value, properties] = [key, value, properties].map(str::to_owned);
        header.baggage.push(Baggage { key, value, properties });
    }
    header
}

/// Reads a span on another node. Bytes after the known ones are ignored.
fn parse_span(ids: &[u8], tracestate: &str) -> Option<SpanContext> {
    let (trace, rest) = ids.split_first_chunk()?;
    let (span, rest) = rest.split_first_chunk()?;
    let flags = TraceFlags::new(*rest.first()?);
    let state: TraceState = tracestate.parse().unwrap_or_default();
    let span = SpanContext::new(TraceId::from_bytes(*trace), SpanId::from_bytes(*span), flags, true, state);
    span.is_valid().then_some(span)
}

/// Reads the position in a retained trace on another node. Bytes after the known ones are ignored.
fn parse_position(ids: &[u8]) -> Option<TracePosition> {
    let (trace, rest) = ids.split_first_chunk()?;
    let (span, _) = rest.split_first_chunk()?;
    let (trace, span) = (TraceId::from_bytes(*trace), SpanId::from_bytes(*span));
    (trace != TraceId::INVALID).then_some(TracePosition { trace, span, is_local: false })
}

#[cfg(test)]
mod tests;
