//! Measures the latency of a sampled call at its service.

use tokio::time::Instant;

use super::Sample;
use crate::call::{
    handler_notes::HandlerNotes,
    inherited::{HandlerEnd, Observer},
};

/// A running handler whose call is a sample. It wraps the handler's other observer, if any.
#[derive(Debug)]
pub(crate) struct SampledHandler {
    pub(crate) sample: Sample,
    pub(crate) observer: Option<Box<dyn Observer>>,
}

impl Observer for SampledHandler {
    fn poll_within(&self, poll: &mut dyn FnMut()) {
        match &self.observer {
            Some(observer) => observer.poll_within(poll),
            None => poll(),
        }
    }

    fn answered(&mut self, at: Instant) {
        if let Some(observer) = &mut self.observer {
            observer.answered(at);
        }
    }

    fn ended(self: Box<Self>, how: HandlerEnd, notes: Option<&HandlerNotes>) {
        drop(self.sample);
        if let Some(observer) = self.observer {
            observer.ended(how, notes);
        }
    }
}
