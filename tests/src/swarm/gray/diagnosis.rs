//! The diagnosis check: what `qmesh doctor` reports during a persistent fault, and in a healthy mesh.

use std::time::Duration;

use qmesh::{diagnostics::Finding, testing::Mesh};
use tokio::time::{Instant, sleep};

use super::{gray_fault::GrayFault, scenario::Episode, service};

/// A fault counts as persistent after this time.
const PERSISTENT_AFTER: Duration = Duration::from_secs(10);
/// The additional time allowed for the fault's finding to appear. Outlier ejection needs about 50 calls from
/// one node, and a node may make as few as 3 per second.
const REPORTED_WITHIN: Duration = Duration::from_secs(30);
/// How long findings may outlast their cause.
const CLEARED_WITHIN: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Checks that a healthy mesh has no findings.
pub(super) async fn check_no_findings(mesh: &Mesh) -> Option<String> {
    let findings = mesh.node(0).diagnose().await.findings;
    findings.first().map(|finding| format!("diagnosis: a healthy mesh has the finding `{}`", finding.what))
}

/// Checks that the findings clear after all faults are repaired.
pub(super) async fn check_findings_clear(mesh: &Mesh) -> Option<String> {
    let end = Instant::now() + CLEARED_WITHIN;
    loop {
        let violation = check_no_findings(mesh).await;
        if violation.is_none() || Instant::now() >= end {
            return violation;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Checks that each persistent fault of an episode (faults that start and end together) appears in a finding.
/// Queries a node that is not isolated.
pub(super) async fn check_reported(mesh: &Mesh, episode: &Episode) -> Vec<String> {
    let is_connected = |node| (0..mesh.len()).any(|other| other != node && episode.connects(node, other));
    let observer = (0..mesh.len()).rev().find(|node| is_connected(*node));
    let Some(observer) = observer.filter(|_| episode.length >= PERSISTENT_AFTER) else { return Vec::new() };
    let end = Instant::now() + REPORTED_WITHIN;
    loop {
        let violations = unreported(mesh, episode, observer).await;
        if violations.is_empty() || Instant::now() >= end {
            return violations;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn unreported(mesh: &Mesh, episode: &Episode, observer: usize) -> Vec<String> {
    let findings = mesh.node(observer).diagnose().await.findings;
    let unreported =
        episode.gray_faults.iter().filter(|gray_fault| !is_reported(mesh, **gray_fault, &findings));
    let reported: Vec<_> = findings.iter().map(|finding| &finding.what).collect();
    unreported
        .map(|gray_fault| {
            format!("diagnosis: node {observer} does not report {gray_fault:?}; it reports {reported:?}")
        })
        .collect()
}

fn is_reported(mesh: &Mesh, gray_fault: GrayFault, findings: &[Finding]) -> bool {
    let name = |node: usize| mesh.site(node).name().to_owned();
    let names = match gray_fault {
        GrayFault::Paused(node) | GrayFault::Crashed(node) | GrayFault::Isolated(node) => vec![name(node)],
        GrayFault::Cut(one, other) | GrayFault::CutOneWay(one, other) => vec![name(one), name(other)],
        GrayFault::FailsFast(node) | GrayFault::Hangs(node) => vec![service::NAME.to_owned(), name(node)],
        GrayFault::PoisonCalls(_) => vec![service::NAME.to_owned()],
        GrayFault::SeedLost { .. } => vec![name(0)],
        // Backpressure is not a fault of the mesh, and must not cause any call to fail.
        GrayFault::Saturated { .. } | GrayFault::StalledReaders { .. } => return true,
    };
    findings.iter().any(|finding| names.iter().all(|name| finding.what.contains(name)))
}
