//! The trace context as the headers of [W3C's Trace Context](https://www.w3.org/TR/trace-context/). It has this
//! form wherever it is not part of a call: in HTTP requests, messages, outboxes, reminders, workflows and workers.

use std::{
    pin::Pin,
    task::{Context as TaskContext, Poll},
};

use opentelemetry::{
    Context,
    trace::{SpanContext, SpanId, TraceContextExt as _, TraceFlags, TraceId, TraceState},
};

use crate::{
    call::{
        LogSpan,
        inherited::{self, Traced},
    },
    telemetry::{
        recorder::TracePosition,
        span::SpanParent,
        state_entry::{self, StateEntry},
        trace::{Trace, Unsampled},
    },
};

/// The trace context from an HTTP request's headers.
///
/// Create it from the value of the `traceparent` header, as a string or as the header value type of any HTTP
/// library. If the header is missing or invalid, a new trace starts, as the W3C specification requires.
///
/// ```
/// use qmesh::trace::TraceParent;
///
/// let parent = TraceParent::from("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01");
/// assert_eq!(parent.trace_id().as_deref(), Some("0af7651916cd43dd8448eb211c80319c"));
/// assert_eq!(TraceParent::from("0af7651916cd43dd").trace_id(), None);
/// ```
#[derive(Clone, Debug, Default)]
pub struct TraceParent {
    /// OpenTelemetry's span, with the application's sampling decision.
    span: Option<SpanContext>,
    /// The position in the trace that the nodes retain.
    retained: Option<StateEntry>,
}

/// The future that [`within`] returns.
#[must_use = "a future does nothing until it is awaited"]
pub struct Within<F> {
    /// `None` if each call starts a new trace.
    parent: Option<Context>,
    /// Names the trace in log lines. It is created at the first poll.
    log_span: Option<LogSpan>,
    work: Pin<Box<F>>,
}

/// The length of a `traceparent` of version 00. Later versions may add to it.
const TRACEPARENT_LENGTH: usize = 55;
/// The known flags: sampled, and random trace id.
const KNOWN_FLAGS: u8 = 0b11;
/// Maximum entries of `tracestate`, by W3C. Further ones are dropped from the end.
const STATE_ENTRIES_MAX: usize = 32;

/// Runs `work` so that all its calls, through any client, belong to the trace of `parent`.
///
/// In an HTTP gateway, wrap the request handler to continue the request's trace:
///
/// ```
/// # use qmesh::prelude::*;
/// # #[qmesh::service(name = "docs.Shop")]
/// # trait Shop { async fn price(&self) -> u64; }
/// # type Headers = std::collections::HashMap<&'static str, String>;
/// async fn handle(headers: &Headers, shop: &ShopClient) -> Result<u64, Failure> {
///     qmesh::trace::within(headers.get("traceparent"), async { shop.price().await }).await
/// }
/// ```
///
/// Its log lines carry the trace's id. A task that `work` spawns is only included with `in_current_span` of
/// `tracing`, and qmesh's layer.
pub fn within<F: Future>(parent: impl Into<TraceParent>, work: F) -> Within<F> {
    Within::new(parent.into().context(), work)
}

/// Runs `work` so that its calls belong to the trace of `parent`.
pub(crate) fn adopt<T>(parent: &Context, work: impl FnOnce() -> T) -> T {
    let _attached = parent.clone().attach();
    #[cfg(feature = "tracing-layer")]
    let _exit = super::logs::ExitGuard::begin();
    inherited::adopt_trace(work)
}

/// The span that names the trace of `parent` in log lines. It is empty if they already name that trace.
fn span_of_trace(parent: &Context) -> LogSpan {
    let id_of = |context: &Context| SpanParent::of(context.clone()).trace_id();
    let is_new = |id: &String| {
        inherited::traced() != Traced::Context || id_of(&Context::current()).as_ref() != Some(id)
    };
    let id = LogSpan::is_wanted().then(|| id_of(parent)).flatten().filter(is_new);
    // As for a call's span, an empty span context keeps another layer from sampling a declined trace.
    let is_declined = parent.get::<Unsampled>().is_some();
    id.map_or_else(LogSpan::empty, |id| {
        let parent =
            if is_declined { parent.with_remote_span_context(SpanContext::NONE) } else { parent.clone() };
        adopt(&parent, || LogSpan::of_trace(&id))
    })
}

impl TraceParent {
    /// Returns the current span: a handler's span, the one set by [`within`], or OpenTelemetry's current
    /// span. A trace that exists only in the nodes' flight recorders, and not in OpenTelemetry, has no such
    /// span.
    #[must_use]
    #[inline]
    pub fn current() -> Self {
        Context::map_current(|context| Self { span: span_of(context), retained: None })
    }

    /// Like [`current`](Self::current), but also for a trace that only the flight recorders have. Store its
    /// [`headers`](Self::headers) to continue the trace later, on any node.
    #[must_use]
    #[inline]
    pub fn resumable() -> Self {
        Context::map_current(|context| Self::at(context, context.get().copied()))
    }

    /// Returns `true` if there is no trace to continue.
    #[must_use]
    pub const fn is_none(&self) -> bool {
        self.span.is_none() && self.retained.is_none()
    }

    /// Returns the headers that propagate the trace: `traceparent` and `tracestate`, or one of them. Empty if
    /// there is no trace.
    ///
    /// A trace that only the flight recorders have gets just a `tracestate`, because a `traceparent` would
    /// decide whether its receiver samples.
    pub fn headers(&self) -> impl Iterator<Item = (&'static str, String)> + use<> {
        let (parent, state) = self.header_values();
        parent.map(|it| ("traceparent", it)).into_iter().chain(state.map(|it| ("tracestate", it)))
    }

    /// Returns the values of the [headers](Self::headers) `traceparent` and `tracestate`.
    #[must_use]
    pub fn header_values(&self) -> (Option<String>, Option<String>) {
        let span = self.span.as_ref();
        let parent = span.map(|span| {
            format!("00-{}-{}-{:02x}", span.trace_id(), span.span_id(), span.trace_flags().to_u8())
        });
        let mut state = span.map(|span| span.trace_state().header()).unwrap_or_default();
        if let Some(entry) = self.retained {
            let mut entries = entry.text(span.map(SpanContext::trace_id));
            for other in other_entries(&state).take(STATE_ENTRIES_MAX - 1) {
                entries.push(',');
                entries.push_str(other);
            }
            state = entries;
        }
        (parent, Some(state).filter(|state| !state.is_empty()))
    }

    /// Like [`header_values`](Self::header_values), but a trace that only the flight recorders have gets a
    /// placeholder as its `traceparent`, which repeats the ids in its `tracestate`. This is for receivers that
    /// keep such a value from their sampler. The mesh ignores it when both headers return.
    #[must_use]
    pub fn header_values_with_placeholder(&self) -> (Option<String>, Option<String>) {
        let (parent, state) = self.header_values();
        let placeholder = |StateEntry { position, is_declined }| {
            format!("00-{}-{}-0{}", position.trace, position.span, u8::from(!is_declined))
        };
        (parent.or_else(|| self.retained.map(placeholder)), state)
    }

    /// Reads `traceparent` and `tracestate` from headers. Header names are case-insensitive.
    pub fn from_headers<'a>(headers: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let (mut parent, mut state) = (None, Vec::new());
        for (name, value) in headers {
            if name.eq_ignore_ascii_case("traceparent") {
                parent.get_or_insert(value);
            } else if name.eq_ignore_ascii_case("tracestate") {
                state.push(value);
            }
        }
        Self::from(parent).tracestate(state)
    }

    pub(super) fn of(parent: &SpanParent) -> Self {
        Self::at(&parent.context, parent.retained)
    }

    #[inline]
    fn at(context: &Context, position: Option<TracePosition>) -> Self {
        let entry = |position| StateEntry { position, is_declined: context.get::<Unsampled>().is_some() };
        Self { span: span_of(context), retained: position.filter(|it| it.span != SpanId::INVALID).map(entry) }
    }

    pub(super) fn into_span(self) -> Option<SpanContext> {
        self.span
    }

    /// Adds vendor-specific trace state from all values of the `tracestate` header, in order. Invalid values
    /// are skipped.
    #[must_use]
    pub fn tracestate<'a, H>(self, headers: impl IntoIterator<Item = &'a H>) -> Self
    where
        H: AsRef<[u8]> + ?Sized + 'a,
    {
        let texts: Vec<_> = headers.into_iter().filter_map(|header| text(header.as_ref())).collect();
        self.with_state(&texts.join(","))
    }

    fn with_state(self, state: &str) -> Self {
        let value = state.split(',').find_map(|entry| entry.trim().strip_prefix(state_entry::PREFIX));
        let trace = self.span.as_ref().map(SpanContext::trace_id);
        let retained = value.and_then(|value| StateEntry::parse(value, trace)).or(self.retained);
        let is_placeholder = |span: &SpanContext| {
            value.is_some_and(|value| value.starts_with(&format!("{}-{}", span.trace_id(), span.span_id())))
        };
        let span = self.span.filter(|span| !is_placeholder(span)).map(|span| {
            let others: Vec<_> = other_entries(state).collect();
            let others: TraceState = others.join(",").parse().unwrap_or_default();
            SpanContext::new(span.trace_id(), span.span_id(), span.trace_flags(), true, others)
        });
        Self { span, retained }
    }

    /// Returns the trace id as 32 hexadecimal digits, or `None` if a new trace will start.
    #[must_use]
    pub fn trace_id(&self) -> Option<String> {
        let retained = self.retained.map(|entry| entry.position.trace);
        self.span.as_ref().map(SpanContext::trace_id).or(retained).map(|trace| trace.to_string())
    }

    fn read(header: &[u8]) -> Option<Self> {
        let header = text(header)?;
        let (known, rest) = header.split_at_checked(TRACEPARENT_LENGTH)?;
        let fields: Vec<_> = known.split('-').collect();
        let [version, trace, span, flags] = fields[..] else { return None };
        let version = hex(version, 2)?;
        let has_valid_ending =
            if version == 0 { rest.is_empty() } else { rest.is_empty() || rest.starts_with('-') };
        if version == 0xff || !has_valid_ending {
            return None;
        }
        let trace = TraceId::from(hex(trace, 32)?);
        let span = SpanId::from(u64::try_from(hex(span, 16)?).ok()?);
        let flags = TraceFlags::new(u8::try_from(hex(flags, 2)?).ok()? & KNOWN_FLAGS);
        let span = SpanContext::new(trace, span, flags, true, TraceState::NONE);
        span.is_valid().then_some(Self { span: Some(span), retained: None })
    }

    /// The context in which the trace continues, if there is a trace.
    pub(super) fn context(self) -> Option<Context> {
        let context = match (self.span, self.retained) {
            (None, None) => return None,
            (Some(span), _) => Context::new().with_remote_span_context(span),
            (None, Some(entry)) if entry.is_declined => Context::new().with_value(Unsampled),
            (None, Some(_)) => Context::new(),
        };
        Some(SpanParent { context, retained: self.retained.map(|entry| entry.position) }.into_context())
    }

    /// The trace of a call with this parent.
    pub(crate) fn into_trace(self) -> Trace {
        self.context().map_or(Trace::Undecided, |context| Trace::of(SpanParent::of(context), None))
    }
}

#[inline]
fn span_of(context: &Context) -> Option<SpanContext> {
    let span = context.span();
    let span = span.span_context();
    span.is_valid().then(|| span.clone())
}

/// The entries of a `tracestate`, except for qmesh's own.
fn other_entries(state: &str) -> impl Iterator<Item = &str> {
    state.split(',').map(str::trim).filter(|it| !it.is_empty() && !it.starts_with(state_entry::PREFIX))
}

/// A header's value as a trimmed string.
fn text(header: &[u8]) -> Option<&str> {
    Some(str::from_utf8(header).ok()?.trim_matches([' ', '\t']))
}

/// Parses exactly `length` lower-case hexadecimal digits.
pub(super) fn hex(digits: &str, length: usize) -> Option<u128> {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let is_number = digits.len() == length && digits.bytes().all(is_digit);
    is_number.then(|| u128::from_str_radix(digits, 16).ok()).flatten()
}

// === impl TraceParent ===

impl<H: AsRef<[u8]> + ?Sized> From<&H> for TraceParent {
    fn from(header: &H) -> Self {
        Self::read(header.as_ref()).unwrap_or_default()
    }
}

impl<H: AsRef<[u8]> + ?Sized> From<Option<&H>> for TraceParent {
    fn from(header: Option<&H>) -> Self {
        header.map(Self::from).unwrap_or_default()
    }
}

// === impl Within ===

impl<F> Within<F> {
    pub(super) fn new(parent: Option<Context>, work: F) -> Self {
        Self { parent, log_span: None, work: Box::pin(work) }
    }
}

impl<F: Future> Future for Within<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<F::Output> {
        let Self { parent, log_span, work } = &mut *self;
        let Some(parent) = parent else { return work.as_mut().poll(cx) };
        let log_span = log_span.get_or_insert_with(|| span_of_trace(parent));
        log_span.run(|| adopt(parent, || work.as_mut().poll(cx)))
    }
}

impl_debug!(Within<F>, it => { parent: it.parent });

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";

    #[test]
    fn headers_are_parsed_according_to_the_w3c_specification() {
        let valid = format!("00-{TRACE}-b7ad6b7169203331-01");
        let future_version = |rest: &str| format!("cc-{TRACE}-b7ad6b7169203331-09{rest}");
        for header in [
            valid.clone(),
            format!(" {valid}\t"),
            future_version(""),
            future_version("-what-the-future-adds"),
        ] {
            let parent = TraceParent::from(&header);
            assert_eq!(parent.trace_id().as_deref(), Some(TRACE), "{header}");
            let flags = parent.span.unwrap().trace_flags();
            assert!(flags.is_sampled() && flags.to_u8() == 1, "{header}");
        }
        let wrong = [
            String::new(),
            TRACE.to_owned(),
            valid.to_uppercase(),
            valid.replace("00-", "ff-"),
            valid.replace("00-", "0x-"),
            valid.replace(TRACE, &"0".repeat(32)),
            valid.replace("b7ad6b7169203331", &"0".repeat(16)),
            valid.replace("-01", "-0g"),
            valid.replace('-', "_"),
            format!("{valid}-00"),
            format!("{valid}."),
            future_version("."),
            format!("00-{TRACE}b-7ad6b7169203331-01"),
            "ä".repeat(28),
        ];
        for header in wrong {
            assert_eq!(TraceParent::from(&header).trace_id(), None, "{header}");
        }
        assert_eq!(TraceParent::from(&[0xff; TRACEPARENT_LENGTH][..]).trace_id(), None);
        assert_eq!(TraceParent::from(None::<&str>).trace_id(), None);
    }

    #[test]
    fn tracestate_values_are_joined_and_invalid_ones_skipped() {
        let parent = || TraceParent::from(&format!("00-{TRACE}-b7ad6b7169203331-01"));
        let state = |parent: TraceParent| parent.span.unwrap().trace_state().header();
        assert_eq!(state(parent().tracestate(["a=1,b=2", "c=3"])), "a=1,b=2,c=3");
        assert_eq!(state(parent().tracestate(["no state"])), "");
        assert_eq!(state(parent().tracestate(None::<&str>)), "");
    }

    #[test]
    fn the_position_in_a_retained_trace_travels_in_tracestate_alone() {
        let parent = format!("00-{TRACE}-b7ad6b7169203331-00");
        let other = "1".repeat(32);
        for (parent, state) in [
            (None, format!("qmesh={TRACE}-00f067aa0ba902b7")),
            (None, format!("qmesh={TRACE}-00f067aa0ba902b7-00")),
            (Some(parent.clone()), "qmesh=00f067aa0ba902b7,a=1".to_owned()),
            (Some(parent), format!("qmesh={other}-00f067aa0ba902b7,a=1")),
        ] {
            let read = TraceParent::from(parent.as_ref()).tracestate([&state]);
            assert_eq!(read.trace_id().as_deref(), Some(TRACE));
            let (with_placeholder, same_state) = read.header_values_with_placeholder();
            assert!(with_placeholder.is_some());
            let returned = TraceParent::from(with_placeholder.as_ref()).tracestate(&same_state);
            assert_eq!(returned.into_trace().w3c_headers(), (parent, Some(state)));
        }
        for state in ["qmesh=00f067aa0ba902b7", "qmesh=", "qmesh=-", &format!("qmesh={TRACE}-{:016}", 0)] {
            assert!(TraceParent::default().tracestate([state]).is_none(), "{state}");
        }
    }
}
