//! Continues traces that started outside the mesh, for example in an HTTP request, using the `traceparent`
//! header of [W3C's Trace Context](https://www.w3.org/TR/trace-context/).

use std::{
    pin::Pin,
    task::{Context as TaskContext, Poll},
};

use crate::{
    call::inherited,
    telemetry::{
        open_telemetry::{
            Context,
            trace::{SpanContext, SpanId, TraceContextExt as _, TraceFlags, TraceId, TraceState},
        },
        trace::Trace,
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
pub struct TraceParent(Option<SpanContext>);

/// The future that [`within`] returns.
#[must_use = "a future does nothing until it is awaited"]
pub struct Within<F> {
    /// `None` if each call starts a new trace.
    parent: Option<Context>,
    work: Pin<Box<F>>,
}

/// The length of a `traceparent` of version 00. Later versions may add to it.
const TRACEPARENT_LENGTH: usize = 55;
/// The known flags: sampled, and random trace id.
const KNOWN_FLAGS: u8 = 0b11;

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
/// Tasks that `work` spawns are not included.
pub fn within<F: Future>(parent: impl Into<TraceParent>, work: F) -> Within<F> {
    Within::new(parent.into().context(), work)
}

/// Runs `work` so that its calls belong to the trace of `parent`.
pub(crate) fn adopt<T>(parent: &Context, work: impl FnOnce() -> T) -> T {
    let _attached = parent.clone().attach();
    inherited::adopt_trace(work)
}

impl TraceParent {
    /// Returns the current span: a handler's span, the one set by [`within`], or OpenTelemetry's current
    /// span. A trace that exists only in the nodes' flight recorders, and not in OpenTelemetry, has no such
    /// span.
    #[must_use]
    #[inline]
    pub fn current() -> Self {
        Context::map_current(Self::of)
    }

    /// Like [`current`](Self::current), but also for a trace that only the flight recorders have. Store its
    /// [`headers`](Self::headers) to continue the trace later, on any node.
    #[must_use]
    pub fn resumable() -> Self {
        let (parent, state) = Trace::inherited().resumable_headers();
        Self::from(parent.as_ref()).tracestate(&state)
    }

    /// Returns `true` if there is no trace to continue.
    #[must_use]
    pub const fn is_none(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the headers that propagate the trace: `traceparent`, and `tracestate` if there is a state.
    /// Empty if there is no trace.
    pub fn headers(&self) -> impl Iterator<Item = (&'static str, String)> + use<> {
        let headers = self.0.as_ref().map(|span| {
            let flags = span.trace_flags().to_u8();
            let parent = format!("00-{}-{}-{flags:02x}", span.trace_id(), span.span_id());
            [("traceparent", parent), ("tracestate", span.trace_state().header())]
        });
        headers.into_iter().flatten().filter(|(_, value)| !value.is_empty())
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
        parent.map(|parent| Self::from(parent).tracestate(state)).unwrap_or_default()
    }

    #[inline]
    pub(super) fn of(context: &Context) -> Self {
        let span = context.span();
        let span = span.span_context();
        Self(span.is_valid().then(|| span.clone()))
    }

    pub(super) fn into_span(self) -> Option<SpanContext> {
        self.0
    }

    /// Adds vendor-specific trace state from all values of the `tracestate` header, in order. Invalid values
    /// are skipped.
    #[must_use]
    pub fn tracestate<'a, H>(self, headers: impl IntoIterator<Item = &'a H>) -> Self
    where
        H: AsRef<[u8]> + ?Sized + 'a,
    {
        let texts: Vec<_> = headers.into_iter().filter_map(|header| text(header.as_ref())).collect();
        let state: TraceState = texts.join(",").parse().unwrap_or_default();
        Self(
            self.0.map(|span| {
                SpanContext::new(span.trace_id(), span.span_id(), span.trace_flags(), true, state)
            }),
        )
    }

    /// Returns the trace id as 32 hexadecimal digits, or `None` if a new trace will start.
    #[must_use]
    pub fn trace_id(&self) -> Option<String> {
        self.0.as_ref().map(|span| span.trace_id().to_string())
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
        span.is_valid().then_some(Self(Some(span)))
    }

    fn context(self) -> Option<Context> {
        Some(Context::new().with_remote_span_context(self.0?))
    }

    /// The trace of a call with this parent.
    pub(crate) fn into_trace(self) -> Trace {
        self.context().map_or(Trace::Undecided, Trace::resumed)
    }
}

/// A header's value as a trimmed string.
fn text(header: &[u8]) -> Option<&str> {
    Some(str::from_utf8(header).ok()?.trim_matches([' ', '\t']))
}

/// Parses exactly `length` lower-case hexadecimal digits.
fn hex(digits: &str, length: usize) -> Option<u128> {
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
        Self { parent, work: Box::pin(work) }
    }
}

impl<F: Future> Future for Within<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<F::Output> {
        let Self { parent, work } = &mut *self;
        match parent {
            Some(parent) => adopt(parent, || work.as_mut().poll(cx)),
            None => work.as_mut().poll(cx),
        }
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
            let flags = parent.0.unwrap().trace_flags();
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
        let state = |parent: TraceParent| parent.0.unwrap().trace_state().header();
        assert_eq!(state(parent().tracestate(["a=1,b=2", "c=3"])), "a=1,b=2,c=3");
        assert_eq!(state(parent().tracestate(["no state"])), "");
        assert_eq!(state(parent().tracestate(None::<&str>)), "");
    }
}
