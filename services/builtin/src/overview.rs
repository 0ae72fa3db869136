//! Collects the reports of all instances of a built-in service.

use std::time::Duration;

use qmesh::{Failure, calls::FromNode};

/// Timeout for an instance's report.
pub(crate) const REPORT_MAX: Duration = Duration::from_secs(2);

/// Collects the reports of the instances. `placeholder` builds a report from the name and error of a node
/// that did not reply.
pub(crate) fn reports<R>(
    replies: Vec<FromNode<Result<R, Failure>>>,
    placeholder: fn(String, String) -> R,
) -> Vec<R> {
    let report = |FromNode { node, answer }: FromNode<Result<R, Failure>>| {
        answer.unwrap_or_else(|why| placeholder(node, why.to_string()))
    };
    replies.into_iter().map(report).collect()
}
