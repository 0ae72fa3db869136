//! Findings that a node, its services and its libraries report themselves.

use super::{Finding, MeshReports, warning};
use crate::{events::Severity, report::Warning};

pub(super) fn find(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut found = Vec::new();
    for (node, about) in &mesh_reports.by_node {
        found.extend(
            about.lockout.clone().map(|lockout| Finding::new(Severity::Error, "locked_out", lockout)),
        );
        if let Some(dropped) = about.dropped_packets.clone() {
            found.push(Finding::new(Severity::Warning, "dropped_packets", dropped));
        }
        for panic in &about.panics {
            found.push(Finding::new(Severity::Warning, "panicked", panic.clone()));
        }
        for Warning { about, what, advice } in &about.warnings {
            found.push(warning("reported", about, format!("on {node}, {what}"), advice));
        }
    }
    found
}
