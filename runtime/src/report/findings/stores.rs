//! Findings about durable services: conflicting or failing stores, unreadable state, and stuck outboxes.

use super::{Finding, MeshReports, duration_ms, list, warning};
use crate::report::StoreReport;

/// Duration of a commit after which the store is reported as stalled.
const STALLED_MS: u64 = 3000;

pub(super) fn find(mesh_reports: &MeshReports) -> Vec<Finding> {
    let stores =
        mesh_reports.by_node.iter().flat_map(|(node, about)| about.stores.iter().map(move |it| (node, it)));
    stores.flat_map(|(node, (service, store))| of_store(node, service, store)).map(Finding::error).collect()
}

fn of_store(node: &str, service: &str, store: &StoreReport) -> Vec<Finding> {
    let mut found = Vec::new();
    if let Some(why) = &store.conflict {
        let advice = "`qmesh state export` and `import` move the data; restart the node afterwards";
        found.push(warning(
            "state_stores_differ",
            service,
            format!("{node} refuses to serve: {why}"),
            advice,
        ));
    }
    let stalled = || format!("a commit has been running for {}", duration_ms(store.wait_ms));
    if let Some(why) = store.failure.clone().or_else(|| (store.wait_ms >= STALLED_MS).then(stalled)) {
        let what = format!("the store of {service} on {node} fails: {why}");
        found.push(warning("state_store_failing", service, what, "check the database or the disk"));
    }
    if let Some((first, why)) = store.unreadable.first_key_value() {
        let keys = list(store.unreadable.keys().map(String::as_str));
        let what = format!("{node} cannot read the state of {service} for {keys}; for {first}, {why}");
        let advice = format!("run a program that can read it; `qmesh state show {service} KEY` shows it");
        found.push(warning("state_unreadable", service, what, advice));
    }
    if let Some((_, why)) = store.stuck.first_key_value() {
        let keys = list(store.stuck.keys().map(String::as_str));
        let what = format!("the outbox of {service} for {keys} is not being delivered: {why}");
        found.push(warning(
            "outbox_stuck",
            service,
            what,
            "repair the receiver; the calls are stored and retried",
        ));
    }
    found
}
