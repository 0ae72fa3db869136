//! Applies the traffic policy to the calls that it names: defaults, injected faults, a tester's choice of
//! version, hedging, and the counts of a canary. Other calls only pay for one check.

use std::{sync::Arc, time::Duration};

use qmesh_discovery::Snapshot;
use qmesh_transport::NodeId;
use tokio::time::Instant;

use crate::{
    call::{Caller, Failure, Labels, Reason, submethod},
    client::balance::AnswerKind,
    config::deadline_after,
    policy::{
        VERSION_KEY,
        canary::{
            Progress, Rollout,
            counts::{Begun, End, Side},
        },
        hedger::Hedger,
        in_force::{Callers, InForce},
        model::{Defaults, Fault, FaultOutcome, ServicePolicy, Setting},
    },
    random::Random,
    time::duration::HumanDuration,
};

/// What the policy says about one route's calls of one method.
#[derive(Debug)]
pub(crate) struct MethodPolicy {
    pub(crate) defaults: Defaults,
    /// The faults that may apply, with their ends.
    faults: Vec<(Fault, Instant)>,
    hedger: Option<Setting<Arc<Hedger>>>,
    /// Also set during a canary, which leaves no `hedger`.
    is_listed_for_hedging: bool,
    /// Whether the caller may choose a version. `None` if the service has no testers.
    is_tester: Option<Setting<bool>>,
    /// Whether the policy does not name the service. A tester may send the header to all services, so it then has no effect.
    ignores_version: bool,
    /// The running canary, and the nodes of its instances.
    canary: Option<(Arc<Rollout>, Vec<NodeId>)>,
    /// The rules that decide where a balanced call goes.
    routing: Vec<String>,
    random: Arc<Random>,
}

/// The inputs of a [`MethodPolicy`] that all methods of a route share.
pub(crate) struct RouteFacts<'a> {
    pub(crate) in_force: &'a InForce,
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) service: &'a str,
    pub(crate) node: Caller,
    pub(crate) guest: Option<&'a Caller>,
    pub(crate) random: &'a Arc<Random>,
}

/// The policy's decisions about one call.
#[derive(Debug)]
pub(crate) struct Steering {
    policy: Arc<MethodPolicy>,
    /// The defaults that the call uses.
    defaults: Defaults,
    /// The index of the fault that the call was drawn for.
    fault: Option<usize>,
    /// The end of its delay. That counts from the call's start, so the delays of queued calls overlap.
    delayed_until: Option<Instant>,
    version: Option<Arc<str>>,
    /// Whether the fault's delay and the version have been applied.
    is_prepared: bool,
    attempts: u32,
    /// Whether the policy has started a hedge.
    is_hedged: bool,
    /// The first attempt, while it is in flight.
    pub(crate) first: Option<Observation>,
}

/// What has to happen before a call's first attempt.
pub(crate) struct Preparation {
    pub(crate) delayed_until: Option<Instant>,
    pub(crate) failure: Option<Failure>,
}

/// Measures a first attempt for the hedger and the canary's judge. If dropped, the attempt was abandoned.
#[derive(Debug)]
pub(crate) struct Observation {
    policy: Arc<MethodPolicy>,
    side: Side,
    started_at: Instant,
    round_trip: Duration,
    /// Unset for a call with streams, whose duration depends on its caller.
    is_timed: bool,
    /// Whether a successful reply is a stream, which is counted by how it ends.
    has_stream: bool,
    awaited: Option<Begun>,
    /// What is counted when this is dropped.
    end: Option<End>,
}

impl MethodPolicy {
    /// Returns `None` if the policy says nothing about these calls.
    pub(crate) fn of(facts: &RouteFacts<'_>, method: &str) -> Option<Self> {
        let RouteFacts { in_force, service, guest, .. } = *facts;
        let callers = Callers { node: &facts.node, guest };
        let faults = in_force.faults();
        let faults =
            faults.filter(|(it, _)| callers.each().any(|who| it.scope.matches(who, service, method)));
        let faults: Vec<_> = faults.map(|(fault, end)| (fault.clone(), end)).collect();
        let (rules, no_rules) = (in_force.policy.services.get(service), ServicePolicy::default());
        let ServicePolicy { hedge, testers, .. } = rules.unwrap_or(&no_rules);
        let caller = guest.unwrap_or(&facts.node);
        let canary = facts.running_canary();
        // A hedge would cancel the slow attempts that a canary's judge has to see.
        let hedger = submethod::names(method).find_map(|name| in_force.hedger(service, name));
        let is_listed_for_hedging = hedger.is_some();
        let hedger = hedge.as_ref().zip(hedger).filter(|_| canary.is_none());
        let policy = Self {
            defaults: defaults_of(in_force, service, method),
            hedger: hedger.map(|(hedge, hedger)| Setting { line: hedge.line, value: Arc::clone(hedger) }),
            is_listed_for_hedging,
            is_tester: testers.as_ref().map(|it| Setting {
                line: it.line,
                value: it.value.iter().any(|tester| tester.matches(caller)),
            }),
            ignores_version: rules.is_none(),
            canary,
            routing: facts.routing(rules.unwrap_or(&no_rules)),
            random: Arc::clone(facts.random),
            faults,
        };
        (rules.is_some() || !policy.faults.is_empty() || !policy.routing.is_empty()).then_some(policy)
    }

    pub(crate) const fn has_faults(&self) -> bool {
        !self.faults.is_empty()
    }

    /// The nodes of the running canary's instances.
    pub(crate) fn canary_nodes(&self) -> &[NodeId] {
        self.canary.as_ref().map_or(&[], |(_, nodes)| nodes)
    }
}

/// The timeout and retries that the policy sets for a method.
pub(crate) fn defaults_of(in_force: &InForce, service: &str, method: &str) -> Defaults {
    let Some(ServicePolicy { defaults, methods, .. }) = in_force.policy.services.get(service) else {
        return Defaults::default();
    };
    let all = || submethod::names(method).filter_map(|name| methods.get(name)).chain([defaults]);
    Defaults { timeout: all().find_map(|it| it.timeout), retries: all().find_map(|it| it.retries) }
}

impl RouteFacts<'_> {
    fn running_canary(&self) -> Option<(Arc<Rollout>, Vec<NodeId>)> {
        let rollout = self.in_force.rollouts.get(self.service)?;
        let instances = self
            .snapshot
            .endpoints(self.service)
            .iter()
            .filter(|record| record.has_version(self.service, &rollout.canary.version));
        matches!(rollout.progress(), Progress::Step(_))
            .then(|| (Arc::clone(rollout), instances.map(|record| record.id).collect()))
    }

    fn routing(&self, ServicePolicy { canary, split, weights, .. }: &ServicePolicy) -> Vec<String> {
        let canary = self.in_force.versions.get(self.service).and_then(|it| it.current()).and_then(|it| {
            let origin = match canary.as_ref().filter(|_| it.plan.is_in_file) {
                Some(setting) => format!("line {}", setting.line),
                None => {
                    self.in_force.routed_canary(self.service).map(|_| format!("a command by {}", it.by))?
                }
            };
            let (version, state, share) =
                (it.version(), it.progress().state(), it.progress().share(&it.plan.canary));
            Some(format!("{origin}: the canary {version} is {state}, and gets {share} of the calls"))
        });
        let split =
            split.as_ref().map(|it| format!("line {}: the calls are split between versions", it.line));
        let weights = weights.as_ref().map(|it| format!("line {}: the instances have weights", it.line));
        let instances = self.snapshot.endpoints(self.service).iter();
        let drained = instances.filter(|record| self.in_force.is_drained(&record.name, self.service));
        let drained = drained.map(|record| format!("{} is drained", record.name));
        [canary, split, weights].into_iter().flatten().chain(drained).collect()
    }
}

impl Steering {
    /// `defaults` has only the settings that the caller has not overridden.
    ///
    /// # Errors
    /// The call chooses a version, and its caller is no tester: *not sent*.
    pub(crate) fn new(
        policy: &Arc<MethodPolicy>,
        defaults: Defaults,
        labels: &Labels,
    ) -> Result<Self, Failure> {
        let wanted = labels.metadata().and_then(|metadata| metadata.get(VERSION_KEY));
        let version = match (wanted, policy.is_tester) {
            _ if policy.ignores_version => None,
            (None, _) | (_, Some(Setting { value: true, .. })) => wanted.map(Arc::from),
            (Some(_), testers) => return Err(not_a_tester(testers.map(|testers| testers.line))),
        };
        let is_drawn =
            |(fault, end): &(Fault, Instant)| Instant::now() < *end && fault.share.draw(&policy.random);
        let (fault, policy) = (policy.faults.iter().position(is_drawn), Arc::clone(policy));
        let delay = fault.map(|index| policy.faults[index].0.delay).filter(|delay| !delay.is_zero());
        Ok(Self {
            policy,
            defaults,
            fault,
            delayed_until: delay.map(|delay| deadline_after(Instant::now(), delay)),
            version,
            is_prepared: false,
            attempts: 0,
            is_hedged: false,
            first: None,
        })
    }

    /// Whether the call has to go through the retry loop from the start.
    pub(crate) fn needs_retry_loop(&self) -> bool {
        self.fault.is_some() || self.version.is_some() || self.policy.hedger.is_some()
    }

    pub(crate) fn timeout(&self) -> Option<Duration> {
        self.defaults.timeout.map(|timeout| timeout.value)
    }

    pub(crate) fn retries(&self) -> Option<u32> {
        self.defaults.retries.map(|retries| retries.value)
    }

    pub(crate) const fn version(&self) -> Option<&Arc<str>> {
        self.version.as_ref()
    }

    fn fault(&self) -> Option<&Fault> {
        self.fault.map(|index| &self.policy.faults[index].0)
    }

    /// Returns what has to happen before the first attempt, once.
    pub(crate) fn prepare(&mut self) -> Option<Preparation> {
        let is_first = !std::mem::replace(&mut self.is_prepared, true);
        is_first.then(|| Preparation {
            delayed_until: self.delayed_until,
            failure: self.injected(FaultOutcome::NotExecuted),
        })
    }

    /// The injected failure, if it has this outcome.
    pub(crate) fn injected(&self, outcome: FaultOutcome) -> Option<Failure> {
        let fault = self.fault().filter(|fault| fault.outcome == Some(outcome))?;
        let detail = format!("line {} of the policy injects this failure", fault.scope.line);
        Some(match outcome {
            FaultOutcome::NotExecuted => Failure::not_executed(Reason::Unavailable, detail),
            FaultOutcome::Unknown => Failure::unknown(Reason::ConnectionLost, detail),
        })
    }

    /// Records that the balancer has picked the instance on `node`. `round_trip` is `None` for this node.
    #[cold]
    pub(crate) fn begin_attempt(&mut self, node: NodeId, round_trip: Option<Duration>) {
        self.attempts += 1;
        let MethodPolicy { canary, hedger, .. } = &*self.policy;
        if self.attempts > 1 || self.version.is_some() || (canary.is_none() && hedger.is_none()) {
            return;
        }
        let is_canary = canary.as_ref().is_some_and(|(_, nodes)| nodes.contains(&node));
        let side = if is_canary { Side::Canary } else { Side::Stable };
        self.first = Some(Observation {
            policy: Arc::clone(&self.policy),
            side,
            started_at: Instant::now(),
            round_trip: round_trip.unwrap_or_default(),
            is_timed: true,
            has_stream: false,
            awaited: canary.as_ref().map(|(rollout, _)| rollout.counter.begin(side, round_trip.is_none())),
            end: Some(End::Error),
        });
    }

    #[cold]
    pub(crate) fn end_attempt(&mut self, end: Result<AnswerKind, &Failure>) {
        if let Some(first) = self.first.take() {
            first.end(end);
        }
    }

    pub(crate) fn is_listed_for_hedging(&self) -> bool {
        self.policy.is_listed_for_hedging
    }

    /// When the policy hedges the first attempt, if it does.
    pub(crate) fn hedge_at(&self) -> Option<Instant> {
        Some(self.first.as_ref()?.started_at + self.policy.hedger.as_ref()?.value.delay()?)
    }

    /// Spends the budget for the policy's hedge, if there is enough.
    pub(crate) fn begin_hedge(&mut self) -> bool {
        self.is_hedged = self.policy.hedger.as_ref().is_some_and(|hedger| hedger.value.withdraw());
        self.is_hedged
    }

    /// Names the rules that have decided the current attempt.
    pub(crate) fn rules(&self, is_balanced: bool) -> impl Iterator<Item = String> {
        let Defaults { timeout, retries } = self.defaults;
        let delay = self.fault().filter(|fault| !fault.delay.is_zero());
        let hedge = self.policy.hedger.as_ref().filter(|_| self.is_hedged);
        let tester = self.version.as_ref().zip(self.policy.is_tester);
        let rules = [
            timeout.map(|it| format!("line {}: the timeout is {}", it.line, HumanDuration(it.value))),
            retries.map(|it| format!("line {}: the call has {} retries", it.line, it.value)),
            delay.map(|it| {
                format!("line {}: a delay of {} was injected", it.scope.line, HumanDuration(it.delay))
            }),
            hedge.map(|it| format!("line {}: this attempt hedges a slow one", it.line)),
            tester
                .map(|(version, it)| format!("line {}: a tester has chosen the version {version}", it.line)),
        ];
        let routing = self.policy.routing.iter().filter(move |_| is_balanced);
        rules.into_iter().flatten().chain(routing.cloned())
    }
}

/// Refuses a version that is meant for this one service, unlike a header, if the policy does not name the service.
pub(crate) fn check_named(in_force: &InForce, service: &str) -> Result<(), Failure> {
    if in_force.policy.services.contains_key(service) { Ok(()) } else { Err(not_a_tester(None)) }
}

/// Refuses a call that may not choose a version. `line` locates `testers` in the policy file.
fn not_a_tester(line: Option<usize>) -> Failure {
    let detail = match line {
        Some(line) => format!("only the testers in line {line} of the policy may send {VERSION_KEY}"),
        None => format!("only testers may send {VERSION_KEY}: add `testers` for this service to the policy"),
    };
    Failure::not_sent(Reason::Refused, detail)
}

impl Observation {
    pub(crate) fn skip_latency(&mut self) {
        self.is_timed = false;
        self.release();
    }

    /// Leaves it to the caller to count a successful reply, with the returned function.
    pub(crate) fn expect_stream(&mut self) -> Option<Box<dyn Fn(End) + Send>> {
        self.has_stream = true;
        let (rollout, side) = (Arc::clone(&self.policy.canary.as_ref()?.0), self.side);
        Some(Box::new(move |end| rollout.counter.count(side, end, None)))
    }

    pub(crate) fn end(mut self, end: Result<AnswerKind, &Failure>) {
        self.end = match end {
            Ok(AnswerKind::Value) => (!self.has_stream).then_some(End::Success),
            Ok(error) if error.server_fault().is_none() => Some(End::Error),
            // A rate limit says nothing about the version.
            Err(failure) if failure.retry_after().is_some() => None,
            _ => Some(End::Failure),
        };
    }

    /// Ends an attempt that has no reply to count.
    pub(crate) fn discard(mut self) {
        self.end = None;
    }

    fn release(&mut self) {
        if let Some(((rollout, _), begun)) = self.policy.canary.as_ref().zip(self.awaited.take()) {
            rollout.counter.release(begun);
        }
    }
}

impl Drop for Observation {
    fn drop(&mut self) {
        self.release();
        let Some(end) = self.end else { return };
        let latency = self.is_timed.then(|| self.started_at.elapsed());
        if let Some((hedger, latency)) = self.policy.hedger.as_ref().zip(latency) {
            hedger.value.record(latency);
        }
        if let Some((rollout, _)) = &self.policy.canary {
            rollout.counter.count(self.side, end, latency.map(|it| it.saturating_sub(self.round_trip)));
        }
    }
}
