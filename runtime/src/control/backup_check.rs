//! The query with which a backup checks that it is complete.
//!
//! Nodes before 0.1.4 forward only the queries that they know, and drop unknown fields from typed responses. A backup
//! may reach no other node, so this query has a form that every release forwards unchanged: it asks for a reserved
//! trace id, and the response is a JSON value. An older node answers that it has no such trace.

use crate::{
    codec::Json,
    control::{
        policy,
        query::{Answer, Query},
    },
    node::NodeInner,
    report::BackupCheck,
};

/// Real ids are hexadecimal.
pub(super) const RESERVED_TRACE_ID: &str = "?backup-check";

pub(super) fn query() -> Query {
    Query::Trace { trace: RESERVED_TRACE_ID.to_owned() }
}

pub(super) fn answer(node: &NodeInner) -> Answer {
    let absent_stores = node.diagnostics().store_servers.lock().absent(&node.snapshot());
    let unusable_stores = node.unusable_stores().into_keys().collect();
    let check = BackupCheck { absent_stores, unusable_stores, policy_number: policy::of_node(node).latest() };
    Json::of(&check).map_or_else(|error| Answer::Unknown(error.to_string()), Answer::Value)
}

/// Decodes the response of a node of any release. Returns any other response as the error.
pub(super) fn read(answer: Answer) -> Result<BackupCheck, Box<Answer>> {
    match answer {
        Answer::Value(json) => json.read().map_err(|error| Box::new(Answer::Unknown(error.to_string()))),
        Answer::Spans(_) => Ok(BackupCheck::default()),
        other => Err(Box::new(other)),
    }
}
