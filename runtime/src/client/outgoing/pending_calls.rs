//! A channel's calls that await a reply, and the results that callers have not yet fetched.
//!
//! These are separate tables because their entries have different lifetimes. A call id stays in use until the
//! reply arrives, even if the caller has abandoned the call. A result stays until the caller fetches it, even
//! if the id has been reused by then.

use std::{
    sync::Arc,
    task::{Context, Poll, Waker},
};

use slab::Slab;
use tokio::time::Instant;

use crate::{
    call::{Failure, Reason, inherited::HandlerReport, notes::ResponseMetadataBuffer},
    service::RawReply,
    wire::frame::{FrameError, kind},
};

/// The result of an attempt.
#[derive(Debug)]
pub(crate) struct AttemptResult<T = RawReply> {
    pub(crate) result: Result<T, Failure>,
    /// `None` if there was no reply.
    pub(crate) report: Option<HandlerReport>,
}

#[derive(Debug, Default)]
pub(crate) struct PendingCalls {
    /// Indexed by call id. `None` if the caller has abandoned the call.
    calls: Slab<Option<WaitingCall>>,
    results: Slab<ResultState>,
    /// A lower bound on the deadlines of pending calls. The call that set it may already have its reply.
    earliest_deadline: Option<Instant>,
    /// Why the channel has ended, if it has.
    pub(crate) ended: Option<String>,
    /// Whether the service was told that a pinned client uses the channel.
    pub(crate) has_reported_pinning: bool,
}

/// The index of a result. Its owner must either fetch the result or abandon the call.
#[derive(Debug)]
pub(crate) struct ResultSlot(usize);

/// A call that is queued in the outbox (the channel's write buffer) or already written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SentCall {
    pub(crate) method: usize,
    pub(crate) sent_at: Instant,
    pub(crate) deadline: Instant,
    /// When to wake the caller next if there is no reply, so that it can hedge. Counts towards
    /// `earliest_deadline`.
    pub(crate) check_at: Instant,
    /// The call's offset in the outbox's byte stream.
    pub(crate) offset: u64,
}

#[derive(Debug)]
struct WaitingCall {
    sent: SentCall,
    /// The index of the call's result.
    result: usize,
    /// For a raw call, the buffer that holds its meter.
    response: Option<Arc<ResponseMetadataBuffer>>,
}

#[derive(Debug)]
enum ResultState {
    /// The call with this `id` has no result yet. `caller` is woken when the result arrives.
    Awaited { id: usize, caller: Waker },
    /// The call has finished, but the caller has not fetched the result yet.
    Known(AttemptResult),
}

// === impl PendingCalls ===

impl PendingCalls {
    /// How many calls have no reply.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.calls.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// Whether a caller has been woken for its result, and has not run yet.
    pub(crate) fn has_unfetched_results(&self) -> bool {
        self.results.len() > self.calls.len()
    }

    /// The id that the next call gets.
    #[inline]
    pub(crate) fn next_id(&self) -> usize {
        self.calls.vacant_key()
    }

    /// Adds a call, with the id that [`next_id`](Self::next_id) has returned.
    #[inline]
    pub(crate) fn insert(
        &mut self,
        sent: SentCall,
        response: Option<Arc<ResponseMetadataBuffer>>,
        caller: &Waker,
    ) -> ResultSlot {
        let result = self.results.insert(ResultState::Awaited { id: self.next_id(), caller: caller.clone() });
        self.calls.insert(Some(WaitingCall { sent, result, response }));
        ResultSlot(result)
    }

    /// Records the deadline of a new call. Returns whether it is now the earliest.
    #[inline]
    pub(crate) fn record_deadline(&mut self, deadline: Instant) -> bool {
        let is_earliest = self.earliest_deadline.is_none_or(|earliest| deadline < earliest);
        if is_earliest {
            self.earliest_deadline = Some(deadline);
        }
        is_earliest
    }

    /// Before this time, [`expire`](Self::expire) has nothing to do.
    pub(crate) const fn earliest_deadline(&self) -> Option<Instant> {
        self.earliest_deadline
    }

    /// Takes the result and empties `slot`, or registers this task's waker.
    #[inline]
    pub(crate) fn poll_result(
        &mut self,
        slot: &mut Option<ResultSlot>,
        cx: &Context<'_>,
    ) -> Poll<AttemptResult> {
        let index = slot.as_ref().expect("a call is not polled after it has resolved").0;
        if let ResultState::Awaited { caller, .. } = &mut self.results[index] {
            caller.clone_from(cx.waker());
            return Poll::Pending;
        }
        *slot = None;
        match self.results.remove(index) {
            ResultState::Known(result) => Poll::Ready(result),
            ResultState::Awaited { .. } => unreachable!("the result is known"),
        }
    }

    /// Drops the result of a call. Passes the id to `cancel` if the call still waits for its reply.
    #[cold]
    pub(crate) fn abandon(&mut self, slot: ResultSlot, cancel: impl FnOnce(usize)) {
        if let ResultState::Awaited { id, .. } = self.results.remove(slot.0) {
            self.calls[id] = None;
            cancel(id);
        }
    }

    /// Stores the reply to a call, and frees the call's id. Unless the call was abandoned, passes the call to
    /// `was_awaited` and returns the caller's waker.
    ///
    /// # Errors
    /// Fails if no call has this id.
    #[inline]
    pub(crate) fn answer(
        &mut self,
        id: u64,
        mut result: AttemptResult,
        was_awaited: impl FnOnce(&SentCall),
    ) -> Result<Option<Waker>, FrameError> {
        let call = usize::try_from(id).ok().and_then(|id| self.calls.try_remove(id));
        let Some(waiting) = call else { return Err(FrameError::Malformed(kind::REPLY)) };
        Ok(waiting.and_then(|call| {
            was_awaited(&call.sent);
            if let (Some(response), Ok(reply)) = (&call.response, &mut result.result)
                && !response.admit_reply(reply.body.len())
            {
                reply.body = bytes::Bytes::new();
            }
            self.results[call.result].set(result)
        }))
    }

    /// Fails the calls whose deadline has passed, and passes their ids to `cancel`. Returns the wakers of
    /// these calls, and of calls whose `check_at` time has come.
    pub(crate) fn expire(&mut self, now: Instant, mut cancel: impl FnMut(usize)) -> Vec<Waker> {
        let mut callers = Vec::new();
        self.earliest_deadline = None;
        for (id, call) in &mut self.calls {
            if let Some(late) = call.take_if(|call| call.sent.deadline <= now) {
                cancel(id);
                callers.extend(
                    self.results[late.result].set(AttemptResult::none(Failure::unanswered_in_time())),
                );
            } else if let Some(call) = call {
                if let ResultState::Awaited { caller, .. } = &self.results[call.result]
                    && call.sent.check_at <= now
                {
                    call.sent.check_at = call.sent.deadline;
                    callers.push(caller.clone());
                }
                let deadline = call.sent.check_at;
                self.earliest_deadline =
                    Some(self.earliest_deadline.map_or(deadline, |known| known.min(deadline)));
            }
        }
        callers
    }

    /// Fails all calls. `failure` maps a call's offset in the outbox's byte stream to the failure for that
    /// call. Returns the callers' wakers.
    pub(crate) fn fail_all(&mut self, failure: impl Fn(u64) -> Failure) -> Vec<Waker> {
        let calls = std::mem::take(&mut self.calls).into_iter().filter_map(|(_, call)| call);
        calls
            .filter_map(|call| self.results[call.result].set(AttemptResult::none(failure(call.sent.offset))))
            .collect()
    }
}

impl ResultState {
    /// Stores the result. Returns the caller's waker, if any.
    #[inline]
    fn set(&mut self, result: AttemptResult) -> Option<Waker> {
        match std::mem::replace(self, Self::Known(result)) {
            Self::Awaited { caller, .. } => Some(caller),
            Self::Known(_) => None,
        }
    }
}

// === impl AttemptResult ===

impl<T> AttemptResult<T> {
    /// Moves the reply into `stored`. Returns a result that holds the output of `summary` instead of the
    /// reply.
    pub(crate) fn store_reply<S>(
        self,
        stored: &mut Option<T>,
        summary: impl FnOnce(&T) -> S,
    ) -> AttemptResult<S> {
        let result = self.result.map(|answer| summary(stored.insert(answer)));
        AttemptResult { result, report: self.report }
    }
}

impl AttemptResult {
    /// The result for a call whose channel closed without reporting a reason.
    pub(crate) fn channel_ended() -> Self {
        Self::none(Failure::unknown(Reason::ConnectionLost, "the channel ended without a reason"))
    }

    /// The result of an attempt without a reply.
    pub(crate) const fn none(failure: Failure) -> Self {
        Self { result: Err(failure), report: None }
    }
}
