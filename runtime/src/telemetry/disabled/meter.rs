//! Uninhabited meter types. Without the `opentelemetry` feature, the program cannot provide a meter.

use std::{convert::Infallible, sync::Arc, time::Duration};

use opentelemetry::StringValue;

use crate::telemetry::names::Status;

/// The program's meter.
pub(crate) type Instruments = Infallible;

/// The instruments of one node.
#[derive(Debug)]
pub(crate) enum Meter {}

/// The metrics of one side of a service.
#[derive(Debug)]
pub(crate) enum CallMetrics {}

impl Meter {
    pub(crate) const fn new(instruments: Instruments, _node: StringValue) -> Self {
        match instruments {}
    }

    pub(crate) fn call_metrics<'a>(
        &self,
        _service: &str,
        _methods: impl IntoIterator<Item = &'a str>,
        _served_version: Option<&str>,
    ) -> Arc<CallMetrics> {
        match *self {}
    }
}

impl CallMetrics {
    pub(crate) const fn totals(&self) -> &Self {
        self
    }

    pub(crate) const fn start(&self) {
        match *self {}
    }

    pub(crate) const fn end(&self, _end: usize) {
        match *self {}
    }

    pub(crate) const fn record_duration(&self, _method: usize, _status: Status, _time: Duration) {
        match *self {}
    }
}
