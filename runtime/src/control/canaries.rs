//! Runs the canaries of the policy: reports this node's counts to a judge, and judges the reports of others.
//!
//! The judge is the first instance that responds, and all callers try them in the same order: by rendezvous
//! hashing, with stable instances first. Any node evaluates the reports that it gets, so there is no election.

use std::{collections::BTreeMap, future::ready, sync::Arc, time::Duration};

use futures_util::future::join_all;
use parking_lot::Mutex;
use qmesh_discovery::NodeRecord;
use qmesh_transport::NodeId;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{
    client::balance::Placement,
    control::query::Answer,
    events::MeshEvent,
    node::NodeInner,
    policy::{
        canary::{
            Progress, Rollout, Verdict,
            counts::StepReport,
            trial::{CANARY_TICK, Decision, Trial},
        },
        in_force::InForce,
        model::Share,
        versions::RolloutState,
    },
    report::policy::{CanaryFigures, CanaryState, CanaryStatus},
};

/// Timeout for delivering a caller's counts to a canary's judge. The counts are then lost.
const COUNTS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a caller skips a judge that did not accept its counts.
const JUDGE_BACKOFF: Duration = Duration::from_secs(60);
/// A node that is not the first choice of judge drops its evidence after this many ticks without a report.
const IDLE_TICKS_MAX: u32 = 30;

/// A rollout that has not ended.
#[derive(Clone, Copy)]
struct Running<'a> {
    in_force: &'a InForce,
    service: &'a str,
    rollout: &'a Rollout,
    step: usize,
}

/// Reports, judges and checks deadlines for as long as the node runs. Costs nothing without a canary or a fault.
pub(crate) async fn run(node: &Arc<NodeInner>) -> ! {
    // The judges to skip, each until a time.
    let (skipped, waiting_in) = (&Mutex::new(BTreeMap::new()), &mut BTreeMap::new());
    let judge_all = |in_force: Arc<InForce>| {
        running(&in_force).for_each(|running| judge(node, &running, waiting_in));
        ready(())
    };
    let report_all = |in_force: Arc<InForce>| async move {
        skipped.lock().retain(|_, until| Instant::now() < *until);
        let reports: Vec<_> = running(&in_force).map(|running| report(node, running, skipped)).collect();
        join_all(reports).await;
    };
    tokio::select! {
        biased;
        never = every_tick(node, judge_all) => never,
        never = every_tick(node, report_all) => never,
    }
}

async fn every_tick<F: Future>(node: &NodeInner, mut work: impl FnMut(Arc<InForce>) -> F) -> ! {
    let mut changes = node.policy_state().changed.follow();
    loop {
        let mut ticks = interval(CANARY_TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks.reset();
        while running(&node.policy()).next().is_some() || node.policy().faults().next().is_some() {
            ticks.tick().await;
            node.policy_state().check_deadlines(node);
            work(node.policy()).await;
        }
        changes.changed().await;
    }
}

fn running(in_force: &InForce) -> impl Iterator<Item = Running<'_>> {
    in_force.rollouts.iter().filter_map(|(service, rollout)| match rollout.progress() {
        Progress::Step(step) => Some(Running { in_force, service, rollout, step }),
        Progress::Promoted | Progress::Aborted => None,
    })
}

/// The possible judges, best first.
fn judges(node: &NodeInner, service: &str, rollout: &Rollout) -> Vec<Arc<NodeRecord>> {
    let (mut records, seed) = (node.snapshot().endpoints(service).to_vec(), xxh3_64(service.as_bytes()));
    records.sort_by_key(|it| {
        (it.has_version(service, &rollout.canary.version), xxh3_64_with_seed(it.id.as_bytes(), seed))
    });
    records
}

async fn report(node: &Arc<NodeInner>, running: Running<'_>, skipped: &Mutex<BTreeMap<NodeId, Instant>>) {
    let Running { service, rollout, step, .. } = running;
    let Some(counts) = rollout.counter.take() else { return };
    let report = StepReport { service: service.to_owned(), rollout: rollout.canary.rollout, step, counts };
    // If all judges are skipped, retry the one whose backoff ends first.
    let judges = judges(node, service, rollout).into_iter();
    let Some(judge) = judges.min_by_key(|judge| skipped.lock().get(&judge.id).copied()) else { return };
    if judge.id == node.id() {
        return receive(node, &report);
    }
    if timeout(COUNTS_TIMEOUT, node.control().send_counts(node, &judge, report)).await == Ok(true) {
        skipped.lock().remove(&judge.id);
    } else {
        tracing::debug!(target: "qmesh::runtime", service, judge = judge.name, "a canary's counts were not delivered");
        skipped.lock().insert(judge.id, Instant::now() + JUDGE_BACKOFF);
    }
}

/// Handles a peer's `Query::CanaryCounts`. A node that does not know the rollout cannot be its judge.
pub(super) fn answer(node: &NodeInner, report: &StepReport) -> Answer {
    receive(node, report);
    let in_force = node.policy();
    Answer::Accepted(
        in_force.rollouts.get(&report.service).is_some_and(|it| it.canary.rollout == report.rollout),
    )
}

/// Adds counts to the evidence, unless they are about another step.
fn receive(node: &NodeInner, StepReport { service, rollout: id, step, counts }: &StepReport) {
    let in_force = node.policy();
    let is_current = |it: &&Arc<Rollout>| it.canary.rollout == *id && it.progress() == Progress::Step(*step);
    if let Some(rollout) = in_force.rollouts.get(service).filter(is_current) {
        let mut trial = rollout.trial.lock();
        let trial = trial.get_or_insert_with(|| Trial::new(*step));
        trial.follow(*step);
        trial.add(counts);
    }
}

/// `waiting_in` has, by service, the rollout and step for which this node last reported that it waits.
fn judge(node: &NodeInner, running: &Running<'_>, waiting_in: &mut BTreeMap<String, (u64, usize)>) {
    let Running { service, rollout, step, .. } = *running;
    let is_first_choice = judges(node, service, rollout).first().is_some_and(|first| first.id == node.id());
    let (decision, [stable, canary]) = {
        let mut trial = rollout.trial.lock();
        if is_first_choice {
            trial.get_or_insert_with(|| Trial::new(step));
        } else {
            trial.take_if(|trial| trial.idle_ticks >= IDLE_TICKS_MAX);
        }
        let Some(trial) = trial.as_mut() else { return };
        trial.follow(step);
        (trial.tick(&rollout.canary, node.clock().now_ms()), trial.figures())
    };
    let (service, id) = (service.to_owned(), rollout.canary.rollout);
    let why = match decision {
        Decision::Hold => return,
        Decision::Wait(why) => why.to_owned(),
        Decision::Next(progress, why) => {
            let Some(obstacle) = running.obstacle(node).filter(|_| progress != Progress::Aborted) else {
                let (judge, why) = (node.name().to_owned(), why.to_owned());
                let verdict = Verdict { service, rollout: id, progress, judge, why, stable, canary };
                return node.policy_state().submit_verdict(node, verdict);
            };
            obstacle
        }
    };
    if waiting_in.insert(service.clone(), (id, step)) != Some((id, step)) {
        let (version, canary, stable) =
            (rollout.canary.version.clone(), canary.to_string(), stable.to_string());
        node.events().emit(MeshEvent::CanaryWaiting { service, version, why, canary, stable });
    }
}

impl Running<'_> {
    fn state(&self) -> Option<&RolloutState> {
        self.in_force.versions.get(self.service)?.current()
    }

    /// Says what keeps the canary from its next step, whatever the evidence.
    fn obstacle(&self, node: &NodeInner) -> Option<String> {
        let (Self { in_force, service, rollout: Rollout { canary, .. }, step }, state) =
            (*self, self.state()?);
        if state.is_paused() {
            return Some(format!("{} has paused it: `qmesh canary resume {service}` goes on", state.by));
        }
        let snapshot = node.snapshot();
        let placed = snapshot
            .endpoints(service)
            .iter()
            .filter(|it| Placement::by_policy(in_force, it, service).is_some_and(|it| it.weight > 0));
        let offers = placed
            .filter_map(|it| it.service(service))
            .filter(|it| !in_force.is_standby(service, &it.version));
        let (own, stable): (Vec<_>, Vec<_>) = offers.partition(|it| it.version == canary.version);
        let next = canary.steps.get(step.saturating_add(1)).copied().unwrap_or(Share::ALL);
        canary.shortage(next, own.len(), stable.len())
    }
}

/// The canaries as this node knows them. Only a judge has the figures of a running step.
pub(super) fn statuses(node: &NodeInner, in_force: &InForce) -> impl Iterator<Item = CanaryStatus> {
    in_force.rollouts.iter().map(|(service, rollout)| status(node, in_force, service, rollout))
}

fn status(node: &NodeInner, in_force: &InForce, service: &str, rollout: &Rollout) -> CanaryStatus {
    let (progress, verdict) = (rollout.progress(), rollout.verdict.lock().clone());
    let all = judges(node, service, rollout);
    let instances = all.iter().filter(|record| record.has_version(service, &rollout.canary.version));
    let mut trial = rollout.trial.lock();
    let mut status = CanaryStatus {
        instances: instances.map(|record| record.name.clone()).collect(),
        service: service.to_owned(),
        version: rollout.canary.version.clone(),
        state: progress.state(),
        is_paused: false,
        deadline_unix_ms: None,
        percent: progress.share(&rollout.canary).percent(),
        steps: rollout.canary.steps.iter().map(|share| share.percent()).collect(),
        judge: None,
        why: "no judge has reported yet".to_owned(),
        stable: CanaryFigures::default(),
        canary: CanaryFigures::default(),
        samples: trial.iter().flat_map(|trial| &trial.samples).cloned().collect(),
    };
    let Progress::Step(step) = progress else {
        let Some(Verdict { judge, why, stable, canary, .. }) = verdict else { return status };
        let is_missing = progress == Progress::Promoted && status.instances.is_empty();
        let why = if is_missing { format!("{why}, but none of its instances is ready") } else { why };
        let (judge, [stable, canary]) = match &*trial {
            // The verdict of a command or a deadline has no figures, but the judge still has them.
            Some(trial) if judge.is_empty() => (Some(node.name().to_owned()), trial.figures()),
            _ => (Some(judge).filter(|it| !it.is_empty()), [stable, canary]),
        };
        return CanaryStatus { judge, why, stable, canary, ..status };
    };
    if let Some(trial) = trial.as_mut() {
        trial.follow(step);
        let ((why, is_waiting), [stable, canary]) = (trial.status(&rollout.canary), trial.figures());
        let state = if is_waiting { CanaryState::Waiting } else { CanaryState::Running };
        status = CanaryStatus { state, judge: Some(node.name().to_owned()), why, stable, canary, ..status };
    }
    let running = Running { in_force, service, rollout, step };
    status.is_paused = running.state().is_some_and(RolloutState::is_paused);
    status.deadline_unix_ms = running.state().and_then(RolloutState::ends_ms);
    if let Some(why) =
        running.obstacle(node).filter(|_| status.is_paused || status.state == CanaryState::Waiting)
    {
        (status.state, status.why) = (CanaryState::Waiting, why);
    }
    if status.instances.is_empty() {
        status.why = format!("no ready instance has the version {}", status.version);
        // The version may be mistyped.
        let known = running.state().map(|it| &it.plan.replaces).filter(|it| !it.is_empty());
        let mut in_use = all
            .iter()
            .filter(|it| Placement::is_in_use(in_force, it, service))
            .filter_map(|it| it.service(service));
        if let Some(other) = in_use.find(|it| known.is_some_and(|known| !known.contains(&it.version))) {
            status.state = CanaryState::Waiting;
            status.why = format!("{}, but the new version {} gets a full share", status.why, other.version);
        }
    } else if !all.iter().any(|record| Placement::is_in_use(in_force, record, service)) {
        status.percent = if in_force.is_capped(service, &status.version) { 0.0 } else { 100.0 };
        status.why = format!(
            "there is no stable instance to compare with: start one, or run `qmesh canary promote {service}`"
        );
    }
    status
}
