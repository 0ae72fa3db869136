//! The state of one side of a session, shared by its handles and its driver.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    SessionClosed, SessionStats,
    mux::{Batch, Mux, Side},
};

#[derive(Clone)]
pub(super) struct StreamSide(Arc<Shared>);

/// A weak reference to a side.
pub(super) struct WeakSide(Weak<Shared>);

struct Shared {
    state: Mutex<State>,
    round_trip_us: AtomicU64,
    /// `u64::MAX` until the first sample.
    min_round_trip_us: AtomicU64,
    /// The number of bytes sent on the stream.
    sent: AtomicU64,
    /// The number of bytes received on the stream.
    received: AtomicU64,
}

struct State {
    mux: Mux,
    /// The driver's waker. `None` while the driver is running.
    driver: Option<Waker>,
    /// Whether the driver is blocked on writing its current batch of frames to the stream.
    is_blocked: bool,
}

// === impl StreamSide: the handles' view ===

impl Side for StreamSide {
    fn act<T>(&self, act: impl FnOnce(&mut Mux) -> T) -> T {
        let mut state = self.0.state.lock();
        let result = act(&mut state.mux);
        let has_work = state.mux.ended().is_some() || (!state.is_blocked && state.mux.has_output());
        let driver = if has_work { state.driver.take() } else { None };
        let woken = state.mux.take_woken();
        drop(state);
        woken.into_iter().chain(driver).for_each(Waker::wake);
        result
    }

    fn stats(&self) -> SessionStats {
        let min_us = self.0.min_round_trip_us.load(Relaxed);
        SessionStats {
            round_trip: Duration::from_micros(self.0.round_trip_us.load(Relaxed)),
            min_round_trip: (min_us < u64::MAX).then_some(Duration::from_micros(min_us)),
            bytes_sent: self.0.sent.load(Relaxed),
            bytes_received: self.0.received.load(Relaxed),
            packets_lost: 0,
        }
    }
}

// === impl StreamSide: the driver's view ===

impl StreamSide {
    pub(super) fn new(mux: Mux) -> Self {
        Self(Arc::new(Shared {
            state: Mutex::new(State { mux, driver: None, is_blocked: false }),
            round_trip_us: AtomicU64::default(),
            min_round_trip_us: AtomicU64::new(u64::MAX),
            sent: AtomicU64::default(),
            received: AtomicU64::default(),
        }))
    }

    /// Handles bytes from the peer, and appends the wakers of tasks that can now make progress to `woken`.
    pub(super) fn receive(&self, bytes: &[u8], woken: &mut Vec<Waker>) {
        let mut state = self.0.state.lock();
        state.mux.receive(bytes);
        state.mux.move_woken(woken);
    }

    /// Moves about `limit` bytes of output into `batch`. Pending while there is no output, and ready with
    /// `false` when the session has closed.
    pub(super) fn poll_take(&self, cx: &Context<'_>, batch: &mut Batch, limit: usize) -> Poll<bool> {
        let mut state = self.0.state.lock();
        if state.mux.ended().is_some() {
            return Poll::Ready(false);
        }
        state.mux.take(batch, limit);
        let woken = state.mux.take_woken();
        if batch.is_empty() {
            // Store the waker only if there is none. The driver is always the same task, so a stored waker is
            // still valid.
            state.driver.get_or_insert_with(|| cx.waker().clone());
            state.is_blocked = false;
        }
        drop(state);
        woken.into_iter().for_each(Waker::wake);
        if batch.is_empty() { Poll::Pending } else { Poll::Ready(true) }
    }

    /// Waits only for the session to close. Used while the stream is blocked.
    pub(super) fn poll_ended(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.0.state.lock();
        if state.mux.ended().is_some() {
            return Poll::Ready(());
        }
        (state.driver, state.is_blocked) = (Some(cx.waker().clone()), true);
        Poll::Pending
    }

    /// Takes the close frame of a side that has closed the session.
    pub(super) fn take_close_frame(&self, batch: &mut Batch) {
        self.0.state.lock().mux.take(batch, 0);
    }

    /// Closes the session without notifying the peer.
    pub(super) fn end(&self, reason: SessionClosed) {
        self.act(|mux| mux.end(reason));
    }

    pub(super) fn set_round_trip(&self, measured: Duration) {
        let measured = u64::try_from(measured.as_micros()).unwrap_or(u64::MAX).max(1);
        let previous = self.0.round_trip_us.load(Relaxed);
        // Smooth the estimate as TCP does: a new sample has a weight of one eighth, so a single delay has
        // little effect.
        let smoothed = if previous == 0 { measured } else { previous - previous / 8 + measured / 8 };
        self.0.round_trip_us.store(smoothed, Relaxed);
        self.0.min_round_trip_us.fetch_min(measured, Relaxed);
    }

    pub(super) fn set_byte_counts(&self, sent: u64, received: u64) {
        self.0.sent.store(sent, Relaxed);
        self.0.received.store(received, Relaxed);
    }
}

// === impl WeakSide ===

impl WeakSide {
    pub(super) fn of(side: &StreamSide) -> Self {
        Self(Arc::downgrade(&side.0))
    }

    pub(super) fn side(&self) -> Option<StreamSide> {
        self.0.upgrade().map(StreamSide)
    }

    pub(super) fn is_dropped(&self) -> bool {
        self.0.strong_count() == 0
    }
}
