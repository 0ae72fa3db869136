//! The query with which a backup checks that it is complete.
//!
//! It asks for a reserved trace id, because 0.1.4 sends and answers only that form.

use crate::{
    codec::Json,
    control::query::{Answer, Query},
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
    let check = BackupCheck { absent_stores, unusable_stores };
    Json::of(&check).map_or_else(|error| Answer::Unknown(error.to_string()), Answer::Value)
}

/// Decodes a node's response. Returns any other response as the error.
pub(super) fn read(answer: Answer) -> Result<BackupCheck, Box<Answer>> {
    match answer {
        Answer::Value(json) => json.read().map_err(|error| Box::new(Answer::Unknown(error.to_string()))),
        other => Err(Box::new(other)),
    }
}
