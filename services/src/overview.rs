//! Collects the reports of all instances of a stock service.

use std::time::Duration;

use qmesh::{Failure, FromNode};

/// How long an instance may take for its report.
pub(crate) const REPORT_MAX: Duration = Duration::from_secs(2);

/// The reports of the instances. `silent` makes one for a node that gave none, from its name and the reason.
pub(crate) fn reports<R>(
    answers: Vec<FromNode<Result<R, Failure>>>,
    silent: fn(String, String) -> R,
) -> Vec<R> {
    let report = |FromNode { node, answer }: FromNode<Result<R, Failure>>| {
        answer.unwrap_or_else(|why| silent(node, why.to_string()))
    };
    answers.into_iter().map(report).collect()
}
