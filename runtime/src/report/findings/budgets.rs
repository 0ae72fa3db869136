//! Findings about memory budgets that reject external clients.

use super::{Finding, MeshReports, warning};

pub(super) fn find(mesh_reports: &MeshReports) -> Vec<Finding> {
    let advice = "raise the node's memory limit or `--memory-budget-mib`, add nodes with listeners, or have \
                  clients send fewer large messages at once";
    let exhausted = mesh_reports.by_node.iter().filter(|(_, about)| about.is_budget_exhausted);
    let what = |node| format!("the memory budget of {node} has recently rejected external clients");
    exhausted.map(|(node, _)| warning("budget_exhausted", node, what(node), advice)).collect()
}
