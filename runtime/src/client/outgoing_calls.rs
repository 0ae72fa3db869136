//! The calling end of a call channel: here calls leave this node.
//!
//! Calls are encoded on the caller's task and appended to the outbox. The channel's loop writes the
//! outbox, and hands each reply to the caller that waits for it. Calls have no timers of their own:
//! the loop checks all deadlines every [`TICK`] while calls are unanswered.

use std::{
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{
            AtomicBool,
            Ordering::{AcqRel, Acquire, Relaxed, Release},
        },
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use qmesh_transport::ChannelWriter;
use slab::Slab;
use tokio::{
    sync::{Notify, oneshot},
    task::yield_now,
    time::{Instant, sleep},
};

use crate::{
    call::{Failure, Reason},
    client::{
        load::Load,
        one_way_credit::OneWayCredit,
        one_way_refusals::{NEWS_BYTES_MAX, Refusals},
        open,
    },
    codec::Codec,
    service::RawReply,
    supervisor::Work,
    telemetry::counters::OneWayTally,
    wire::{
        HIGH_WATER, channel_end,
        frame::{self, Chunk, FrameError, Frames, RawFrame, kind, status},
        framed,
        head::Head,
        link::CallingEnd,
        messages::Opened,
        outbox::Outbox,
    },
};

/// How much later than its deadline a call may fail.
const TICK: Duration = Duration::from_millis(5);

/// After this many replies of one read, their callers run, and their next calls leave. The service works on
/// those while the other callers run. Otherwise the two nodes would take turns, and one would always wait.
const REPLIES_PER_TURN: usize = 32;

/// Bytes of calls that may be queued towards a peer that does not read.
const QUEUED_MAX: usize = 32 << 20;

/// The calling end of one channel.
#[derive(Debug)]
pub(crate) struct ChannelCaller {
    outbox: Outbox,
    pending: Mutex<PendingCalls>,
    /// Wakes the loop that checks the deadlines: a call was added, or the channel is retired.
    deadline_wakeup: Notify,
    /// Notified when one-way sends were acknowledged, when a retired channel has answered its last
    /// call, and when the channel has ended.
    progress: Notify,
    credit: OneWayCredit,
    opened: Opened,
    refusals: Refusals,
    codec: Codec,
    load: Arc<Load>,
    /// Whether the loop has read replies that wait for its next turn.
    is_between_turns: AtomicBool,
    ended: AtomicBool,
    /// A newer session has replaced that of this channel: the calls go on, but no call begins.
    retired: AtomicBool,
    /// The channel has ended while calls were unanswered, or without being retired.
    lost: AtomicBool,
}

#[derive(Debug, Default)]
struct PendingCalls {
    calls: Slab<PendingCall>,
    /// Whether the loop checks the deadlines.
    is_watched: bool,
    /// Why the channel has ended, if it has.
    ended: Option<String>,
}

#[derive(Debug)]
enum PendingCall {
    Waiting {
        to: oneshot::Sender<AttemptResult>,
        deadline: Instant,
        /// Where the call begins in the outbox's stream of bytes.
        offset: u64,
    },
    /// The caller has given up. The id is in use until the reply has come.
    Abandoned,
}

/// A call that was sent and waits for its reply. Dropping it cancels the call on the other node.
#[derive(Debug)]
pub(crate) struct InFlight {
    caller: Arc<ChannelCaller>,
    id: usize,
    /// Distinguishes this call from a later one with the same id.
    offset: u64,
    reply: oneshot::Receiver<AttemptResult>,
    is_answered: bool,
}

/// A call to be sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outbound<'a> {
    pub(crate) method: usize,
    pub(crate) head: &'a Head,
    pub(crate) arguments: &'a [u8],
    pub(crate) deadline: Instant,
}

/// The result of an attempt.
#[derive(Debug)]
pub(crate) struct AttemptResult {
    pub(crate) result: Result<RawReply, Failure>,
    /// How many retries the service and all calls below it spent. None if no reply said so.
    pub(crate) retries_spent: Option<u32>,
}

/// The result of a one-way send that does not wait.
#[derive(Debug)]
pub(crate) enum TrySend {
    Sent,
    /// The service's window or the outbox is full: wait, then try again.
    Full,
    Failed(Failure),
}

/// The work of the channel's actor: runs the channel until it ends.
pub(crate) fn run(channel: Arc<ChannelCaller>, frames: Frames, writer: ChannelWriter) -> Work {
    let guard = CallerGuard(channel);
    Box::pin(async move {
        let why = Arc::clone(&guard.0).run(frames, writer).await;
        guard.0.end(&why);
        Ok(())
    })
}

/// Ends the channel with its actor, even if the actor is stopped or panics.
struct CallerGuard(Arc<ChannelCaller>);

impl Drop for CallerGuard {
    fn drop(&mut self) {
        self.0.end(&channel_end::connection_lost("the channel's actor was stopped"));
    }
}

impl ChannelCaller {
    pub(crate) fn new(opened: Opened, codec: Codec, load: Arc<Load>, tally: Arc<OneWayTally>) -> Self {
        Self {
            outbox: Outbox::new(HIGH_WATER),
            pending: Mutex::default(),
            deadline_wakeup: Notify::new(),
            progress: Notify::new(),
            credit: OneWayCredit::new(tally),
            refusals: Refusals::of(&opened),
            opened,
            codec,
            load,
            is_between_turns: AtomicBool::new(false),
            ended: AtomicBool::new(false),
            retired: AtomicBool::new(false),
            lost: AtomicBool::new(false),
        }
    }

    /// The codec of arguments and answers.
    #[inline]
    pub(crate) const fn codec(&self) -> Codec {
        self.codec
    }

    /// Whether new calls may begin here.
    pub(crate) fn is_live(&self) -> bool {
        !self.ended.load(Acquire) && !self.retired.load(Relaxed)
    }

    /// Whether the channel ended while calls were unanswered, or without being retired.
    pub(crate) fn is_lost(&self) -> bool {
        self.lost.load(Acquire)
    }

    /// Whether the method has no answer.
    pub(crate) fn is_one_way(&self, method: usize) -> bool {
        self.opened.methods.get(method).is_some_and(|method| method.one_way)
    }

    /// Whether calls of this method have streams, and so a channel of their own.
    pub(crate) fn has_streams(&self, method: usize) -> bool {
        self.opened.methods.get(method).is_some_and(|method| method.upload || method.download)
    }

    /// Whether the service says that this method may run twice.
    pub(crate) fn is_idempotent(&self, method: usize) -> bool {
        self.opened.methods.get(method).is_some_and(|method| method.idempotent)
    }

    /// Checks that the service takes calls of this method, and of this size.
    #[inline]
    fn check(&self, method: usize, head: &Head, length: usize) -> Result<(), Failure> {
        open::check(&self.opened, method)?;
        open::check_size(&self.opened, head, length).map(drop)
    }

    /// Sends a call: it is in the outbox when this returns.
    pub(crate) fn start(self: &Arc<Self>, call: Outbound<'_>, now: Instant) -> Result<InFlight, Failure> {
        let Outbound { method, head, arguments, deadline } = call;
        self.check(method, head, arguments.len())?;
        let remaining = deadline.saturating_duration_since(now).as_millis().clamp(1, u64::MAX.into());
        let remaining = u64::try_from(remaining).unwrap_or(u64::MAX);
        let (to, reply) = oneshot::channel();
        let mut pending = self.pending.lock();
        if let Some(why) = &pending.ended {
            return Err(Failure::not_sent(Reason::ConnectionLost, why.clone()));
        }
        if pending.calls.len() as u64 >= self.opened.calls_max {
            let detail = format!("{} calls are unanswered on this channel, its limit", self.opened.calls_max);
            return Err(Failure::not_sent(Reason::Overloaded, detail));
        }
        let entry = pending.calls.vacant_entry();
        let id = entry.key();
        let mut has_room = true;
        let pushed = self.outbox.push_below(QUEUED_MAX, &mut has_room, |buffer| {
            frame::put(buffer, kind::CALL, |buffer| {
                frame::put_varint(buffer, id as u64);
                head.put(buffer, method, self.opened.metadata_bytes_max);
                frame::put_varint(buffer, remaining);
                buffer.extend_from_slice(arguments);
            });
        });
        let Ok(offset) = pushed else {
            return Err(Failure::not_sent(Reason::ConnectionLost, "the channel has ended"));
        };
        if !has_room {
            return Err(Failure::not_sent(Reason::Overloaded, "the peer reads too slowly"));
        }
        entry.insert(PendingCall::Waiting { to, deadline, offset });
        let is_watched = std::mem::replace(&mut pending.is_watched, true);
        drop(pending);
        if !is_watched {
            self.deadline_wakeup.notify_one();
        }
        self.load.in_flight.fetch_add(1, Relaxed);
        Ok(InFlight { caller: Arc::clone(self), id, offset, reply, is_answered: false })
    }

    /// Sends one way, if the service's window and the outbox have room now.
    pub(crate) fn try_send(&self, method: usize, head: &Head, arguments: &[u8]) -> TrySend {
        if let Err(failure) = self.check(method, head, arguments.len()) {
            return TrySend::Failed(failure);
        }
        let limit = self.credit.acknowledged.load(Relaxed).saturating_add(self.opened.one_way_window);
        let mut sent = false;
        let pushed = self.outbox.push(|buffer| {
            // No other send changes the count meanwhile, since the outbox is locked.
            let before = self.credit.sent.load(Relaxed);
            if before >= limit || buffer.len() > self.outbox.high_water() {
                return;
            }
            self.credit.sent.store(before + 1, Relaxed);
            sent = true;
            frame::put(buffer, kind::ONE_WAY, |buffer| {
                head.put(buffer, method, self.opened.metadata_bytes_max);
                buffer.extend_from_slice(arguments);
            });
        });
        match pushed {
            // The send has left all the same, so that the service counts the refusal.
            Ok(_) if sent => match self.refusals.of_method(method) {
                Some(why) => TrySend::Failed(Failure::not_executed(Reason::Refused, why)),
                None => TrySend::Sent,
            },
            Ok(_) => TrySend::Full,
            Err(_) => TrySend::Failed(Failure::not_sent(Reason::ConnectionLost, "the channel has ended")),
        }
    }

    /// Waits until a one-way send may have room, or until the channel has ended.
    pub(crate) async fn wait_for_send_room(&self) {
        loop {
            let mut progress = pin!(self.progress.notified());
            // Listen first and look second, or a change between the two would be missed.
            progress.as_mut().enable();
            if self.ended.load(Relaxed) || self.credit.unacknowledged() < self.opened.one_way_window {
                break;
            }
            progress.await;
        }
        self.outbox.wait_for_room().await;
    }

    /// Waits until a retired channel has no unanswered calls and no unacknowledged sends, or until
    /// it has ended.
    pub(crate) async fn wait_until_idle(&self) {
        loop {
            let mut progress = pin!(self.progress.notified());
            // Listen first and look second, or a change between the two would be missed.
            progress.as_mut().enable();
            if !self.is_busy() {
                return;
            }
            progress.await;
        }
    }

    /// Cancels a call. The pending calls have to be locked: once the reply has come, another call
    /// may have the id.
    fn cancel(&self, id: usize) {
        // Fails if the channel has ended, which ends the call too.
        let _ended = self.outbox.push(|buffer| {
            frame::put(buffer, kind::CANCEL, |buffer| frame::put_varint(buffer, id as u64));
        });
    }

    /// Ends the channel. Calls that were not written yet are *not sent*; all others are *unknown*,
    /// for the reason of `why`.
    pub(crate) fn end(&self, why: &Failure) {
        let written = self.outbox.close();
        let is_complete = self.ended.load(Relaxed) || (self.retired.load(Relaxed) && !self.is_busy());
        self.lost.fetch_or(!is_complete, Release);
        if !self.ended.swap(true, AcqRel) {
            self.credit.close();
        }
        let mut pending = self.pending.lock();
        pending.ended.get_or_insert_with(|| why.detail().to_owned());
        let calls = std::mem::take(&mut pending.calls);
        drop(pending);
        self.progress.notify_waiters();
        self.deadline_wakeup.notify_one();
        for (_, call) in calls {
            let PendingCall::Waiting { to, offset, .. } = call else { continue };
            let failure = if offset >= written {
                Failure::not_sent(Reason::ConnectionLost, why.detail())
            } else {
                why.clone()
            };
            drop(to.send(AttemptResult::none(failure)));
        }
    }

    /// Runs the channel until it ends. Returns why, as the failure of calls that may have run.
    pub(crate) async fn run(self: Arc<Self>, mut frames: Frames, mut writer: ChannelWriter) -> Failure {
        let why = {
            let mut reading = pin!(self.read(&mut frames));
            tokio::select! {
                biased;
                ended = &mut reading => match ended {
                    Ok(()) => channel_end::connection_lost("the service closed the channel"),
                    Err(error) => channel_end::from_read_error(&error),
                },
                ended = self.outbox.write_to(&mut writer) => match ended {
                    Ok(()) => channel_end::connection_lost("the channel was closed here"),
                    Err(error) => {
                        // Replies that have arrived still reach their callers.
                        while self.is_between_turns.load(Relaxed) {
                            let _may_have_ended = reading.as_mut().now_or_never();
                        }
                        channel_end::from_write_error(&error)
                    }
                },
                () = self.watch_deadlines() => channel_end::connection_lost("the channel was retired"),
            }
        };
        // The service sees the end of a retired channel. On a broken channel this fails.
        drop(writer.finish());
        why
    }

    async fn read(&self, frames: &mut Frames) -> Result<(), FrameError> {
        let ended = self.read_all(frames).await;
        ended.inspect_err(|error| frames.stop(error.reset_code()))
    }

    async fn read_all(&self, frames: &mut Frames) -> Result<(), FrameError> {
        while let Some(mut chunk) = frames.next().await? {
            let mut handed_over = 0;
            while let Some(RawFrame { kind, payload }) = chunk.next() {
                if handed_over == REPLIES_PER_TURN {
                    handed_over = 0;
                    self.is_between_turns.store(true, Relaxed);
                    yield_now().await;
                    self.is_between_turns.store(false, Relaxed);
                }
                handed_over += 1;
                self.receive(kind, &chunk, payload)?;
            }
        }
        Ok(())
    }

    /// Takes a frame from the service.
    pub(crate) fn receive(
        &self,
        kind: u8,
        chunk: &Chunk,
        payload: std::ops::Range<usize>,
    ) -> Result<(), FrameError> {
        let end = payload.end;
        let mut bytes = &chunk.bytes[payload];
        match kind {
            kind::REPLY => {
                let id = frame::take_varint(&mut bytes, kind)?;
                let mut status = frame::take_u8(&mut bytes, kind)?;
                let age = frame::take_u8(&mut bytes, kind)?;
                self.load.replied(age);
                let retries_spent = take_spent(&mut status, &mut bytes)?;
                let body = chunk.bytes.slice(end - bytes.len()..end);
                self.reply(id, status, body, retries_spent)
            }
            kind::ACKNOWLEDGE => {
                let mut outcomes = [0; 3];
                for count in &mut outcomes {
                    *count = frame::take_varint(&mut bytes, kind)?;
                }
                self.credit.acknowledge(outcomes).ok_or(FrameError::Malformed(kind))?;
                self.progress.notify_waiters();
                Ok(())
            }
            kind::OPENED if bytes.len() <= NEWS_BYTES_MAX => {
                self.refusals.replace(&framed::decode_news(bytes)?);
                Ok(())
            }
            other => Err(FrameError::Unexpected(other)),
        }
    }

    /// Hands a reply to the caller that waits for it.
    ///
    /// # Errors
    /// The service breaks the protocol: no call has this id, or the reply cannot be read.
    fn reply(&self, id: u64, status: u8, body: Bytes, retries_spent: u32) -> Result<(), FrameError> {
        let call = usize::try_from(id).ok().and_then(|id| {
            let mut pending = self.pending.lock();
            let call = pending.calls.try_remove(id);
            if pending.calls.is_empty() && self.retired.load(Relaxed) {
                self.progress.notify_waiters();
            }
            call
        });
        match call {
            None => Err(FrameError::Malformed(kind::REPLY)),
            Some(PendingCall::Abandoned) => Ok(()),
            Some(PendingCall::Waiting { to, .. }) => {
                let result = RawReply::read(status, body)?;
                // Fails if the caller gives up at this moment.
                drop(to.send(AttemptResult { result, retries_spent: Some(retries_spent) }));
                Ok(())
            }
        }
    }

    /// Ends calls after their deadline. Returns when a retired channel is idle.
    async fn watch_deadlines(&self) {
        loop {
            let has_calls = {
                let mut pending = self.pending.lock();
                pending.is_watched = !pending.calls.is_empty();
                pending.is_watched
            };
            if has_calls {
                sleep(TICK).await;
                self.expire(Instant::now());
            } else if !self.retired.load(Relaxed) {
                self.deadline_wakeup.notified().await;
            } else if self.is_busy() {
                // Only one-way sends are left, unless a call begins that has found the channel just
                // before it was retired.
                tokio::select! {
                    biased;
                    () = self.deadline_wakeup.notified() => {}
                    () = self.wait_until_idle() => {}
                }
            } else {
                return;
            }
        }
    }

    /// Ends the calls whose deadline has passed.
    fn expire(&self, now: Instant) {
        let mut expired = Vec::new();
        {
            let mut pending = self.pending.lock();
            for (id, call) in &mut pending.calls {
                if matches!(call, PendingCall::Waiting { deadline, .. } if *deadline <= now) {
                    self.cancel(id);
                    expired.push(std::mem::replace(call, PendingCall::Abandoned));
                }
            }
        }
        for call in expired {
            if let PendingCall::Waiting { to, .. } = call {
                drop(to.send(AttemptResult::none(Failure::unanswered_in_time())));
            }
        }
    }
}

/// Takes the flag off the status of a reply, and returns how many retries were spent.
pub(crate) fn take_spent(with_flag: &mut u8, payload: &mut &[u8]) -> Result<u32, FrameError> {
    if *with_flag & status::SPENT == 0 {
        return Ok(0);
    }
    let spent = frame::take_varint(payload, kind::REPLY)?;
    *with_flag &= !status::SPENT;
    Ok(u32::try_from(spent).unwrap_or(u32::MAX))
}

impl PendingCall {
    const fn begins_at(&self, start: u64) -> bool {
        matches!(self, Self::Waiting { offset, .. } if *offset == start)
    }
}

// === impl ChannelCaller ===

impl CallingEnd for ChannelCaller {
    fn retire(&self) {
        self.retired.store(true, Relaxed);
        self.deadline_wakeup.notify_one();
    }

    fn is_busy(&self) -> bool {
        self.is_sending() || (!self.ended.load(Relaxed) && !self.pending.lock().calls.is_empty())
    }

    fn is_sending(&self) -> bool {
        !self.ended.load(Relaxed) && self.credit.unacknowledged() > 0
    }

    fn written(&self) -> u64 {
        self.outbox.written()
    }
}

// === impl AttemptResult ===

impl AttemptResult {
    /// The channel ended, and its loop gave no reason.
    pub(crate) fn channel_ended() -> Self {
        Self::none(Failure::unknown(Reason::ConnectionLost, "the channel ended without a reason"))
    }

    /// No reply came.
    const fn none(failure: Failure) -> Self {
        Self { result: Err(failure), retries_spent: None }
    }
}

// === impl InFlight ===

impl Future for InFlight {
    type Output = AttemptResult;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = std::task::ready!(Pin::new(&mut self.reply).poll(cx));
        self.is_answered = true;
        Poll::Ready(answer.unwrap_or_else(|_| AttemptResult::channel_ended()))
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.caller.load.in_flight.fetch_sub(1, Relaxed);
        if self.is_answered {
            return;
        }
        let mut pending = self.caller.pending.lock();
        let own = pending.calls.get_mut(self.id).filter(|call| call.begins_at(self.offset));
        if let Some(call) = own {
            self.caller.cancel(self.id);
            *call = PendingCall::Abandoned;
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::{call::Outcome, wire::messages::OpenedMethod};

    impl ChannelCaller {
        /// Takes the frames that were queued.
        pub(crate) async fn written(&self) -> Bytes {
            self.outbox.take().await.expect("something was queued")
        }

        /// Takes in frames of the service.
        pub(crate) fn told(&self, mut chunk: Chunk) -> Result<(), FrameError> {
            while let Some(RawFrame { kind, payload }) = chunk.next() {
                self.receive(kind, &chunk, payload)?;
            }
            Ok(())
        }
    }

    fn caller() -> Arc<ChannelCaller> {
        let methods = vec![OpenedMethod::default(); 2];
        let opened =
            Opened { methods, one_way_window: 2, calls_max: 2, message_bytes_max: 8, metadata_bytes_max: 8 };
        Arc::new(ChannelCaller::new(opened, Codec::Exact, Arc::default(), Arc::default()))
    }

    const USUAL: &Head = &Head::USUAL;

    fn begin(caller: &Arc<ChannelCaller>, arguments: &[u8]) -> Result<InFlight, Failure> {
        let now = Instant::now();
        let deadline = now + Duration::from_secs(1);
        caller.start(Outbound { method: 0, head: USUAL, arguments, deadline }, now)
    }

    fn start(caller: &Arc<ChannelCaller>) -> Result<InFlight, Failure> {
        begin(caller, b"args")
    }

    fn answer(caller: &ChannelCaller, id: u64) -> Result<(), FrameError> {
        caller.reply(id, status::VALUE, Bytes::from_static(b"answer"), 0)
    }

    #[tokio::test(start_paused = true)]
    async fn replies_find_their_calls_in_any_order() {
        let caller = caller();
        let (first, second) = (start(&caller).unwrap(), start(&caller).unwrap());
        answer(&caller, 1).unwrap();
        answer(&caller, 0).unwrap();
        assert_eq!(second.await.result.unwrap().body, "answer");
        assert_eq!(first.await.result.unwrap().body, "answer");
    }

    #[tokio::test(start_paused = true)]
    async fn a_reply_to_a_call_that_nobody_made_breaks_the_protocol() {
        let caller = caller();
        assert_eq!(answer(&caller, 0), Err(FrameError::Malformed(kind::REPLY)));
        let call = start(&caller).unwrap();
        answer(&caller, 0).unwrap();
        assert_eq!(answer(&caller, 0), Err(FrameError::Malformed(kind::REPLY)), "answered twice");
        call.await.result.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn an_id_is_not_used_anew_before_its_reply_has_come() {
        let caller = caller();
        drop(start(&caller).unwrap());
        let second = start(&caller).unwrap();
        assert_eq!(second.id, 1, "0 is abandoned, not free");
        answer(&caller, 0).unwrap();
        assert_eq!(start(&caller).unwrap().id, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn calls_past_a_bound_are_not_sent() {
        let caller = caller();
        let _held = (start(&caller).unwrap(), start(&caller).unwrap());
        let full = start(&caller).unwrap_err();
        assert_eq!((full.outcome(), full.reason()), (Outcome::NotSent, Reason::Overloaded));
        let large = begin(&caller, b"too large").unwrap_err();
        assert_eq!((large.outcome(), large.reason()), (Outcome::NotSent, Reason::TooLarge));
    }

    #[tokio::test(start_paused = true)]
    async fn the_end_tells_what_was_sent_from_what_was_not() {
        let caller = caller();
        let sent = start(&caller).unwrap();
        caller.outbox.take().await.unwrap();
        let queued = start(&caller).unwrap();
        caller.end(&channel_end::connection_lost("the peer fell silent"));
        assert_eq!(sent.await.result.unwrap_err().outcome(), Outcome::Unknown);
        assert_eq!(queued.await.result.unwrap_err().outcome(), Outcome::NotSent);
        assert_eq!(start(&caller).unwrap_err().outcome(), Outcome::NotSent);
    }

    #[tokio::test(start_paused = true)]
    async fn one_way_sends_wait_for_the_acknowledgement() {
        let caller = caller();
        assert!(matches!(caller.try_send(1, USUAL, b"one"), TrySend::Sent));
        assert!(matches!(caller.try_send(1, USUAL, b"two"), TrySend::Sent));
        assert!(matches!(caller.try_send(1, USUAL, b"three"), TrySend::Full));
        assert_eq!(caller.credit.acknowledge([1, 0, 0]), Some(()));
        assert!(matches!(caller.try_send(1, USUAL, b"three"), TrySend::Sent));
        assert_eq!(caller.credit.acknowledge([1, 2, 1]), None, "more than was sent");
        assert_eq!(caller.credit.acknowledge([0, 0, 0]), None, "less than before");
    }

    #[tokio::test(start_paused = true)]
    async fn a_retired_channel_is_idle_once_its_calls_and_sends_are_answered() {
        let caller = caller();
        let _call = start(&caller).unwrap();
        assert!(matches!(caller.try_send(1, USUAL, b"one"), TrySend::Sent));
        caller.retire();
        let mut idle = pin!(caller.wait_until_idle());
        assert_eq!(idle.as_mut().now_or_never(), None, "neither has an answer");
        answer(&caller, 0).unwrap();
        assert_eq!(idle.as_mut().now_or_never(), None, "the send has none");
        let mut bytes = BytesMut::new();
        frame::put(&mut bytes, kind::ACKNOWLEDGE, |buffer| buffer.extend_from_slice(&[1, 0, 0]));
        caller.told(Chunk::of(bytes.freeze())).unwrap();
        assert_eq!(idle.now_or_never(), Some(()));
    }

    #[test]
    fn a_frame_of_another_kind_is_unexpected() {
        let mut bytes = BytesMut::new();
        frame::put(&mut bytes, kind::GOSSIP, |_| {});
        let caller = caller();
        let mut chunk = Chunk::of(bytes.freeze());
        let RawFrame { kind, payload } = chunk.next().unwrap();
        assert_eq!(caller.receive(kind, &chunk, payload), Err(FrameError::Unexpected(kind::GOSSIP)));
    }
}
