//! The error for a value that does not fit into the budget.

use qmesh::{Failure, Outcome};

use super::ledger::Exhausted;

/// A value that does not fit into the budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    /// The memory that the value needs, at least.
    pub bytes: usize,
    /// The limit that was reached.
    pub why: Exhausted,
}

impl Shortage {
    /// The failure of a call that has run, and whose answer does not fit.
    #[must_use]
    pub fn undeliverable(self) -> Failure {
        let Self { bytes, why } = self;
        let text = format!(
            "the call has run, but its answer cannot be sent: the node cannot buffer a response of \
             {bytes} bytes: {why}"
        );
        Failure::new(Outcome::Unknown, why.reason(), text)
    }
}
