//! Findings about certificates, tokens and keys that a node cannot reload.

use super::{Finding, MeshReports, warning};

pub(super) fn find(mesh_reports: &MeshReports) -> Vec<Finding> {
    let advice = "fix the cause; the node keeps retrying, but needs a restart to see new systemd \
                  credentials or Kubernetes subPath mounts; until then it uses what it loaded last, if \
                  anything, so withdrawn credentials may still work, and a restart before the fix may fail";
    let mut found = Vec::new();
    for (node, about) in &mesh_reports.by_node {
        for (what, why) in &about.failed_reloads {
            found.push(warning("not_loaded", node, format!("{node} cannot load {what}: {why}"), advice));
        }
    }
    found
}
