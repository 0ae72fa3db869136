//! An uninhabited tracer type. Without the `opentelemetry` feature, the program cannot provide a tracer.

use opentelemetry::Context;

use crate::telemetry::tracer::{NewSpan, Sampling};

/// The program's tracer.
#[derive(Clone, Debug)]
pub(crate) enum Exported {}

impl Exported {
    pub(crate) const fn sampling(&self) -> Sampling {
        match *self {}
    }

    pub(crate) const fn start(&self, _new: &NewSpan, _parent: &Context) -> Context {
        match *self {}
    }
}
