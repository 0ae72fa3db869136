//! Replies and stream items that wait for a commit.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    thread,
    time::Duration,
};

use tokio::{
    sync::oneshot,
    time::{Sleep, sleep},
};

use crate::{
    call::{Failure, Reason, inherited, output_gate::OutputGate},
    service::{self, RawReply, Responder, Settled, SettledStream},
    telemetry::CommitSpan,
    wire::{
        frame::status,
        items::{ItemFrames, Outgoing},
    },
};

/// Maximum bytes of a stream's items that wait for a commit. After that, the sender waits too.
const ITEM_BYTES_MAX: usize = 4 << 20;
/// A stream at that limit fails after this time without a commit, because its handler may be the waiting sender.
const ITEM_STALL_MAX: Duration = Duration::from_secs(30);

/// The caller of a call, and the channel on which the handler's reply is intercepted. Dropping it passes a
/// failure on, but never a response.
pub(in crate::durable) struct Interceptor(Option<Intercepted>);

enum Intercepted {
    Unary(Responder, oneshot::Receiver<Settled<RawReply>>),
    Stream(oneshot::Sender<SettledStream>, oneshot::Receiver<SettledStream>),
}

/// A handler's reply, and its caller.
pub(in crate::durable) struct HeldReply {
    answer: Answer,
    span: Option<CommitSpan>,
}

enum Answer {
    Unary(Responder, Settled<RawReply>),
    Stream(oneshot::Sender<SettledStream>, SettledStream),
}

/// A stream whose items leave once the turns that may have produced them are stored.
struct HeldItems {
    items: Box<dyn Outgoing>,
    gate: Arc<OutputGate>,
    /// The frames, each with the turn that it waits for. Taking them early lets a handler finish its turn
    /// although it sends more items than the stream's capacity.
    waiting: VecDeque<(u64, ItemFrames)>,
    bytes: usize,
    has_ended: bool,
    stall: Option<Pin<Box<Sleep>>>,
    failure: Option<Failure>,
}

impl Interceptor {
    pub(in crate::durable) const ONE_WAY: Self = Self(None);

    pub(in crate::durable) const fn unary(
        caller: Responder,
        reply: oneshot::Receiver<Settled<RawReply>>,
    ) -> Self {
        Self(Some(Intercepted::Unary(caller, reply)))
    }

    pub(in crate::durable) fn stream(
        caller: Option<oneshot::Sender<SettledStream>>,
        reply: oneshot::Receiver<SettledStream>,
    ) -> Self {
        Self(caller.map(|caller| Intercepted::Stream(caller, reply)))
    }

    pub(in crate::durable) const fn has_streams(&self) -> bool {
        matches!(self.0, Some(Intercepted::Stream(..)))
    }

    /// Takes the reply of a handler that has finished.
    pub(in crate::durable) fn hold(mut self, gate: &Arc<OutputGate>) -> Option<HeldReply> {
        let mut answer = self.take()?;
        if let Answer::Stream(_, Settled { result: Ok(reply), .. }) = &mut answer {
            reply.items = reply.items.take().map(|items| HeldItems::boxed(items, Arc::clone(gate)));
        }
        Some(HeldReply { answer, span: None })
    }

    /// Answers a unary call with an earlier reply.
    pub(in crate::durable) fn replay(mut self, result: Result<RawReply, Failure>) -> Option<HeldReply> {
        let Answer::Unary(caller, _) = self.take()? else { return None };
        Some(HeldReply {
            answer: Answer::Unary(caller, Settled { result, report: inherited::report() }),
            span: None,
        })
    }

    fn take(&mut self) -> Option<Answer> {
        fn received<T>(mut reply: oneshot::Receiver<Settled<T>>) -> Settled<T> {
            reply.try_recv().unwrap_or_else(|_none| Settled::without_retries(Err(Failure::unanswered())))
        }
        Some(match self.0.take()? {
            Intercepted::Unary(caller, reply) => Answer::Unary(caller, received(reply)),
            Intercepted::Stream(caller, reply) => Answer::Stream(caller, received(reply)),
        })
    }
}

impl Drop for Interceptor {
    fn drop(&mut self) {
        let Some(answer) = self.take() else { return };
        let own = match &answer {
            Answer::Unary(_, settled) => settled.result.as_ref().err(),
            Answer::Stream(_, settled) => settled.result.as_ref().err(),
        };
        let reason = if thread::panicking() { Reason::Panicked } else { Reason::Cancelled };
        let failure = own.cloned().unwrap_or_else(|| Failure::unknown(reason, "the change was not stored"));
        HeldReply { answer, span: None }.release(Err(failure));
    }
}

impl HeldReply {
    /// Starts the span of the wait. `cx` is the context of the current handler.
    pub(in crate::durable) fn traced(self, cx: &service::Context) -> Self {
        let span =
            inherited::handler().and_then(|handler| CommitSpan::begin(&cx.queued_call(handler.method)));
        Self { span, ..self }
    }

    /// The result of a unary call.
    pub(in crate::durable) const fn result(&mut self) -> Option<&mut Result<RawReply, Failure>> {
        if let Answer::Unary(_, settled) = &mut self.answer { Some(&mut settled.result) } else { None }
    }

    pub(in crate::durable) fn bytes(&self) -> usize {
        match &self.answer {
            Answer::Unary(_, settled) => settled.result.as_ref().map_or(0, |reply| reply.body.len()),
            Answer::Stream(_, settled) => settled.result.as_ref().map_or(0, |reply| reply.body.len()),
        }
    }

    /// Sends the reply, or the failure of its commit.
    pub(in crate::durable) fn release(self, committed: Result<(), Failure>) {
        if let Some(span) = self.span {
            span.end(self.answer.is_value(), committed.as_ref().err());
        }
        match self.answer {
            Answer::Unary(caller, settled) => {
                caller.settle(Settled { result: committed.and(settled.result), ..settled });
            }
            // Ignore a send error, since the caller may be gone.
            Answer::Stream(caller, settled) => {
                drop(caller.send(Settled { result: committed.and(settled.result), ..settled }));
            }
        }
    }
}

impl Answer {
    fn is_value(&self) -> bool {
        match self {
            Self::Unary(_, settled) => {
                settled.result.as_ref().is_ok_and(|reply| status::is_value(reply.status))
            }
            Self::Stream(_, settled) => {
                settled.result.as_ref().is_ok_and(|reply| status::is_value(reply.status))
            }
        }
    }
}

impl HeldItems {
    fn boxed(items: Box<dyn Outgoing>, gate: Arc<OutputGate>) -> Box<dyn Outgoing> {
        Box::new(Self {
            items,
            gate,
            waiting: VecDeque::new(),
            bytes: 0,
            has_ended: false,
            stall: None,
            failure: None,
        })
    }
}

impl Outgoing for HeldItems {
    fn poll_frames(&mut self, cx: &mut Context<'_>) -> Poll<ItemFrames> {
        loop {
            match self.waiting.front().map(|(turn, _)| self.gate.poll_stored(*turn, cx)) {
                Some(Poll::Ready(Ok(()))) => {
                    let (_, frames) = self.waiting.pop_front().expect("the front was just polled");
                    (self.bytes, self.stall) = (self.bytes - frames.len(), None);
                    return Poll::Ready(frames);
                }
                Some(Poll::Ready(Err(failure))) => {
                    return Poll::Ready(ItemFrames::last(Vec::new(), Some(self.failure.insert(failure))));
                }
                _ if self.has_ended => return Poll::Pending,
                _ if self.bytes >= ITEM_BYTES_MAX => {
                    let stall = self.stall.get_or_insert_with(|| Box::pin(sleep(ITEM_STALL_MAX)));
                    std::task::ready!(stall.as_mut().poll(cx));
                    let why = "a durable entity sent over 4 MiB of items before its commit; use `cx.spawn`";
                    let failure = self.failure.insert(Failure::unknown(Reason::TooLarge, why));
                    return Poll::Ready(ItemFrames::last(Vec::new(), Some(failure)));
                }
                _ => {}
            }
            let frames = std::task::ready!(self.items.poll_frames(cx));
            (self.bytes, self.has_ended) = (self.bytes + frames.len(), frames.is_last);
            self.waiting.push_back((self.gate.begun(), frames));
        }
    }

    fn give_up(self: Box<Self>, why: Failure) {
        self.items.give_up(self.failure.unwrap_or(why));
    }
}
