//! The batch (a group of calls that were queued together) that a service's actor is processing.

use std::sync::Arc;

use tokio::time::Instant;

use crate::{
    call::{Failure, Method, inherited::Inherited},
    service::{
        AnyCall, BATCH, Batch, Conditions, Context, Contract, Envelope, Inbox, contract::erased,
        inbox::parking::OccupiedSlot, incoming::encoded_sends::RUN_TIME_MAX,
    },
    wire::{head::Head, unread::Unread},
};

/// A batch that the actor has dequeued. On drop, including during a panic, the calls that have not started
/// return to the queue.
pub(super) struct TakenBatch {
    inbox: Arc<Inbox>,
    pub(super) batch: Batch,
    /// The number of started or rejected calls whose inbox slots have not been released yet.
    pub(super) slots_to_release: usize,
    taken_at: Instant,
    /// Whether no call has started yet.
    is_unstarted: bool,
    /// Whether this is one call that was split from the actor's batch, to run on another thread.
    pub(super) is_split: bool,
    /// The method of the call that started last.
    pub(super) last_method: usize,
    /// The latest clock reading, unless a handler has run or the actor has waited since.
    pub(super) now: Option<Instant>,
}

/// Identifies calls at the front of the queue, whose batch later calls may join.
#[derive(Clone, Copy)]
pub(super) struct FrontCalls {
    pub(super) count: usize,
    pub(super) queued_at: Instant,
}

impl TakenBatch {
    pub(super) const fn new(inbox: Arc<Inbox>, batch: Batch, now: Instant) -> Self {
        Self {
            inbox,
            batch,
            slots_to_release: 0,
            taken_at: now,
            is_unstarted: true,
            is_split: false,
            last_method: 0,
            now: Some(now),
        }
    }

    /// Whether the next call may run on another thread. One-way sends and the calls of pinned clients stay
    /// with the actor, because their order matters. Calls with streams do their work in other tasks anyway.
    pub(super) fn can_split_next(&self) -> bool {
        let is_plain = |method: &Method| !(method.one_way || method.upload || method.download);
        self.batch.calls.front().and_then(Envelope::method).is_some_and(is_plain)
            && !self.batch.scope.may_be_pinned()
    }

    /// Moves the next call into a batch of its own.
    pub(super) fn split_next(&mut self) -> Self {
        let call = self.batch.calls.pop_front().expect("there is a next call");
        self.last_method = call.method_number();
        let batch = Batch::of_one(Arc::clone(&self.batch.scope), call, self.batch.queued_at);
        self.is_unstarted = false;
        let mut split = Self::new(Arc::clone(&self.inbox), batch, self.taken_at);
        split.is_unstarted = false;
        split.is_split = true;
        (self.now, split.now) = (None, None);
        split
    }

    /// The calls that have not started.
    pub(super) fn front_calls(&self) -> FrontCalls {
        FrontCalls { count: self.batch.len(), queued_at: self.batch.queued_at }
    }

    /// Returns all but the first `count` calls to the queue.
    #[cold]
    pub(super) fn keep_first(&mut self, count: usize) {
        self.next_call();
        if self.batch.len() > count {
            let mut rest = self.batch.split_off();
            self.batch.calls = rest.calls.drain(..count.min(rest.calls.len())).collect();
            self.inbox.put_back(rest);
        }
    }

    /// Returns the next call, decoding it if necessary. One-way sends that fail to decode are rejected and
    /// skipped.
    #[inline]
    pub(super) fn next_call(&mut self) -> Option<&Envelope> {
        if self.batch.calls.is_empty() && self.batch.encoded_len() > 0 {
            self.decode_next();
        }
        self.batch.calls.front()
    }

    /// Whether another undecoded one-way send may start before the batch returns to the queue. The time limit
    /// is checked once per [`BATCH`] sends.
    #[inline]
    fn has_encoded_send(&self) -> bool {
        let left = self.batch.encoded_len();
        left > 0 && (!left.is_multiple_of(BATCH) || self.has_time_left())
    }

    #[inline(never)]
    fn has_time_left(&self) -> bool {
        self.is_unstarted || self.taken_at.elapsed() < RUN_TIME_MAX
    }

    #[inline(never)]
    fn decode_next(&mut self) {
        while self.has_encoded_send()
            && let Batch { scope, calls, encoded: Some(sends), .. } = &mut self.batch
        {
            match sends.take(scope, scope.core.contract.decode_one_way) {
                Some(send) => return calls.push_back(Envelope::new(send, sends.method, sends.conditions())),
                None => self.slots_to_release += 1,
            }
        }
    }

    /// Returns the method of the next runnable call. Returns `None` if that method's receiver (`&mut self` or
    /// `&self`) does not match `is_exclusive`, or if the call does not hold its key yet. Rejects and skips
    /// calls that are cancelled or expired, or whose caller has too many unread responses.
    #[inline]
    pub(super) fn next_method(&mut self, is_exclusive: bool) -> Option<&'static Method> {
        loop {
            self.next_call()?;
            let next = self.batch.calls.front()?;
            let method = next.method()?;
            if method.exclusive != is_exclusive
                || next.waits_for_key()
                || self.batch.scope.core.is_discarded()
            {
                return None;
            }
            self.slots_to_release += 1;
            self.is_unstarted = false;
            self.now = (!method.one_way).then(|| self.now.unwrap_or_else(Instant::now));
            match self.now.and_then(|now| self.reason_to_skip(next, now)) {
                None => return Some(method),
                Some(failure) => self.refuse_next(failure),
            }
        }
    }

    /// *Enters* the call that [`next_method`](Self::next_method) found: sets the handler's `context`, and the
    /// limits that its nested calls inherit (`inherited`). Both are large, so they are updated in place.
    /// Returns the method index.
    #[inline]
    pub(super) fn enter_next(&mut self, context: &mut Context, inherited: &mut Inherited) -> usize {
        context.sample = self.batch.begin(self.batch.calls.front().expect("there is a next call"), inherited);
        let next = self.batch.calls.front_mut().expect("there is a next call");
        context.renew(
            std::mem::replace(&mut next.conditions, Conditions::one_way(Head::USUAL)),
            self.now.take(),
        );
        self.last_method = next.method_number();
        self.last_method
    }

    /// Enters the next call if it is a one-way send of this method that can run in the `context` of the
    /// send before it.
    #[inline]
    pub(super) fn enter_if_same_context(&mut self, method: usize, context: &Context) -> bool {
        let has_same_context = |next: &Envelope| {
            next.method_number() == method && next.conditions.head.is_interchangeable_with(context.head())
        };
        // An encoded send needs no comparison, because it always has the method and context of the previous
        // send.
        let is_entered = match self.batch.calls.front() {
            Some(next) => has_same_context(next) && !self.batch.scope.core.is_discarded(),
            None => self.has_encoded_send(),
        };
        self.slots_to_release += usize::from(is_entered);
        is_entered
    }

    /// Like [`take_entered`](Self::take_entered), but also valid after
    /// [`enter_if_same_context`](Self::enter_if_same_context). Returns `None` if the call is an encoded send
    /// that fails to decode.
    #[inline(always)]
    pub(super) fn take_entered_or_encoded<C: Contract>(&mut self) -> Option<C::Call> {
        match &mut self.batch {
            Batch { scope, calls, encoded: Some(sends), .. } if calls.is_empty() => {
                sends.take(scope, erased::decode_one_way::<C>)
            }
            _ => Some(self.take_entered().into_typed::<C>()),
        }
    }

    /// Takes the call that was entered.
    #[inline]
    pub(super) fn take_entered(&mut self) -> AnyCall {
        let Some(Envelope { call, conditions, .. }) = self.batch.calls.pop_front() else {
            unreachable!("the entered call must be in the batch")
        };
        debug_assert!(
            conditions.cancel.is_none() && conditions.head.is_interchangeable_with(&conditions.head)
        );
        // Skip the destructor of `conditions`: the value owns nothing, and dropping it would copy the whole
        // envelope twice.
        std::mem::forget(conditions);
        call
    }

    #[cold]
    fn refuse_next(&mut self, failure: Failure) {
        if let Some(next) = self.batch.calls.pop_front() {
            self.inbox.discount_call();
            self.batch.refuse_one(next, failure);
        }
    }

    /// Returns the failure for a queued call that should not start, or `None` if it should.
    #[inline]
    fn reason_to_skip(&self, call: &Envelope, now: Instant) -> Option<Failure> {
        call.reason_to_skip(now)
            .or_else(|| self.batch.scope.unread().filter(|unread| unread.is_full()).map(Unread::call_refused))
            .or_else(|| if self.inbox.may_shed_at_start() { self.overload(call) } else { None })
    }

    #[cold]
    fn overload(&self, call: &Envelope) -> Option<Failure> {
        let late = self.inbox.refusal_at_start(call, self.batch.queued_at);
        late.or_else(|| self.batch.scope.core.turn_refusal(call.method_number(), &call.conditions))
    }

    /// Detaches the running call's slot from this batch, for a handler that continues in its own task.
    pub(super) fn take_current_slot(&mut self) -> OccupiedSlot {
        self.slots_to_release -= 1;
        OccupiedSlot::new(Arc::clone(&self.inbox), self.last_method)
    }

    /// Releases the slots of finished calls, and returns the calls that have not started to the queue.
    #[inline]
    pub(super) fn hand_back(&mut self) {
        self.is_unstarted = false;
        self.inbox.release(std::mem::take(&mut self.slots_to_release));
        if self.batch.len() > 0 {
            self.inbox.put_back(self.batch.split_off());
        }
    }

    /// Like [`hand_back`](Self::hand_back), but the running call keeps its slot. Used when a handler has to
    /// wait, so that the slots of finished calls are freed and the later calls are back in the queue.
    pub(super) fn hand_back_all_but_current(&mut self) {
        self.slots_to_release -= 1;
        self.hand_back();
        self.slots_to_release = 1;
    }
}

impl Drop for TakenBatch {
    fn drop(&mut self) {
        self.hand_back();
    }
}
