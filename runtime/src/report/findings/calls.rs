//! Findings from the callers' point of view, regardless of cause: failing calls and ejected instances.

use std::collections::{BTreeMap, BTreeSet};

use super::{Finding, MeshReports, count, duration_ms, list, warning};
use crate::report::{Ejection, FailingCalls};

/// Finds services whose calls fail. Returns one finding for each service, with all of its callers.
pub(super) fn failing(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut services: BTreeMap<&str, Vec<(&str, &FailingCalls)>> = BTreeMap::new();
    for (caller, about) in &mesh_reports.by_node {
        for calls in &about.failing {
            services.entry(&calls.service).or_default().push((caller, calls));
        }
    }
    let finding = |(service, by_caller): (&str, Vec<(&str, &FailingCalls)>)| {
        let (_, last) = by_caller.iter().min_by_key(|(_, calls)| calls.last_ms)?;
        let failed =
            count(by_caller.iter().map(|(_, calls)| calls.failed).fold(0, u64::saturating_add), "call");
        let callers = list(by_caller.iter().map(|(caller, _)| *caller).collect::<BTreeSet<_>>());
        let at = last.node.as_ref().map(|node| format!(" at {node}")).unwrap_or_default();
        let (ago, reason) = (duration_ms(last.last_ms), &last.reason);
        let what = format!(
            "{failed} of {service} from {callers} failed by a mesh or server fault, the last {ago} ago{at}: {reason}"
        );
        let advice = "`qmesh trace` lists failed calls with their causes; `qmesh why ID` explains one";
        Some(warning("failing_calls", service, what, advice).error())
    };
    services.into_iter().filter_map(finding).collect()
}

/// Finds ejected instances. Returns one finding for each instance, with all callers that have ejected it.
pub(super) fn ejected(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut instances: BTreeMap<String, Vec<(&str, &Ejection)>> = BTreeMap::new();
    for (caller, about) in &mesh_reports.by_node {
        for ejection in about.ejections.iter().filter(|ejection| !mesh_reports.is_draining(&ejection.node)) {
            let instance = format!("{} on {}", ejection.service, ejection.node);
            instances.entry(instance).or_default().push((caller, ejection));
        }
    }
    let finding = |(instance, by_caller): (String, Vec<(&str, &Ejection)>)| {
        let (_, Ejection { node, reason, since_ms, .. }) =
            by_caller.iter().max_by_key(|(_, one)| one.since_ms)?;
        let callers = list(by_caller.iter().map(|(caller, _)| *caller).collect::<BTreeSet<_>>());
        let what = format!("{instance} was ejected by {callers} {} ago: {reason}", duration_ms(*since_ms));
        let advice = format!(
            "other instances take its calls until it answers probes again: check the log and the rules of {node}, \
             and what the service depends on"
        );
        Some(warning("ejected", instance, what, advice))
    };
    instances.into_iter().filter_map(finding).collect()
}
