//! Calls the service from one node, and compares the results with what that node can know.

use std::time::Duration;

use futures_util::{FutureExt as _, future::join_all};
use qmesh::{ServiceClient as _, diagnostics::MeshEvent};
use rand::RngExt as _;
use tokio::time::sleep;

use super::{
    knowledge::Fact,
    world::{CANARIES, NODES, SERVICE, STEPS, TillClient, World},
};

/// Number of balanced calls in a check.
const CALLS: u32 = 200;
/// Number of calls by key in a check.
const KEYS: u32 = 8;
/// A version may get this many standard deviations more calls than its share. At a share of 10%, chance
/// exceeds that in one of 10^9 checks, and a version that gets 25% does in half of them.
const DEVIATIONS: f64 = 6.5;
const TIMEOUT: Duration = Duration::from_millis(200);

impl World {
    pub(super) async fn check(&mut self) -> Vec<String> {
        let node = self.rng.random_range(0..NODES);
        let mut violations = self.check_shares(node).await;
        let client: TillClient = self.mesh.client(node);
        if self.knowledge.is_denied(node) && client.open().timeout(TIMEOUT).await.is_ok() {
            violations.push("a denied call is admitted again".to_owned());
        }
        if self.knowledge.knows(0, Fact::Revoked) && self.client.introduce("tests").await.is_ok() {
            violations.push("a revoked client is admitted again".to_owned());
        }
        violations
            .into_iter()
            .map(|it| format!("{it} (from node {node} at {:?})", self.mesh.elapsed()))
            .collect()
    }

    async fn check_shares(&mut self, node: usize) -> Vec<String> {
        let mut events = self.mesh.node(node).events();
        while events.next().now_or_never().is_some() {}
        let client: TillClient = self.mesh.client(node);
        let sell = async |client: TillClient| client.sell().timeout(TIMEOUT).await.is_ok();
        let runs = || std::mem::take(&mut self.hosts.lock().runs);
        join_all((0..KEYS).map(|key| sell(client.by_key(&key.to_string())))).await;
        let by_key = runs();
        join_all((0..CALLS).map(|_| sell(client.clone()))).await;
        let (balanced, mut violations) = (runs(), Vec::new());
        for version in CANARIES {
            let percent = self.knowledge.share(node, version);
            let expected = f64::from(CALLS * u32::from(percent)) / 100.0;
            if f64::from(balanced[version]) > expected + DEVIATIONS * expected.sqrt() {
                violations.push(format!(
                    "version {version} has earned {percent}%, and got {} of {CALLS} calls",
                    balanced[version]
                ));
            }
            if percent < 100 && by_key[version] > 0 {
                violations.push(format!(
                    "version {version} has earned {percent}%, and got {} of {KEYS} keys",
                    by_key[version]
                ));
            }
        }
        if balanced == [0; NODES] {
            violations.extend(self.check_diagnosis(node).await);
        }
        // The judge decides about these calls within two of its ticks.
        sleep(Duration::from_millis(2100)).await;
        while let Some(happened) = events.next().now_or_never().flatten() {
            let number = |version: &str| version.parse().expect("a version is a number");
            self.knowledge.record(
                node,
                match &happened.event {
                    MeshEvent::CanaryAdvanced { version, .. } => Fact::Earned(number(version), STEPS[1]),
                    MeshEvent::CanaryPromoted { version, .. } => Fact::Earned(number(version), 100),
                    MeshEvent::CanaryAborted { version, .. } => Fact::Aborted(number(version)),
                    _ => continue,
                },
            );
        }
        self.knowledge.spread(&self.sides);
        violations
    }

    /// A finding about failed calls does not count, since `doctor` has to know without a call.
    async fn check_diagnosis(&self, node: usize) -> Option<String> {
        let node = self.mesh.node(node);
        node.directory().snapshot().endpoints(SERVICE).first()?;
        let findings = node.diagnose().await.findings;
        let is_reported = findings
            .iter()
            .any(|it| it.about == SERVICE && !["failing_calls", "unserved", "canary"].contains(&it.kind));
        (!is_reported).then(|| "no instance takes calls, and doctor does not say so".to_owned())
    }
}
