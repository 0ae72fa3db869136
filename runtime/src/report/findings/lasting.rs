//! Findings that nodes derive from their histories, and from repeated failures of their exporters.

use super::{Finding, MeshReports};
use crate::report::Warning;

/// Returns each finding once, although several nodes may see it.
pub(super) fn find(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut found: Vec<Finding> = Vec::new();
    for finding in mesh_reports.by_node.values().flat_map(|about| &about.findings) {
        if !found.iter().any(|other| other.kind == finding.kind && other.about == finding.about) {
            let Finding { severity, kind, about, what, advice } = finding.clone();
            found.push(Finding::new(severity, kind, Warning { about, what, advice }));
        }
    }
    found
}
