//! Findings that the services and libraries on a node report themselves.

use super::{Finding, MeshReports, warning};
use crate::report::Warning;

pub(super) fn find(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut found = Vec::new();
    for (node, about) in &mesh_reports.by_node {
        for Warning { about, what, advice } in &about.warnings {
            found.push(warning("reported", about, format!("on {node}, {what}"), advice));
        }
    }
    found
}
