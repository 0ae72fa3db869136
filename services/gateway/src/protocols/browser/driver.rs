//! The task of one session: connects its state machine to the clock, the connection and the calls.

use std::{
    future::{pending, poll_fn},
    ops::ControlFlow::{self, Break, Continue},
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::{FutureExt as _, future::BoxFuture};
use qmesh::{
    Failure, Outcome, Reason,
    limit::{Limit, Limiter},
};
use qmesh_ingress::budget::{Exhausted, Reservation};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until, timeout},
};

use super::{
    CLOSING_TIME_MAX,
    calls::{Calls, Step},
    frame::{Incoming, Outgoing, SessionId, Welcome},
    link::{CloseReason, Link, LinkEvent},
    session::{Command, PARKED_TIME_MAX, PING_INTERVAL, Session, TimerEvent},
};
use crate::dispatch::{shared::Shared, status::Status};

/// Bytes that a connected session may buffer before it counts against the session memory limit. This keeps a
/// few stalled clients from closing healthy sessions.
const UNCOUNTED_BYTES: usize = 2 * 1024 * 1024;
/// Fixed overhead charged for a parked (disconnected) session, in addition to its frames and items.
const PARKED_OVERHEAD_BYTES: usize = 64 * 1024;

pub(super) struct Driver {
    shared: Arc<Shared>,
    id: SessionId,
    session: Session,
    calls: Calls,
    /// The limit on those calls.
    limiter: Limiter,
    /// The current connection. `None` while the session is parked.
    link: Option<Link>,
    /// Resolves when the credentials of the link's caller expire or are revoked.
    auth_expiry: BoxFuture<'static, Status>,
    /// The memory that counts only against the node's budget: the first [`UNCOUNTED_BYTES`], and the socket's.
    base: Reservation,
    /// The rest of the session's memory, which also counts against `sessions_bytes_max`.
    excess: Reservation,
    is_draining: bool,
}

enum Event {
    Drain,
    /// The client has opened a new connection to resume the session.
    Link(Box<Link>),
    AuthExpired(Status),
    Timer,
    Step(Step),
    FromLink(LinkEvent),
}

impl Driver {
    pub(super) fn new(shared: &Arc<Shared>, id: SessionId, link: Link) -> Self {
        let (memory, caller) = (&shared.memory, &link.named.caller);
        let limiter = shared.node.limiter(Limit::GatewaySessionCalls);
        let mut driver = Self {
            shared: Arc::clone(shared),
            id,
            session: Session::new(link.hello.attempt, limiter.max(), Instant::now()),
            limiter,
            calls: Calls::new(shared),
            link: None,
            auth_expiry: pending().boxed(),
            base: memory.account(caller).lasting().into_reservation(),
            excess: memory.sessions.caller(caller).lasting().into_reservation(),
            is_draining: false,
        };
        driver.welcome(link);
        driver
    }

    /// Runs until the session closes, which cancels its calls.
    pub(super) async fn run(mut self, mut links: mpsc::Receiver<Box<Link>>) {
        while !(self.is_draining && (self.link.is_none() || self.calls.is_empty())) {
            self.calls.advance(&mut self.session);
            if self.reserve_memory().is_err() {
                return self.disconnect(Some(CloseReason::full()));
            }
            let wake_at = self.session.wake_at();
            let exchange = |cx: &mut Context<'_>| match &mut self.link {
                Some(link) => link.poll_exchange(cx, &mut self.session),
                None => Poll::Pending,
            };
            let event = tokio::select! {
                biased;
                () = self.shared.draining(), if !self.is_draining => Event::Drain,
                Some(link) = links.recv() => Event::Link(link),
                status = &mut self.auth_expiry => Event::AuthExpired(status),
                () = sleep_until(wake_at) => Event::Timer,
                Some(step) = self.calls.next() => Event::Step(step),
                link_event = poll_fn(exchange) => Event::FromLink(link_event),
            };
            if self.handle(event).is_break() {
                return;
            }
        }
        if let Some(mut link) = self.link.take() {
            let _lost_or_late =
                timeout(CLOSING_TIME_MAX, poll_fn(|cx| link.poll_write(cx, &mut self.session))).await;
            link.close(CloseReason::stopping());
        }
    }

    fn handle(&mut self, event: Event) -> ControlFlow<()> {
        let now = Instant::now();
        // A large frame may arrive slowly, so every byte counts as activity.
        if self.link.as_mut().is_some_and(Link::has_read_more) {
            self.session.record_activity(now);
        }
        match event {
            Event::Drain => {
                self.is_draining = true;
                self.calls.drain(&mut self.session);
            }
            Event::Link(link) => match self.session.resume(link.hello.attempt, link.hello.received, now) {
                Ok(()) => self.welcome(*link),
                Err(violation) => link.close(CloseReason::broken(&violation)),
            },
            // The calls continue, and their frames are buffered until the client reconnects with new
            // credentials.
            Event::AuthExpired(status) => self.disconnect(Some(CloseReason::auth_expired(&status.text))),
            Event::Timer => match self.session.tick(now) {
                Some(TimerEvent::Deadline(id)) => {
                    self.fail(id, Reason::DeadlineExceeded, "the deadline of the call has passed")
                }
                Some(TimerEvent::Unresponsive) => self.disconnect(None),
                Some(TimerEvent::Expiry) => return Break(()),
                None => {}
            },
            Event::Step(step) => self.calls.apply(step, &mut self.session),
            Event::FromLink(LinkEvent::Frame(frame)) => {
                if let Err(close_reason) = self.receive(&frame, now) {
                    return self.handle(Event::FromLink(LinkEvent::ProtocolError(close_reason)));
                }
            }
            Event::FromLink(LinkEvent::Disconnected) => self.disconnect(None),
            Event::FromLink(LinkEvent::ClosedByClient) => {
                self.disconnect(Some(CloseReason::normal()));
                return Break(());
            }
            Event::FromLink(LinkEvent::ProtocolError(close_reason)) => {
                self.shared.counters.count_broken_connection();
                self.disconnect(Some(close_reason));
                return Break(());
            }
        }
        Continue(())
    }

    fn receive(&mut self, frame: &[u8], now: Instant) -> Result<(), CloseReason> {
        let frame = Incoming::decode(frame).map_err(|error| CloseReason::broken(&error))?;
        match self.session.receive(frame, now).map_err(|violation| CloseReason::broken(&violation))? {
            Some(Command::Begin(call)) => {
                let link = self.link.as_ref().expect("a session that receives a frame has a connection");
                self.calls.begin(*call, link.named.clone());
                if self.session.is_full() {
                    self.limiter.report();
                }
            }
            Some(Command::Cancel(id)) => {
                self.fail(id, Reason::Cancelled, "the client has cancelled the call")
            }
            None => {}
        }
        Ok(())
    }

    fn fail(&mut self, id: u64, reason: Reason, text: &str) {
        self.calls.fail(id, &Failure::new(Outcome::Unknown, reason, text).into(), &mut self.session);
    }

    /// Switches to a new connection, queues the welcome frame on it, and drops the previous connection.
    fn welcome(&mut self, mut link: Link) {
        let welcome = Welcome {
            session: self.id,
            received: self.session.received(),
            calls_max: self.limiter.max(),
            frame_bytes_max: self.shared.limits.message_bytes_max,
            ping_interval: PING_INTERVAL,
            parked_max: PARKED_TIME_MAX,
        };
        link.welcome = Some(Outgoing::Welcome(welcome).encode());
        let (shared, named) = (Arc::clone(&self.shared), link.named.clone());
        self.auth_expiry = async move { shared.auth_expiry(&named).await }.boxed();
        self.link = Some(link);
    }

    /// Closes the connection, or drops it if there is no close reason.
    fn disconnect(&mut self, close_reason: Option<CloseReason>) {
        if let (Some(link), Some(close_reason)) = (self.link.take(), close_reason) {
            link.close(close_reason);
        }
        self.auth_expiry = pending().boxed();
        self.session.park(Instant::now());
    }

    /// Resizes the reservations to the session's buffers.
    fn reserve_memory(&mut self) -> Result<(), Exhausted> {
        let (base, excess) = match (self.session.held_bytes(), &self.link) {
            // The socket holds a copy of the frame that it is writing.
            (held, Some(_)) => (
                held.min(UNCOUNTED_BYTES) + held.min(self.shared.limits.message_bytes_max),
                held.saturating_sub(UNCOUNTED_BYTES),
            ),
            (held, None) => (0, held + PARKED_OVERHEAD_BYTES),
        };
        self.base.resize(base)?;
        self.excess.resize(excess)
    }
}
