//! Trace ids, span ids, and the flags and state propagated with them.

use std::{convert::Infallible, fmt, str::FromStr};

macro_rules! id {
    ($(#[$about:meta])* $name:ident, $number:ty) => {
        $(#[$about])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub(crate) struct $name($number);

        impl $name {
            pub(crate) const INVALID: Self = Self(0);

            pub(crate) const fn from_bytes(bytes: [u8; size_of::<$number>()]) -> Self {
                Self(<$number>::from_be_bytes(bytes))
            }

            pub(crate) const fn to_bytes(self) -> [u8; size_of::<$number>()] {
                self.0.to_be_bytes()
            }
        }

        impl From<$number> for $name {
            fn from(id: $number) -> Self {
                Self(id)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:0width$x}", self.0, width = 2 * size_of::<$number>())
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    };
}

id!(
    /// The id of a trace.
    TraceId,
    u128
);
id!(
    /// The id of a span.
    SpanId,
    u64
);

/// The sampled flag, and other flags that are propagated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TraceFlags(u8);

/// W3C's `tracestate`, which is propagated unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TraceState(String);

/// A span on this node or on another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SpanContext {
    trace: TraceId,
    span: SpanId,
    flags: TraceFlags,
    state: TraceState,
}

impl TraceFlags {
    pub(crate) const fn new(flags: u8) -> Self {
        Self(flags)
    }

    pub(crate) const fn to_u8(self) -> u8 {
        self.0
    }
}

impl TraceState {
    pub(crate) const NONE: Self = Self(String::new());

    pub(crate) fn header(&self) -> String {
        self.0.clone()
    }
}

impl SpanContext {
    /// No span.
    pub(crate) const NONE: Self = Self {
        trace: TraceId::INVALID,
        span: SpanId::INVALID,
        flags: TraceFlags(0),
        state: TraceState::NONE,
    };

    pub(crate) const fn new(
        trace: TraceId,
        span: SpanId,
        flags: TraceFlags,
        _is_remote: bool,
        state: TraceState,
    ) -> Self {
        Self { trace, span, flags, state }
    }

    pub(crate) const fn trace_id(&self) -> TraceId {
        self.trace
    }

    pub(crate) const fn span_id(&self) -> SpanId {
        self.span
    }

    pub(crate) const fn trace_flags(&self) -> TraceFlags {
        self.flags
    }

    pub(crate) const fn trace_state(&self) -> &TraceState {
        &self.state
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.trace != TraceId::INVALID && self.span != SpanId::INVALID
    }

    pub(crate) const fn is_sampled(&self) -> bool {
        self.flags.0 & 1 == 1
    }
}

// === impl TraceState ===

impl FromStr for TraceState {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(Self(text.to_owned()))
    }
}
