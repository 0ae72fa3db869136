//! The metrics of the traffic policy on one node (versions, canaries, drains and injected faults), and of its history.

use crate::{
    client::balance::Placement,
    control::{canaries, history},
    node::{
        NodeInner,
        metrics::{Observed, observed, per_service, unlabelled},
    },
    report::policy::CanaryStatus,
    telemetry::{
        history::KINDS,
        names,
        observe::{
            MetricKind::{Gauge, Ratio},
            Reading,
        },
    },
};

pub(crate) const OBSERVED: &[Observed] = &[
    observed("qmesh.policy.number", "{policy}", Gauge, "The number of the policy in force.", |node| {
        unlabelled(node.policy().number)
    }),
    observed("qmesh.policy.faults", "{rule}", Gauge, "Injected faults that have not expired.", |node| {
        unlabelled(node.policy().faults().count() as u64)
    }),
    observed(
        "qmesh.node.locked_out",
        "1",
        Gauge,
        "Whether the node lacks its policy or revocations.",
        |node| unlabelled(node.lockout().is_some().into()),
    ),
    observed("qmesh.node.drained", "1", Gauge, "Whether the whole node is drained.", |node| {
        unlabelled(node.policy().is_node_drained(node.name()).into())
    }),
    observed("qmesh.service.drained", "1", Gauge, "Whether an instance is drained.", |node| {
        per_service(node, |endpoint| node.policy().is_drained(node.name(), endpoint.name()).into())
    }),
    observed("qmesh.service.in_use", "1", Gauge, "Whether balanced calls can rely on an instance.", in_use),
    observed("qmesh.canary.state", "{canary}", Gauge, "Canaries, by state.", |node| {
        per_canary(node, |canary| Reading::labelled(1, names::STATE, canary.state.to_string()))
    }),
    observed("qmesh.canary.share", "1", Ratio, "A canary's share of the calls.", |node| {
        per_canary(node, share)
    }),
    observed("qmesh.findings", "{finding}", Gauge, "Lasting problems that the node sees, by kind.", findings),
];

fn findings(node: &NodeInner) -> Vec<Reading> {
    let found = history::findings(node);
    let count = |kind| found.iter().filter(|finding| finding.kind == kind).count() as u64;
    KINDS.map(|kind| Reading::labelled(count(kind), "qmesh.kind", kind)).into()
}

fn in_use(node: &NodeInner) -> Vec<Reading> {
    let (snapshot, in_force) = (node.snapshot(), node.policy());
    let Some(own) = snapshot.node(node.id()) else { return Vec::new() };
    let takes_calls = !node.is_draining() && node.lockout().is_none();
    let readings = own.services.iter().map(|service| {
        let is_in_use = takes_calls && Placement::is_in_use(&in_force, own, &service.name);
        Reading::labelled(is_in_use.into(), names::SERVICE, &service.name)
            .and(names::VERSION, &service.version)
    });
    readings.collect()
}

fn per_canary(node: &NodeInner, read: fn(&CanaryStatus) -> Reading) -> Vec<Reading> {
    let reading =
        |it: CanaryStatus| read(&it).and(names::SERVICE, it.service).and(names::VERSION, it.version);
    canaries::statuses(node, &node.policy()).map(reading).collect()
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a share is 0 to 100 percent")]
fn share(canary: &CanaryStatus) -> Reading {
    Reading::alone((canary.percent * 1e4).round() as u64)
}
