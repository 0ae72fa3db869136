//! A zero-cost replacement for `process.rs` in programs without simulations.

/// The real process.
#[derive(Clone, Debug)]
pub(crate) struct Process;

impl Process {
    pub(crate) const fn current() -> Self {
        Self
    }

    #[inline]
    pub(crate) const fn run<F>(&self, work: F) -> F {
        let Self = self;
        work
    }
}
