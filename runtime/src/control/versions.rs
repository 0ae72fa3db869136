//! Compares the policy with the instances that run, for `qmesh policy status` and `qmesh doctor`.

use std::collections::BTreeMap;

use qmesh_discovery::{NodeRecord, Snapshot};

use crate::{
    client::balance::Placement, events, node::NodeInner, policy::in_force::InForce,
    report::policy::ExcludedVersion,
};

pub(super) fn excluded<'a>(
    snapshot: &'a Snapshot,
    in_force: &'a InForce,
) -> impl Iterator<Item = ExcludedVersion> + 'a {
    let all =
        in_force.versions.iter().flat_map(|(service, it)| it.excluded.iter().map(move |it| (service, it)));
    all.map(|(service, (version, exclusion))| {
        let instances = snapshot.endpoints(service).iter().filter(|it| it.has_version(service, version));
        let why = exclusion.why().to_owned();
        let instances = instances.map(|it| it.name.clone()).collect();
        ExcludedVersion { service: service.clone(), version: version.clone(), why, instances }
    })
}

/// The services of this node and of the policy that have no instance in use, with the reason.
pub(super) fn unused(node: &NodeInner, in_force: &InForce) -> BTreeMap<String, String> {
    let snapshot = node.snapshot();
    let own = node
        .own_service_names()
        .into_iter()
        .filter(|it| !node.keeps_control_clients(it) && !snapshot.endpoints(it).is_empty());
    let unused = own.chain(in_force.policy.services.keys().cloned()).filter_map(|service| {
        let all = snapshot.endpoints(&service).iter();
        let mut reasons: Vec<_> =
            all.clone().filter_map(|record| why_unused(in_force, record, &service)).collect();
        // A service whose own weight is 0 everywhere is called by the names of its nodes.
        if all.clone().any(|it| Placement::takes_calls(in_force, it, &service))
            || (reasons.is_empty() && all.len() > 0)
        {
            return None;
        }
        reasons.sort();
        let why = if reasons.is_empty() {
            "the policy names it, but none is ready".to_owned()
        } else {
            reasons.join(", ")
        };
        Some((service, events::why(why)))
    });
    unused.collect()
}

fn why_unused(in_force: &InForce, record: &NodeRecord, service: &str) -> Option<String> {
    let (node, version) = (&record.name, &record.service(service)?.version);
    Some(if in_force.is_drained(node, service) {
        format!("{node} is drained")
    } else if in_force.has_no_share(service, version) {
        format!("{node} has the excluded version {version}")
    } else if in_force.is_capped(service, version) {
        format!("{node} has the canary {version}, which is not promoted")
    } else {
        Placement::by_policy(in_force, record, service).is_none().then(|| format!("{node} has weight 0"))?
    })
}

/// The services that run only in versions which their split does not list.
pub(super) fn unmatched_splits(snapshot: &Snapshot, in_force: &InForce) -> Vec<String> {
    let is_unmatched = |service: &&String| {
        let all = snapshot.endpoints(service).iter().filter(|it| Placement::is_in_use(in_force, it, service));
        let mut versions = all.filter_map(|it| it.service(service)).peekable();
        in_force.policy.split(service).is_some()
            && versions.peek().is_some()
            && versions.all(|it| !in_force.policy.sets_share(service, &it.version))
    };
    in_force.policy.services.keys().filter(is_unmatched).cloned().collect()
}
