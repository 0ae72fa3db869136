//! The tracer and the meter of a program without the `opentelemetry` feature, which can provide neither.

pub(crate) mod exported;
pub(crate) mod meter;
