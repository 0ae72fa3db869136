//! Decides whether a failed attempt of a call is retried, and when.

pub(super) mod attempts;
pub(super) mod budget;
pub(super) mod hedge;
pub(super) mod proxied;
pub(super) mod reach;

use std::{sync::Arc, time::Duration};

use qmesh_discovery::NodeRecord;
use qmesh_transport::{Backoff, NodeId};
use tokio::time::{Instant, sleep_until};

use crate::{
    call::{Failure, Method, Outcome, Reason, inherited::HandlerReport, submethod},
    client::{
        PeerEndpoint,
        balance::Tier,
        retry::attempts::{CallAttempts, Destination},
    },
    node::offers,
    service::{Endpoint, contract::untyped},
    task::ChangeSubscription,
};

/// Once this many instances have denied a call by their access rules, the call fails as *not executed:
/// refused*.
const REFUSALS_MAX: usize = 3;
/// Backoff before a call returns to the nodes where it has failed.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(320));

/// Why a call is sent again.
#[derive(Clone, Copy)]
pub(super) enum RetryCause {
    /// The instance's rules or contract do not fit the call, so the retry adds no load.
    Mismatch,
    NotExecuted,
    UnknownOutcome,
    /// The instance has stalled, or has replied with an error.
    Hedge,
}

impl CallAttempts {
    /// Like [`retry`](Self::retry), after an attempt at `remote`.
    pub(super) fn retry_after(&mut self, remote: &PeerEndpoint, failure: Failure) -> Result<(), Failure> {
        self.retry(Destination::remote(remote, self.terms.method), failure)
    }

    /// Whether a call that fails at the local endpoint may be retried. A retry can help in three cases:
    /// another instance may succeed, the call's key may move, or the method is untyped. An untyped method
    /// runs in another program, which may exit while this node keeps running.
    pub(super) fn may_retry_local(&self, local: &Endpoint) -> bool {
        let wanted = self.route.spec.methods.get(self.terms.method);
        let is_wanted =
            |method: &&Method| wanted.is_some_and(|it| submethod::parent(&it.name) == method.name);
        // An attempt has a ticket (the balancer's record of it) if there are several instances.
        self.terms.ticket().is_some()
            || self.terms.key().is_some()
            || local.is_singleton()
            || local.methods().iter().find(is_wanted).is_some_and(untyped::is_untyped)
    }

    /// Decides whether the call is retried after an attempt has failed.
    ///
    /// # Errors
    /// The failure to return to the caller, if the call is not retried.
    pub(super) fn retry(&mut self, at: Destination<'_>, failure: Failure) -> Result<(), Failure> {
        // Record the failure, in case the attempt failed before it was sent and has not been recorded yet.
        self.terms.record_attempt_end(Some(HandlerReport::NONE), Err(&failure));
        let (outcome, reason) = (failure.outcome(), failure.reason());
        if at.node == self.node.id() && outcome == Outcome::NotSent {
            // Do not retry a local call that was not sent: the caller would wait for itself.
            return Err(failure.after(self.last_failure.as_ref()));
        }
        self.failed_nodes.push(at.node);
        // Only this attempt's outcome decides whether a retry is safe: the outcomes of earlier attempts were
        // already checked.
        let is_repeatable =
            outcome != Outcome::Unknown || (self.is_idempotent(at) && self.reruns_left != Some(0));
        let is_safe = is_repeatable
            || (at.is_durable && self.terms.key_expiry_ms().is_some() && reason != Reason::Panicked);
        if !is_repeatable {
            self.key_expiry_ms = self.terms.key_expiry_ms();
        }
        self.reruns_left =
            self.reruns_left.map(|left| left.saturating_sub((outcome == Outcome::Unknown).into()));
        // A retry at another instance would multiply a rate limit.
        let may_retry = is_safe && failure.retry_after().is_none() && self.may_succeed_later(at.node, reason);
        // A retry after a key handover is free: the service is not at fault, and the next attempt adds no
        // load.
        // So is one past another kind of service with the same name, such as a tunnel beside HTTP servers.
        let is_free = reason == Reason::Moving || (reason == Reason::UnknownCodec && self.takes_attachment);
        let spends_retry = outcome != Outcome::NotSent && !is_free && !self.waits_for_warm_up(&failure);
        // Retries after the reasons below bypass the retry budget that this node's clients of the service
        // share (the route's budget). During a rollout, instances differ in their rules and methods, so more
        // calls need a retry than that budget allows.
        let cause = match outcome {
            _ if is_mismatch(reason) => RetryCause::Mismatch,
            Outcome::Unknown => RetryCause::UnknownOutcome,
            _ => RetryCause::NotExecuted,
        };
        let mut failure = failure.at(at.name).after(self.last_failure.as_ref());
        if !may_retry || Instant::now() >= self.deadline() {
            return Err(failure);
        }
        if spends_retry && let Err(budget_owner) = self.spend_retry(cause) {
            self.node.counters().refused_retries.increment();
            failure.add(&format!("not retried: {budget_owner} has exhausted its retry budget"));
            return Err(failure);
        }
        if matches!(reason, Reason::Panicked | Reason::Refused) {
            self.exclude(at.node);
            self.was_repeated |= reason == Reason::Panicked;
        }
        self.node.counters().retries.increment();
        self.last_failure = Some(failure);
        self.route_to_current_owner();
        Ok(())
    }

    /// Ends a call that may have run and whose idempotency key has expired. Its deadline does not prevent
    /// that, because timers do not see a suspend.
    pub(super) fn check_key_retention(&mut self) -> Result<(), Failure> {
        let is_unprotected =
            self.key_expiry_ms.is_some_and(|expiry_ms| self.node.clock().now_ms() >= expiry_ms);
        let Some(mut failure) = self.last_failure.take_if(|_| is_unprotected) else { return Ok(()) };
        failure.add("not retried: its idempotency key has expired");
        Err(failure)
    }

    /// Whether a retry may succeed, after an attempt at `node` has failed for `reason`.
    fn may_succeed_later(&self, node: NodeId, reason: Reason) -> bool {
        match reason {
            // Retry a panic sparingly: the request may have caused the panic, and each panic loses an
            // instance's state. Also stop when the retry budget is low, so that a repeated bad request cannot
            // use up the retries that good requests need.
            Reason::Panicked => {
                !self.was_repeated
                    && !self.route.budget.is_low()
                    && self.best_tier_without(node) < Tier::ZeroWeight
            }
            Reason::Refused => {
                self.excluded_nodes.len() + 1 < REFUSALS_MAX
                    && self.best_tier_without(node) < Tier::ZeroWeight
            }
            Reason::DeadlineExceeded
            | Reason::Idle
            | Reason::Cancelled
            | Reason::BadArguments
            | Reason::BadReply
            | Reason::TooLarge
            | Reason::TooManyHops
            | Reason::Stale => false,
            _ => true,
        }
    }

    /// Excludes `node` from all further attempts.
    pub(super) fn exclude(&mut self, node: NodeId) {
        self.excluded_nodes.push(node);
        self.failed_nodes.push(node);
    }

    /// Returns the best tier (the balancer's priority class) among the instances on nodes other than `node`.
    pub(super) fn best_tier_without(&self, node: NodeId) -> Tier {
        let table = self.route.table(&self.node);
        let mut ranked_members =
            table.pool.iter().flat_map(|pool| pool.ranked_members(&self.pick_request(None)));
        ranked_members.find(|one| one.member.instance.node() != node).map_or(Tier::Lost, |one| one.tier)
    }

    /// Whether the call failed because the target of a reference is still warming up. A retry is then free,
    /// because calls without a reference also wait for the warm-up without spending a retry.
    fn waits_for_warm_up(&self, failure: &Failure) -> bool {
        let Some(target) = self.route.spec.target.filter(|target| target.callback.is_none()) else {
            return false;
        };
        let is_listed = |record: &Arc<NodeRecord>| offers(record, &self.route.spec.service);
        (failure.outcome(), failure.reason()) == (Outcome::NotExecuted, Reason::Unavailable)
            && !self.node.snapshot().node(target.node).is_some_and(is_listed)
    }

    /// Whether the call may run twice. The caller's contract and the service must agree, because a newer version
    /// of the service may have changed this.
    pub(super) fn is_idempotent(&self, at: Destination<'_>) -> bool {
        match &self.proxied {
            Some(proxied) => proxied.terms.is_idempotent,
            None => at.is_idempotent && self.route.spec.idempotent.get(self.terms.method) == Some(&true),
        }
    }

    /// Spends one retry from the call tree's budget and, if the retry adds load, one from the route's budget.
    ///
    /// # Errors
    /// Returns the name of the exhausted budget, for an error message.
    pub(super) fn spend_retry(&mut self, cause: RetryCause) -> Result<(), &'static str> {
        if !self.terms.spend_retry() {
            return Err("the call tree");
        }
        let budget = match (cause, &self.proxied) {
            (RetryCause::Mismatch, _) => return Ok(()),
            (RetryCause::UnknownOutcome, Some(proxied)) => &proxied.budgets.unknown_outcomes,
            (RetryCause::Hedge, Some(proxied)) => &proxied.budgets.hedges,
            _ => &self.route.budget,
        };
        if budget.withdraw() { Ok(()) } else { Err("this node's client of the service") }
    }

    /// Takes the last failure, if no endpoint is expected to succeed later.
    pub(super) fn take_permanent_failure(&mut self) -> Option<Failure> {
        self.last_failure.take_if(|last| is_mismatch(last.reason()))
    }

    /// Waits for a change in the mesh or the end of a backoff, after which the failed nodes are tried again.
    ///
    /// # Errors
    /// Fails if the deadline has passed.
    pub(super) async fn wait_to_retry(&mut self, changes: &mut ChangeSubscription) -> Result<(), Failure> {
        if !self.failed_nodes.is_empty() && self.backoff_end.is_none() {
            self.backoff_end = Some(Instant::now() + BACKOFF.delay(self.backoffs, self.node.random().next()));
            self.backoffs += 1;
        }
        let deadline = self.deadline();
        tokio::select! {
            biased;
            () = sleep_until(self.backoff_end.map_or(deadline, |end| end.min(deadline))) => {}
            () = changes.changed() => {}
        }
        let now = Instant::now();
        if self.backoff_end.is_some_and(|end| end <= now) {
            self.backoff_end = None;
            self.failed_nodes.clone_from(&self.excluded_nodes);
        }
        if now >= self.deadline() { Err(self.deadline_failure()) } else { Ok(()) }
    }
}

/// Whether an instance's rules or contract do not fit the call. Another instance may accept it.
const fn is_mismatch(reason: Reason) -> bool {
    matches!(reason, Reason::Refused | Reason::Incompatible | Reason::UnknownMethod | Reason::UnknownCodec)
}
