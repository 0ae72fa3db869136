//! Findings about stores that keep their node from being ready, or have lost writes, or may lose some.

use std::collections::BTreeSet;

use super::{Finding, MeshReports, warning};
use crate::events::Severity;

pub(super) fn find(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut found = Vec::new();
    for (node, about) in &mesh_reports.by_node {
        let ids = Vec::from_iter(about.unusable_stores.values().filter_map(|it| it.refused_id.as_deref()));
        for (service, store) in &about.unusable_stores {
            let what = format!("{node} cannot use the store of {service}: {}", store.why);
            let has_finding = match about.stores.get(service) {
                Some(durable) => durable.failure.is_some(),
                None => mesh_reports
                    .of_services
                    .get(service)
                    .into_iter()
                    .flatten()
                    .any(|it| it.about == *node && it.severity == Severity::Error),
            };
            if store.refused_id.is_some() {
                let advice = format!(
                    "restart {node} with its own store, or with `--accept-store {}` to use what it has now",
                    ids.join(",")
                );
                found.push(warning("store_refused", service, what, advice).error());
            } else if !has_finding {
                found
                    .push(warning("store_unusable", service, what, "check the database or the disk").error());
            }
        }
        let ids = Vec::from_iter(about.rolled_back_stores.values().map(String::as_str)).join(",");
        for service in about.rolled_back_stores.keys() {
            let what = format!(
                "{node} serves {service} from an older copy of its store, so confirmed writes may be lost"
            );
            let advice = format!(
                "restart {node} with the latest copy, or with `--accept-store {ids}` to keep this one. If {node} has \
                 written to an older copy, every copy lacks writes, and the one that you keep needs the flag"
            );
            found.push(warning("store_rolled_back", service, what, advice).error());
        }
    }
    let asynchronous = mesh_reports.by_node.values().flat_map(|about| &about.asynchronous_stores);
    for service in asynchronous.collect::<BTreeSet<_>>() {
        let what = format!(
            "no standby of the database of {service} is synchronous, so a failover can lose confirmed writes"
        );
        let advice =
            "set `synchronous_standby_names`, or Patroni's `synchronous_mode` and `synchronous_mode_strict`";
        found.push(warning("store_replication_unsafe", service, what, advice));
    }
    found
}
