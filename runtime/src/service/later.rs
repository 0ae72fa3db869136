//! Deferred replies: a handler returns a [`Later`], and keeps the [`ReplyTo`] that answers its call.

use std::sync::{Arc, OnceLock};

use tokio::{sync::oneshot, time::Instant};

use crate::{
    call::{Failure, Reason, inherited},
    service::{Conditions, Context, Reply},
};

/// The return type of a method that may answer after its handler has returned. Callers see only `T`, which may be a
/// `Result`. Create it with [`later`] or [`ready`](Self::ready).
#[derive(Debug)]
#[must_use = "return this from the handler"]
pub struct Later<T>(Answer<T>);

#[derive(Debug)]
enum Answer<T> {
    Ready(T),
    Deferred(oneshot::Receiver<T>, Arc<OnceLock<Conditions>>),
}

/// Answers one call whose handler has returned a [`Later`]. Dropping it fails that call as *unknown*.
#[derive(Debug)]
pub struct ReplyTo<T> {
    sender: oneshot::Sender<T>,
    /// The deadline and the cancellation of the call, once its handler has returned.
    conditions: Arc<OnceLock<Conditions>>,
}

/// Creates a deferred reply. Return the [`Later`] from the handler, and answer through the [`ReplyTo`]: in a later turn, or
/// from a task.
///
/// Until then the call stays open, with its deadline and its trace, but other turns run. An entity stays active for it,
/// and a drain waits for it. If the entity must move to another node, the call fails as *unknown* after two seconds.
///
/// ```
/// # use qmesh::{Later, ReplyTo, prelude::*};
/// #[qmesh::service(name = "docs.Gate")]
/// trait Gate {
///     async fn pass(&mut self) -> Later<()>;
///     async fn open(&mut self) -> usize;
/// }
///
/// struct Crowd(Vec<ReplyTo<()>>);
///
/// impl Gate for Crowd {
///     async fn pass(&mut self) -> Later<()> {
///         let (reply, later) = qmesh::later();
///         self.0.retain(|reply| !reply.is_closed());
///         self.0.push(reply);
///         later
///     }
///
///     async fn open(&mut self) -> usize {
///         self.0.drain(..).filter_map(|reply| reply.send(()).ok()).count()
///     }
/// }
/// ```
pub fn later<T>() -> (ReplyTo<T>, Later<T>) {
    let (sender, receiver) = oneshot::channel();
    let conditions = Arc::<OnceLock<Conditions>>::default();
    (ReplyTo { sender, conditions: Arc::clone(&conditions) }, Later(Answer::Deferred(receiver, conditions)))
}

impl<T> Later<T> {
    /// Answers at once.
    pub const fn ready(value: T) -> Self {
        Self(Answer::Ready(value))
    }
}

impl<T> ReplyTo<T> {
    /// Answers the call. As any reply, it may still be lost on its way.
    ///
    /// # Errors
    /// The caller no longer waits, so the value is given back.
    pub fn send(self, value: T) -> Result<(), T> {
        if self.is_closed() { Err(value) } else { self.sender.send(value) }
    }

    /// Whether the caller no longer waits: it has cancelled the call, its deadline has passed, or its session is lost.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        let has_given_up = |call: &Conditions| {
            call.is_cancelled() || call.deadline.is_some_and(|deadline| deadline <= Instant::now())
        };
        self.sender.is_closed() || self.conditions.get().is_some_and(has_given_up)
    }

    /// Resolves when the caller no longer waits.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn closed(&mut self) {
        self.sender.closed().await;
    }
}

impl<T: Send + 'static, E: Send + 'static> Reply<T, E> {
    /// Responds with what `later` yields, now or once it is sent. `answer` responds as for a handler that returns that value.
    pub fn answer_later<V: Send + 'static>(
        self,
        cx: &Context,
        later: Later<V>,
        answer: fn(Self, &Context, V),
    ) {
        let (receiver, conditions) = match later.0 {
            Answer::Ready(value) => return answer(self, cx, value),
            Answer::Deferred(receiver, conditions) => (receiver, conditions),
        };
        if let Some(failure) = inherited::misuse() {
            return self.answer_with_failure(failure);
        }
        conditions.get_or_init(|| cx.deadline_and_cancellation());
        cx.defer(Box::new(move |cx| {
            Box::pin(async move {
                tokio::select! {
                    biased;
                    sent = receiver => match sent {
                        Ok(value) => answer(self, cx, value),
                        Err(_dropped) => self.answer_with_failure(dropped(cx)),
                    },
                    () = cx.core().overstays() => self.answer_with_failure(moved()),
                }
            })
        }));
    }
}

#[cold]
fn dropped(cx: &Context) -> Failure {
    if cx.incarnation().is_some() {
        Failure::unknown(
            Reason::BadReply,
            "the handler ran, but dropped its deferred reply without an answer",
        )
    } else {
        Failure::unknown(Reason::Unavailable, "the state that held the deferred reply was dropped")
    }
}

#[cold]
fn moved() -> Failure {
    Failure::unknown(Reason::Unavailable, "the entity had to move or stop before it sent its deferred reply")
}
