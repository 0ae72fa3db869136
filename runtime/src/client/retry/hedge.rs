//! Hedging: repeats an idempotent call at another instance if the first stalls or reports a server fault.
//!
//! A stalled attempt continues alongside the hedge, and the first reply wins, so a call that is merely slow
//! can still complete at the first instance. A call is hedged at most once.
//!
//! A method that the mesh's policy lists under `hedge` is hedged much earlier: see `policy/hedger.rs`. A proxied
//! call is hedged after a stall only then, because a slow request to an unchanged program looks like one.

use std::{
    future::pending,
    pin::Pin,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use qmesh_transport::NodeId;
use tokio::time::{Instant, sleep_until};

use crate::{
    call::{Failure, Outcome, Reason},
    client::{
        StreamEnd,
        balance::{AnswerKind, Tier},
        outgoing::{
            answer::{Classify, ReplyMarks},
            calls::AttemptResult,
        },
        retry::{
            RetryCause,
            attempts::{CallAttempts, Destination, ReplySource},
        },
        routing::steering::Steering,
    },
    service::RawReply,
};

/// An attempt in flight. The future resolves to only the kind of the reply (value or error). The reply itself
/// is stored in a variable of the function that created the future.
pub(crate) type RunningAttempt<'a> = Pin<&'a mut (dyn Future<Output = AttemptResult<AnswerKind>> + Send)>;

const STALLED: &str = "the instance stalled, and another instance replied first";

impl CallAttempts {
    /// Waits for the attempt in flight, and records its result. The attempt sets the `marks` of its reply.
    ///
    /// # Errors
    /// Returns the failure of a call that is not retried.
    pub(crate) async fn follow(
        &mut self,
        at: Destination<'_>,
        mut attempt: RunningAttempt<'_>,
        marks: &OnceLock<ReplyMarks>,
        arguments: &Bytes,
        classify: Classify<'_>,
    ) -> Result<ReplySource, Failure> {
        let may_repeat = self.is_idempotent(at) && !self.was_repeated;
        let may_hedge = may_repeat
            && (self.proxied.is_none() || self.terms.steering().is_some_and(Steering::is_listed_for_hedging));
        let AttemptResult { result, report } = tokio::select! {
            biased;
            ended = &mut attempt => ended,
            has_stalled = self.wait_to_hedge(at.node), if may_hedge => {
                return self.hedge(at, attempt, has_stalled, arguments, classify).await;
            }
        };
        let token = marks.get().and_then(|it| it.attachment.as_ref());
        if token.is_some() && matches!(result, Ok(AnswerKind::Value)) {
            self.stream_end = Some(StreamEnd::expect(&self.node, &self.route, &mut self.terms, at.name));
        }
        self.terms.record_attempt_end(report, result.as_ref().copied());
        let kind = match result {
            Ok(kind) => kind,
            Err(failure) => return self.retry(at, failure).map(|()| ReplySource::Retry),
        };
        let is_retried = match marks.get().and_then(|it| it.assessment) {
            Some(assessment) => assessment.is_retried && !self.was_repeated,
            None => may_repeat && kind.server_fault().is_some(),
        };
        if !(is_retried && self.allow_hedge(at.node)) {
            return Ok(ReplySource::Answered);
        }
        // Unfetched, the error's stream would expire during the retry, or delay its node's drain after it.
        let fetched = match token {
            Some(token) => Box::pin(Arc::clone(&self.node).fetch(token.clone())).await.ok(),
            None => None,
        };
        let reply = self.call_elsewhere(arguments, classify).await;
        // If no other instance replies, the caller gets the service's error.
        self.fetched = fetched.filter(|_| reply.is_err()).map(|items| Box::new(items.into()));
        Ok(reply.map_or(ReplySource::Answered, ReplySource::Replaced))
    }

    /// Resolves when the call may go to another instance, with whether the one on `node` has stalled.
    async fn wait_to_hedge(&mut self, node: NodeId) -> bool {
        let by_policy = self.terms.steering().and_then(|steering| steering.hedge_at());
        if let Some(at) = by_policy.filter(|at| *at < self.deadline()) {
            sleep_until(at).await;
            if self.terms.steering_mut().is_some_and(|it| it.begin_hedge()) && self.allow_hedge(node) {
                return false;
            }
        }
        self.wait_for_stall(node).await;
        true
    }

    /// Resolves when the instance on `node` has stalled and the call may go to another instance.
    async fn wait_for_stall(&mut self, node: NodeId) {
        // The ticket is the balancer's record of the attempt in flight.
        while let Some(stall) = self.terms.ticket().map(|ticket| ticket.hedge_at(self.deadline())) {
            let now = Instant::now();
            if stall.max(now) >= self.deadline() {
                break;
            } else if now < stall {
                sleep_until(stall).await;
            } else if self.allow_hedge(node) {
                return;
            } else {
                break;
            }
        }
        pending().await
    }

    /// Spends a retry on a hedge, if a node other than `node` has a healthy or suspect (recently failing)
    /// instance. Returns whether the hedge may start. Suspects qualify because a repeated bad request turns
    /// every instance into a suspect.
    fn allow_hedge(&mut self, node: NodeId) -> bool {
        if !matches!(self.best_tier_without(node), Tier::Healthy | Tier::Suspect)
            || self.spend_retry(RetryCause::Hedge).is_err()
        {
            return false;
        }
        self.node.counters().retries.increment();
        self.exclude(node);
        self.was_repeated = true;
        true
    }

    async fn hedge(
        &mut self,
        at: Destination<'_>,
        mut first: RunningAttempt<'_>,
        has_stalled: bool,
        arguments: &Bytes,
        classify: Classify<'_>,
    ) -> Result<ReplySource, Failure> {
        let mut record = self.terms.detach_attempt();
        let mut observation = self.terms.steering_mut().and_then(|steering| steering.first.take());
        let mut second = self.call_elsewhere(arguments, classify);
        let mut second_failure = None;
        let result = loop {
            tokio::select! {
                biased;
                ended = &mut first => {
                    if let Some(report) = ended.report {
                        report.pass_on_mark();
                    }
                    break ended.result;
                }
                other = &mut second, if second_failure.is_none() => match other {
                    Ok(reply) => {
                        // An attempt that was merely slow is abandoned, and does not count as a failure.
                        if has_stalled {
                            let failure = Failure::unknown(Reason::Unavailable, STALLED);
                            record.end(Err(&failure));
                            observation.take().into_iter().for_each(|it| it.end(Err(&failure)));
                        }
                        return Ok(ReplySource::Replaced(reply));
                    }
                    Err(failure) => second_failure = Some(failure),
                },
            }
        };
        record.end(result.as_ref().copied());
        observation.into_iter().for_each(|it| it.end(result.as_ref().copied()));
        let Err(failure) = result else {
            // The call was merely long, so the other instance has not stalled either.
            drop(second);
            self.terms.record_attempt_end(
                None,
                Err(&Failure::unknown(Reason::Cancelled, "the first attempt replied")),
            );
            return Ok(ReplySource::Answered);
        };
        let other = if second_failure.is_none() { second.await.ok() } else { None };
        // The outcome is unknown, because one of the two attempts may have run.
        other.map(ReplySource::Replaced).ok_or_else(|| failure.with_outcome(Outcome::Unknown).at(at.name))
    }

    /// Retries the call at the other instances. The future is boxed, because it is recursive.
    fn call_elsewhere<'a>(
        &'a mut self,
        arguments: &'a Bytes,
        classify: Classify<'a>,
    ) -> BoxFuture<'a, Result<RawReply, Failure>> {
        Box::pin(self.call(arguments, classify))
    }
}
