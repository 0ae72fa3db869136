//! The layer stack of a client or service, and how a call passes through it.

use std::{
    future::{poll_fn, ready},
    mem::DropGuard,
    panic::AssertUnwindSafe,
    pin::pin,
    sync::{
        Arc,
        atomic::{
            AtomicU8,
            Ordering::{AcqRel, Acquire},
        },
    },
    task::Poll,
    time::Duration,
};

use futures_util::FutureExt;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep_until, timeout},
};
use tower::Service;

use crate::{
    call::{Caller, Cancel, Failure, Metadata, Outcome, Reason},
    layer::{CallLayer, Forward, Next, Request, Responding, Response},
    task::{self, UserValue},
};

/// The layers of a client and its clones, or of a service.
pub(crate) struct Layers {
    side: LayerSide,
    wrappers: UserValue<Vec<Wrapper>>,
    /// A call holds this lock until the layers are ready and have accepted it. Other calls wait in arrival
    /// order.
    stack: UserValue<Mutex<Next>>,
    /// Set when a service starts.
    pub(crate) on_panic: Option<task::OnPanic>,
}

/// Wraps a `tower` service in a layer.
type Wrapper = Arc<dyn Fn(Next) -> Next + Send + Sync>;

/// Builds the stack of layers. The first one is the outermost.
fn build_stack(wrappers: &[Wrapper]) -> Next {
    wrappers.iter().rev().fold(Next(None), |next, wrap| wrap(next))
}

/// Extra time for the response of a forwarded call to pass back through the layers, after the deadline has
/// passed or the call was cancelled. If the response takes longer, the outcome is *unknown*.
const GRACE: Duration = Duration::from_millis(50);

/// Whether the layers wrap a client or a service.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LayerSide {
    Client,
    Service,
}

/// The properties of a call before it enters the layers.
pub(crate) struct CallFacts {
    /// The name of the contract.
    pub(crate) contract: &'static str,
    /// The name of the service.
    pub(crate) service: Arc<str>,
    pub(crate) method: &'static str,
    /// `None` on the client side.
    pub(crate) caller: Option<Caller>,
    pub(crate) deadline: Option<Instant>,
    pub(crate) metadata: Option<Arc<Metadata>>,
    /// Set when the caller cancels the call. `None` on the client side, where cancelling drops the future.
    pub(crate) cancel: Option<Arc<Cancel>>,
    pub(crate) forward_state: Arc<ForwardState>,
}

/// Whether a call was forwarded or abandoned. Only the first of the two takes effect, so a call reported as
/// abandoned is never forwarded later, even if a layer still holds it.
#[derive(Debug, Default)]
pub(crate) struct ForwardState(AtomicU8);

const HELD: u8 = 0;
const FORWARDED: u8 = 1;
const ABANDONED: u8 = 2;

/// A response that can pass through layers.
pub(crate) trait LayeredAnswer: Send + 'static {
    /// Whether the response is the service's own error.
    fn is_service_error(&self) -> bool;
}

impl Layers {
    /// Returns a new stack that has `layer` below the `existing` layers.
    pub(crate) fn with(existing: Option<&Self>, side: LayerSide, layer: impl CallLayer) -> Self {
        let mut wrappers = existing.map_or_else(Vec::new, |existing| existing.wrappers.to_vec());
        wrappers.push(Arc::new(move |next| layer.put_before(next)));
        let stack = UserValue::new(Mutex::new(build_stack(&wrappers)));
        Self { side, wrappers: UserValue::new(wrappers), stack, on_panic: None }
    }

    /// Sends a call through the layers, which run `forward` to make the actual call. Calls reach the layers
    /// in the order in which the returned futures are first polled.
    ///
    /// # Errors
    /// A layer or the call itself failed. A call that was not forwarded is *not sent* on the client side, and
    /// *not executed* on the service side.
    ///
    /// # Cancel safety
    /// When the future is dropped, the call is cancelled if it was forwarded, and is never
    /// forwarded otherwise.
    pub(crate) fn call(self: Arc<Self>, facts: CallFacts, forward: Forward) -> Responding {
        let forward = forward_once(Arc::clone(&facts.forward_state), forward);
        Box::pin(async move { self.run_until_abandoned(Request { facts, forward }).await })
    }

    /// Runs the layers until they respond or the call is abandoned.
    async fn run_until_abandoned(&self, request: Request) -> Result<Response, Failure> {
        let forward_state = Arc::clone(&request.facts.forward_state);
        // Abandons the call when this future is dropped.
        let _abandon = DropGuard::new((), |()| {
            forward_state.give_up();
        });
        let (deadline, cancel) = (request.facts.deadline, request.facts.cancel.clone());
        let mut responding = pin!(self.respond_catching_panics(request));
        let answer = tokio::select! {
            biased;
            answer = &mut responding => answer,
            why = wait_until_abandoned(deadline, cancel) => {
                if forward_state.give_up() {
                    Err(self.not_forwarded_failure(why))
                } else {
                    // Wait briefly for the response. The forwarded call observes the deadline and
                    // cancellation itself, so its response only has to pass back through the layers.
                    timeout(GRACE, responding).await.unwrap_or_else(|_late| Err(why.late_response_failure()))
                }
            }
        };
        match answer {
            Err(failure) if forward_state.give_up() => {
                Err(failure.with_outcome(self.side.outcome_if_not_forwarded()))
            }
            answer => answer,
        }
    }

    /// Like `respond`, but on the service side a panic in a layer fails only that call.
    async fn respond_catching_panics(&self, request: Request) -> Result<Response, Failure> {
        match self.side {
            LayerSide::Client => self.respond(request).await,
            LayerSide::Service => {
                AssertUnwindSafe(self.respond(request)).catch_unwind().await.unwrap_or_else(|payload| {
                    if let Some(on_panic) = &self.on_panic {
                        on_panic(&task::Panic::of(&*payload));
                    }
                    Err(Failure::unknown(Reason::Panicked, "a layer of the service panicked"))
                })
            }
        }
    }

    /// Waits until the layers are ready, passes the request to them, and returns their response.
    async fn respond(&self, request: Request) -> Result<Response, Failure> {
        let mut stack = self.stack.lock().await;
        if let Err(failure) = poll_fn(|cx| stack.poll_ready(cx)).await {
            // Rebuild the stack, because `tower` does not allow further calls to a service whose `poll_ready`
            // has failed.
            *stack = build_stack(&self.wrappers);
            return Err(failure);
        }
        let mut responding = stack.call(request);
        // Poll once before releasing the lock, so that calls start in order.
        let first = task::poll_once(responding.as_mut()).await;
        drop(stack);
        match first {
            Poll::Ready(answer) => answer,
            Poll::Pending => responding.await,
        }
    }

    /// The failure of a call that the layers did not forward in time.
    fn not_forwarded_failure(&self, why: AbandonReason) -> Failure {
        let when = match why {
            AbandonReason::DeadlinePassed => "its deadline passed",
            AbandonReason::Cancelled => "its caller cancelled it",
        };
        let detail = format!("layers of the {} held the call back until {when}", self.side.name());
        Failure::new(self.side.outcome_if_not_forwarded(), why.reason(), detail)
    }
}

/// Builds the function that the innermost layer calls. It makes the call, unless the call was already
/// abandoned.
fn forward_once(forward_state: Arc<ForwardState>, forward: Forward) -> Forward {
    Box::new(move |metadata| {
        if !forward_state.forward() {
            let why = "the caller gave up before the layers forwarded the call";
            return Box::pin(ready(Err(Failure::not_executed(Reason::Cancelled, why))));
        }
        forward(metadata)
    })
}

/// The reason that a caller stopped waiting for a call.
#[derive(Clone, Copy, Debug)]
enum AbandonReason {
    DeadlinePassed,
    Cancelled,
}

impl AbandonReason {
    const fn reason(self) -> Reason {
        match self {
            Self::DeadlinePassed => Reason::DeadlineExceeded,
            Self::Cancelled => Reason::Cancelled,
        }
    }

    /// The failure of a forwarded call whose response did not pass through the layers in time.
    fn late_response_failure(self) -> Failure {
        let when = match self {
            Self::DeadlinePassed => "after its deadline",
            Self::Cancelled => "after its caller had cancelled it",
        };
        Failure::unknown(self.reason(), format!("layers still held the answer of the call {when}"))
    }
}

/// Resolves when the deadline passes or the caller cancels the call.
async fn wait_until_abandoned(deadline: Option<Instant>, cancel: Option<Arc<Cancel>>) -> AbandonReason {
    tokio::select! {
        biased;
        () = task::or_never(cancel.as_deref().map(Cancel::cancelled)) => AbandonReason::Cancelled,
        () = task::or_never(deadline.map(sleep_until)) => AbandonReason::DeadlinePassed,
    }
}

impl ForwardState {
    /// Marks the call as forwarded. Returns `false` if it was already abandoned.
    fn forward(&self) -> bool {
        self.0.compare_exchange(HELD, FORWARDED, AcqRel, Acquire).is_ok()
    }

    /// Marks the call as abandoned. Returns `false` if it was already forwarded.
    pub(crate) fn give_up(&self) -> bool {
        self.0.compare_exchange(HELD, ABANDONED, AcqRel, Acquire).is_ok() || self.0.load(Acquire) == ABANDONED
    }
}

impl LayerSide {
    const fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Service => "service",
        }
    }

    const fn outcome_if_not_forwarded(self) -> Outcome {
        match self {
            Self::Client => Outcome::NotSent,
            Self::Service => Outcome::NotExecuted,
        }
    }
}

impl Response {
    /// Erases the type of a call's result, for its way back through the layers.
    pub(crate) fn of<T: LayeredAnswer>(answer: T) -> Self {
        Self { is_service_error: answer.is_service_error(), answer: Box::new(answer) }
    }

    /// Takes the call's result out again.
    ///
    /// # Errors
    /// A layer returned the response to a call of another type.
    pub(crate) fn into_answer<T: LayeredAnswer>(self) -> Result<T, Failure> {
        match self.answer.downcast() {
            Ok(answer) => Ok(*answer),
            Err(_other) => {
                Err(Failure::unknown(Reason::BadReply, "a layer returned the answer of another call"))
            }
        }
    }
}

// === impl LayeredAnswer ===

impl<T: Send + 'static, E: Send + 'static> LayeredAnswer for Result<T, E> {
    fn is_service_error(&self) -> bool {
        self.is_err()
    }
}

/// A one-way send has no response value.
impl LayeredAnswer for () {
    fn is_service_error(&self) -> bool {
        false
    }
}

impl_debug!(Layers, it => { side: it.side, count: it.wrappers.len() });
