//! The task of a session, which moves bytes between the stream and the multiplexer until the session closes.
//!
//! The task sleeps while the session is idle. Handles wake it once when there is something to send, and
//! everything written before it runs is sent in one batch.

use std::{
    future::poll_fn,
    pin::pin,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use tokio::{task::yield_now, time::Instant};

use super::{
    liveness::{Check, Liveness},
    reason,
    side::StreamSide,
    wire::Wire,
};
use crate::{
    SessionClosed,
    mux::{Batch, Mux, Side as _},
    scheduler::{Timer, is_scheduled},
};

/// After a read of this many bytes, the driver yields so that channel readers run before it reads again. The
/// bytes are then still in the CPU cache, and no buffer grows.
const LARGE_READ_BYTES: u64 = 32 << 10;
/// A longer round trip of a new session is measured again at once, because a peer that is starting answers late.
const SHORT_ROUND_TRIP: Duration = Duration::from_millis(5);
/// Maximum number of those extra pings.
const EXTRA_PINGS_MAX: u8 = 8;

pub(super) struct Driver {
    /// The byte stream, with its TLS state.
    wire: Wire,
    /// The multiplexer state, shared with the handles of the session.
    side: StreamSide,
    /// The batch of multiplexer frames that is being sent.
    batch: Batch,
    /// The tasks to wake after a read. Empty between reads.
    woken: Vec<Waker>,
    liveness: Liveness,
    /// The timer for the next liveness check, unless checks are suspended.
    timer: Timer,
    checks_suspended: bool,
    /// The ping that measures the round-trip time, and when it was sent.
    pending_ping: Option<(u64, Instant)>,
    extra_pings_left: u8,
}

// === impl Driver ===

impl Driver {
    pub(super) fn new(wire: Wire, side: StreamSide, liveness: Liveness) -> Self {
        let timer = Timer::at(liveness.first_check());
        Self {
            wire,
            side,
            batch: Batch::default(),
            woken: Vec::new(),
            liveness,
            timer,
            checks_suspended: false,
            pending_ping: None,
            extra_pings_left: EXTRA_PINGS_MAX,
        }
    }

    pub(super) async fn run(mut self) {
        // Measure the round-trip time with a ping. The handshake is mostly computation, so its duration is a
        // poor estimate.
        self.send_ping(Instant::now());
        poll_fn(|cx| self.poll(cx)).await;
        self.side.take_close_frame(&mut self.batch);
        self.wire.close_gracefully(self.batch).await;
    }

    /// Ready when the session has closed.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let (sent, received) = (self.wire.sent, self.wire.received);
            let has_received = self.receive(cx);
            let has_ended = self.poll_send(cx).is_ready();
            if (sent, received) != (self.wire.sent, self.wire.received) {
                self.record_activity(self.wire.sent != sent, has_received);
            }
            if has_ended {
                return Poll::Ready(());
            }
            let is_large = self.wire.received - received >= LARGE_READ_BYTES;
            if is_large {
                // Schedule this task again, to run after the other ready tasks.
                if is_scheduled() {
                    cx.waker().wake_by_ref();
                } else {
                    let _pending = pin!(yield_now()).poll(cx);
                }
            }
            if !has_received || is_large {
                return self.poll_liveness(cx);
            }
        }
    }

    /// Reads once. Returns whether any bytes arrived.
    fn receive(&mut self, cx: &mut Context<'_>) -> bool {
        let (side, woken) = (&self.side, &mut self.woken);
        let received = self.wire.poll_receive(cx, |bytes| side.receive(bytes, woken));
        woken.drain(..).for_each(Waker::wake);
        match received {
            Poll::Pending => false,
            Poll::Ready(Ok(())) => true,
            Poll::Ready(Err(error)) => {
                self.side.end(reason::session_closed(&error));
                false
            }
        }
    }

    /// Sends until there is nothing left or the stream would block. Ready when the session has closed.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            if self.wire.poll_send(cx, &mut self.batch).is_pending() {
                return self.side.poll_ended(cx);
            }
            match self.side.poll_take(cx, &mut self.batch, self.wire.batch_bytes()) {
                Poll::Ready(true) => {}
                Poll::Ready(false) => return Poll::Ready(()),
                Poll::Pending => {
                    // Flush before sleeping. If the flush is pending, the stream wakes this task to continue.
                    ready!(self.wire.poll_flush(cx));
                    return Poll::Pending;
                }
            }
        }
    }

    fn record_activity(&mut self, has_sent: bool, has_received: bool) {
        let now = Instant::now();
        self.side.set_byte_counts(self.wire.sent, self.wire.received);
        if has_sent {
            self.liveness.record_sent(now, self.checks_suspended);
        }
        if has_received {
            self.liveness.record_received(now);
            self.record_round_trip(now);
        }
        if std::mem::take(&mut self.checks_suspended) {
            self.timer.reset(self.liveness.first_check());
        }
    }

    /// Runs the liveness check. Ready when the peer is declared dead.
    fn poll_liveness(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while !self.checks_suspended && self.timer.poll(cx).is_ready() {
            let now = Instant::now();
            self.liveness.record_delay(now.saturating_duration_since(self.timer.deadline()), now);
            match self.liveness.check(now) {
                Check::Wait(until) => self.timer.reset(until),
                Check::Ping(until) => {
                    self.timer.reset(until);
                    self.send_ping(now);
                }
                Check::Suspend => self.checks_suspended = true,
                Check::Silent => {
                    self.side.end(SessionClosed::Silent);
                    return Poll::Ready(());
                }
            }
        }
        Poll::Pending
    }

    fn send_ping(&mut self, now: Instant) {
        self.pending_ping = Some((self.side.act(Mux::ping), now));
    }

    /// Records the round-trip time if the ping has been answered.
    fn record_round_trip(&mut self, now: Instant) {
        if let Some((number, sent_at)) = self.pending_ping
            && self.side.act(|mux| mux.answered()) >= number
        {
            self.pending_ping = None;
            let round_trip = now.saturating_duration_since(sent_at);
            self.side.set_round_trip(round_trip);
            if round_trip <= SHORT_ROUND_TRIP {
                self.extra_pings_left = 0;
            } else if self.extra_pings_left > 0 {
                self.extra_pings_left -= 1;
                self.send_ping(now);
            }
        }
    }
}
