//! Answers queries for a node's log records.

use crate::{
    control::query::Answer,
    node::NodeInner,
    report::{LogFilter, LogPage},
};

/// The latest matching records after a sequence number.
pub(super) fn answer(node: &NodeInner, filter: &LogFilter, after: u64) -> Answer {
    if filter.node.as_deref().is_some_and(|name| name != node.name()) {
        return Answer::Logs(LogPage { cursor: after, ..LogPage::default() });
    }
    if !node.telemetry().records_causes() {
        return Answer::Unknown("it keeps no logs, because `trace_causes` is off".to_owned());
    }
    #[cfg(feature = "tracing-layer")]
    if let Some(log) = &node.telemetry().log {
        // Most records are outside all services.
        let shows_all = node.shows_records(None);
        let may_read =
            |service: Option<&str>| if service.is_some() { node.shows_records(service) } else { shows_all };
        return Answer::Logs(log.page(filter, after, &may_read));
    }
    Answer::Unknown("it keeps no logs, because its subscriber lacks qmesh's `TracingLayer`".to_owned())
}
