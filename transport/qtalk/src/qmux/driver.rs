//! The background task of a session. It moves bytes between the carrier and the state machine, and runs the
//! timers.

use std::{
    future::poll_fn,
    panic::AssertUnwindSafe,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::{Machine, SessionError, carrier::Carrier, error::panic_message, shared::Shared};

/// Interval between timer ticks, while the state machine needs them.
const TICK: Duration = Duration::from_millis(250);
/// How long to wait for one direction of the byte stream after the other has ended. After `close`, the wait
/// extends to `close_timeout` while the peer is still sending.
const LINGER_MAX: Duration = Duration::from_secs(1);
/// The driver yields to other tasks after this many reads.
const READS_PER_POLL: usize = 64;

struct Driver<C> {
    carrier: C,
    shared: Arc<Shared>,
    has_input_ended: bool,
    /// Whether bytes have arrived since `wait_for_peer` last checked.
    has_received: bool,
    sending: SendState,
    tick: Pin<Box<Sleep>>,
    /// Whether the timer `tick` is running.
    is_ticking: bool,
}

enum SendState {
    Idle,
    /// The state machine has output. The driver yields first, so that messages from other tasks are batched
    /// into one write.
    Coalescing,
    /// The unsent bytes of the batch that is being written. A batch is the result of one `take_output` call.
    Batch(Bytes),
    /// The write direction has ended, cleanly or with an error. Further output is discarded.
    Ended(Result<(), SessionError>),
}

/// A drop guard that ends the session for all handles, even if the runtime drops the task.
struct FinishGuard {
    shared: Arc<Shared>,
    outcome: SessionError,
}

/// Returns the future that drives a session.
pub(super) fn drive(
    carrier: impl Carrier,
    shared: Arc<Shared>,
    close_timeout: Duration,
) -> impl Future<Output = ()> {
    let finish = FinishGuard { shared: Arc::clone(&shared), outcome: SessionError::Closed };
    let tick = Box::pin(sleep(TICK));
    let driver = Driver {
        carrier,
        shared,
        has_input_ended: false,
        has_received: false,
        sending: SendState::Idle,
        tick,
        is_ticking: false,
    };
    AssertUnwindSafe(driver.run(close_timeout)).catch_unwind().map(move |ended| {
        finish
            .set_outcome(ended.unwrap_or_else(|panic| SessionError::Panicked(panic_message(&*panic).into())));
    })
}

// === impl Driver ===

impl<C: Carrier> Driver<C> {
    async fn run(mut self, close_timeout: Duration) -> SessionError {
        self.drive_until(|driver, machine| machine.reason().is_some() || driver.send_failure().is_some())
            .await;
        if let Some(failure) = self.send_failure() {
            // Keep reading for a moment. If the peer responds and disconnects, a write can fail while the
            // response is still unread.
            self.linger(|driver, _| driver.has_input_ended).await;
            return self.end(failure);
        }
        match self.reason() {
            SessionError::Closed => match timeout(close_timeout, self.flush()).await {
                Ok(Ok(())) => {
                    if timeout(close_timeout.max(LINGER_MAX), self.wait_for_peer()).await.is_err() {
                        tracing::trace!("a qmux peer kept sending to a closed session");
                    }
                    self.reason()
                }
                Ok(Err(failure)) => failure,
                Err(_) => SessionError::Stalled,
            },
            SessionError::PeerClosed => {
                if !matches!(timeout(LINGER_MAX, self.flush()).await, Ok(Ok(()))) {
                    tracing::trace!("a qmux peer disconnected without reading the last messages");
                }
                SessionError::PeerClosed
            }
            failure => failure,
        }
    }

    /// Sends all queued data, and shuts down the write direction.
    async fn flush(&mut self) -> Result<(), SessionError> {
        self.drive_until(|driver, machine| match driver.sending {
            SendState::Idle => machine.is_flushed(),
            SendState::Coalescing | SendState::Batch(_) => false,
            SendState::Ended(_) => true,
        })
        .await;
        self.send_failure().map_or(Ok(()), Err)?;
        self.sending = SendState::Ended(Ok(()));
        Ok(poll_fn(|cx| self.carrier.poll_close(cx)).await?)
    }

    /// Waits until the peer has finished or is idle, before the socket is closed. A message that arrives at a
    /// closed TCP socket resets the connection, and the OS then drops the data that it has not sent yet. Such
    /// messages are likely on a slow link, where the peer keeps sending WINDOW_ADJUST while it receives our
    /// last data.
    async fn wait_for_peer(&mut self) {
        loop {
            self.has_received = false;
            self.linger(|driver, machine| {
                driver.has_received || driver.has_input_ended || machine.is_settled()
            })
            .await;
            if !self.has_received
                || self.has_input_ended
                || self.shared.inspect(|state| state.machine.is_settled())
            {
                return;
            }
            // `drive_until` returns immediately while input is ready, so yield to let the timeout fire.
            tokio::task::yield_now().await;
        }
    }

    /// Like `drive_until`, but for at most `LINGER_MAX`.
    async fn linger(&mut self, is_done: impl Fn(&Self, &Machine) -> bool + Send) {
        if timeout(LINGER_MAX, self.drive_until(is_done)).await.is_err() {
            tracing::trace!("a qmux peer did not close its write half in time");
        }
    }

    /// Drives the session until a condition holds.
    async fn drive_until(&mut self, is_done: impl Fn(&Self, &Machine) -> bool + Send) {
        poll_fn(move |cx| {
            let wanted_input = self.shared.update(|state| {
                state.driver = None;
                state.machine.wants_input()
            });
            self.send(cx);
            if wanted_input {
                self.receive(cx);
            }
            self.poll_timer(cx);
            let (is_done, has_output, has_other_work) =
                self.shared.park(cx.waker(), self.is_ticking, |machine| {
                    let has_other_work = (machine.wants_input() && !wanted_input)
                        || (machine.needs_time() && !self.is_ticking);
                    (is_done(self, machine), machine.has_output(), has_other_work)
                });
            if has_output && matches!(self.sending, SendState::Idle) {
                self.sending = SendState::Coalescing;
            }
            if is_done {
                return Poll::Ready(());
            }
            if has_other_work || (has_output && !matches!(self.sending, SendState::Batch(_))) {
                cx.waker().wake_by_ref();
            }
            Poll::Pending
        })
        .await;
    }

    fn send(&mut self, cx: &mut Context<'_>) {
        let take_output = || {
            self.shared.update(|state| {
                state.batches_taken += 1;
                state.machine.take_output()
            })
        };
        match self.sending {
            SendState::Coalescing => self.sending = SendState::Batch(take_output()),
            SendState::Ended(_) => drop(take_output()),
            SendState::Idle | SendState::Batch(_) => {}
        }
        let SendState::Batch(batch) = &mut self.sending else { return };
        match self.carrier.poll_send(cx, batch) {
            Poll::Ready(Ok(())) => {
                self.sending = SendState::Idle;
                self.shared.update(|state| state.batches_written += 1);
                self.shared.written.notify_waiters();
            }
            Poll::Ready(Err(error)) => self.sending = SendState::Ended(Err(error.into())),
            Poll::Pending => {}
        }
    }

    fn receive(&mut self, cx: &mut Context<'_>) {
        for _ in 0..READS_PER_POLL {
            let reason = match self.carrier.poll_receive(cx) {
                Poll::Pending => return,
                Poll::Ready(Ok(None)) => SessionError::PeerClosed,
                Poll::Ready(Err(error)) => error.into(),
                Poll::Ready(Ok(Some(bytes))) => {
                    self.has_received = true;
                    let wants_input = self.shared.update(|state| {
                        state.machine.receive(bytes);
                        state.machine.wants_input()
                    });
                    if wants_input {
                        continue;
                    }
                    break;
                }
            };
            self.has_input_ended = true;
            self.end(reason);
            return;
        }
        // Schedule another poll, because the carrier has not returned `Pending` and so has not registered the
        // waker.
        cx.waker().wake_by_ref();
    }

    fn poll_timer(&mut self, cx: &mut Context<'_>) {
        if self.is_ticking && self.tick.as_mut().poll(cx).is_ready() {
            self.is_ticking = false;
            self.shared.update(|state| state.machine.elapse(TICK));
        }
        if !self.is_ticking && self.shared.inspect(|state| state.machine.needs_time()) {
            self.is_ticking = true;
            self.tick.as_mut().reset(Instant::now() + TICK);
            if self.tick.as_mut().poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
        }
    }

    fn send_failure(&self) -> Option<SessionError> {
        if let SendState::Ended(Err(failure)) = &self.sending { Some(failure.clone()) } else { None }
    }

    /// Ends the session, and returns the recorded reason. If the session had already ended, the recorded
    /// reason may differ from the argument `reason`.
    fn end(&self, reason: SessionError) -> SessionError {
        self.shared.update(|state| state.machine.end(reason));
        self.reason()
    }

    fn reason(&self) -> SessionError {
        self.shared.inspect(|state| state.machine.reason().cloned()).expect("the session has ended")
    }
}

// === impl FinishGuard ===

impl FinishGuard {
    fn set_outcome(mut self, outcome: SessionError) {
        self.outcome = outcome;
    }
}

impl Drop for FinishGuard {
    fn drop(&mut self) {
        tracing::debug!(reason = %self.outcome, "a session of qtalk's qmux ended");
        self.shared.update(|state| {
            state.driver = None;
            state.machine.end(self.outcome.clone());
            state.outcome = Some(self.outcome.clone());
        });
        self.shared.finished.cancel();
    }
}
