//! Admits the connections of an HTTP port, and their requests.
//!
//! A port accepts more connections than its limit, so that it can always answer: with its health, or with a refusal.
//! At the limit, the connection that has been idle longest closes in favour of a new one.
//!
//! An HTTP/2 client queues the requests beyond its connection's limit, where no response can reach them. Requests that
//! only wait therefore leave that limit, and count against `http2.waiting`, which refuses.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    task::Context,
    time::Duration,
};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use qmesh::{
    Failure, NodeRef,
    limit::{Limit, Limiter, Slot, Slots},
};
use tokio::{
    sync::{Notify, OnceCell},
    time::{Instant, Sleep, sleep, timeout},
};

pub use crate::http2::Announcer;
use crate::{
    budget::{Account, Budget},
    descriptors::OpenFiles,
    headers,
    http2::{BATCH_LATENCIES, Load, Pace},
    open_ended::{ENDLESS_AGE_MIN, TRANSFER_RATE_MIN},
};

/// Time without a request after which a connection gives way. Closing a busier one could lose its next request.
const IDLE_MIN: Duration = Duration::from_millis(500);
/// Time for a refused client to get its response, before its connection closes.
const REFUSED_GRACE: Duration = Duration::from_millis(100);
/// Time without a new request after which a full HTTP/2 connection is reported.
const FULL_REPORTED_AFTER: Duration = Duration::from_secs(1);
/// Connections that a port accepts beyond its limit and its waiters, to refuse them or to report its health.
const SPARE_CONNECTIONS: usize = 1024;
/// The time after which an HTTP/2 stream or a likely long poll counts as waiting.
const WAITING_AFTER: Duration = Duration::from_millis(500);
/// The same for any other request: the default timeout. A request without a timeout of its own must stay in its client's
/// queue while its batch runs, because its time starts only here.
const SLOW_CALL_WAITING_AFTER: Duration = BATCH_LATENCIES.end;
/// The longest that the data of a response keeps it from counting as waiting.
const TRANSFER_PAUSE_MAX: Duration = Duration::from_secs(2);
/// The requests of a connection are uploads, and no long polls, if they average more bytes than this.
const POLL_BYTES_MAX: u64 = 16 << 10;
/// The headers by which a request sets its timeout.
const TIMEOUT_HEADERS: [&str; 3] = [headers::GRPC_TIMEOUT, "connect-timeout-ms", headers::TIMEOUT];
/// Requests that an HTTP/2 client may send before it knows its limit.
const EARLY_REQUESTS_MAX: usize = 256;

/// The limits of one port.
#[derive(Debug)]
pub struct Gate {
    connections: Slots,
    files: Arc<OpenFiles>,
    requests_per_connection: Limiter,
    /// `None` if waiting requests count like all others.
    waiting: Option<Limiter>,
}

/// One connection at a [`Gate`]. Keep it for as long as the socket is open.
#[derive(Debug)]
pub struct Ticket {
    gate: Arc<Gate>,
    /// Set once the connection is admitted.
    places: OnceCell<Mutex<Places>>,
    is_refused: AtomicBool,
    is_http2: AtomicBool,
    begun: AtomicUsize,
    open: AtomicUsize,
    load: Arc<Load>,
    pace: Mutex<Pace>,
    /// Notified when the connection becomes busy, full or idle.
    changed: Notify,
}

#[derive(Debug)]
struct Places {
    connection: Option<Slot>,
    _file: Slot,
}

/// A request. Keep it until its response has ended.
#[derive(Debug)]
pub struct OpenRequest {
    ticket: Arc<Ticket>,
    phase: Phase,
    /// The bytes of the response that have not postponed its waiting yet.
    unjudged_bytes: u64,
    /// From this time on, a response without a length counts as waiting at any data rate.
    endless_at: Option<Instant>,
}

/// How a request counts against the limits of its connection.
#[derive(Debug)]
enum Phase {
    /// It never counts as waiting.
    Fixed,
    /// It counts as waiting this long after it is next pending.
    Active(Duration),
    Pending(Pin<Box<Sleep>>),
    Waiting,
}

/// The segments of a path that name its route. One with a digit is likely an id, and is left out.
pub fn route_of(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|segment| !segment.bytes().any(|byte| byte.is_ascii_digit()))
}

/// How many sessions of `bytes` each a port without a [`Gate`] should admit by default. They take a ninth of the
/// memory budget and a quarter of the open files, so that several such ports leave room for HTTP.
#[must_use]
pub fn fitting_sessions(node: &NodeRef, bytes: usize) -> usize {
    (Budget::of(node).connections_of(bytes) / 3).min(OpenFiles::of(node).0.max() / 4)
}

impl Gate {
    /// Creates the gate of a port. All gates of a node also share its open files. If a program has changed
    /// `requests_per_connection` from its default, and not by its name, waiting requests count against it too.
    #[must_use]
    pub fn new(node: &NodeRef, connections: Slots, requests_per_connection: Limiter) -> Arc<Self> {
        let is_own = requests_per_connection.max() != node.limiter(requests_per_connection.limit()).max();
        let waiting =
            Some(node.limiter(Limit::Http2Waiting)).filter(|waiting| !is_own || waiting.setting().is_some());
        Arc::new(Self { connections, files: OpenFiles::of(node), requests_per_connection, waiting })
    }

    /// The limit for the port's accept loop.
    #[must_use]
    pub const fn accepted_max(&self) -> usize {
        self.connections.max().saturating_add(Slots::WAITERS_MAX + SPARE_CONNECTIONS)
    }

    /// The concurrent streams for hyper to announce, unless [`Ticket::announce_on`] does that.
    #[must_use]
    pub fn fixed_http2_streams(&self) -> Option<u32> {
        self.waiting.is_none().then(|| self.http2_streams())
    }

    /// The concurrent streams of an HTTP/2 connection, apart from those that wait.
    #[must_use]
    pub fn http2_streams(&self) -> u32 {
        u32::try_from(self.requests_per_connection.max()).unwrap_or(u32::MAX)
    }

    /// Registers a connection, which is admitted now or with a later request.
    #[must_use]
    pub fn enter(self: &Arc<Self>) -> Arc<Ticket> {
        let places = || Some(Places::new(self.connections.try_take()?, self.files.0.try_take()?));
        Arc::new(Ticket {
            gate: Arc::clone(self),
            places: OnceCell::new_with(places()),
            is_refused: AtomicBool::new(false),
            is_http2: AtomicBool::new(false),
            begun: AtomicUsize::new(0),
            open: AtomicUsize::new(0),
            load: Arc::default(),
            pace: Mutex::default(),
            changed: Notify::new(),
        })
    }
}

impl Ticket {
    /// Wraps the connection's stream for hyper. Streams beyond the limit are charged to `account`.
    pub fn announce_on<S>(&self, stream: S, account: Account) -> Announcer<S> {
        if self.gate.waiting.is_none() {
            return Announcer::silent(stream);
        }
        Announcer::new(stream, self.gate.requests_per_connection.max(), Arc::clone(&self.load), account)
    }

    /// Marks the connection as busy.
    #[must_use]
    pub fn begin_request<'a>(
        self: &Arc<Self>,
        is_http2: bool,
        method: &str,
        mut header_names: impl Iterator<Item = &'a str>,
    ) -> OpenRequest {
        let was_idle = self.open.fetch_add(1, Relaxed) == 0;
        self.begun.fetch_add(1, Relaxed);
        self.is_http2.store(is_http2, Relaxed);
        if was_idle || self.is_full() {
            self.changed.notify_one();
        }
        let phase = if !is_http2 || self.gate.waiting.is_none() {
            Phase::Fixed
        } else if method == "GET" || header_names.any(|name| TIMEOUT_HEADERS.contains(&name)) {
            Phase::Active(WAITING_AFTER)
        } else {
            Phase::Active(SLOW_CALL_WAITING_AFTER)
        };
        OpenRequest { ticket: Arc::clone(self), phase, unjudged_bytes: 0, endless_at: None }
    }

    /// Whether a request may be served without a call of [`admit`](Self::admit).
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.is_admitted() && self.exceeded_limit().is_none()
    }

    /// Whether the connection has a place.
    #[must_use]
    pub fn is_admitted(&self) -> bool {
        self.places.initialized()
    }

    /// Waits for a place. Cancel safe.
    ///
    /// # Errors
    /// A limit is reached, and has been reported.
    pub async fn admit(&self) -> Result<(), Failure> {
        if let Some(limiter) = self.exceeded_limit() {
            return Err(limiter.refuse());
        }
        self.take_places().await.map(drop).inspect_err(|_| self.is_refused.store(true, Relaxed))
    }

    /// Whether the connection has had a request.
    #[must_use]
    pub fn was_used(&self) -> bool {
        self.begun.load(Relaxed) > 0
    }

    /// Frees the place among the port's connections. An upgraded connection keeps only its open file.
    pub fn leave_port(&self) {
        if let Some(places) = self.places.get() {
            places.lock().connection = None;
        }
    }

    /// Resolves when the connection must close gracefully: another needs its place, or it gets none. Until then,
    /// reports a connection that stays full. Cancel safe, but must be polled until it is dropped.
    pub async fn evicted(&self) {
        loop {
            let begun = self.begun.load(Relaxed);
            if self.is_refused.load(Relaxed) && !self.is_admitted() {
                return sleep(REFUSED_GRACE).await;
            }
            if self.is_full() {
                sleep(FULL_REPORTED_AFTER).await;
                if self.is_full() && self.begun.load(Relaxed) == begun {
                    self.gate.requests_per_connection.report();
                }
                continue;
            }
            if self.open.load(Relaxed) > 0 {
                self.changed.notified().await;
                continue;
            }
            if self.is_admitted() {
                sleep(IDLE_MIN).await;
            } else if timeout(IDLE_MIN, self.changed.notified()).await.is_ok() {
                continue;
            }
            let is_still_idle = || self.begun.load(Relaxed) == begun;
            if is_still_idle() && Box::pin(self.give_way(is_still_idle)).await {
                return;
            }
        }
    }

    fn is_full(&self) -> bool {
        let announced = self.gate.requests_per_connection.max() + self.load.extra.load(Relaxed);
        self.is_http2.load(Relaxed) && self.open.load(Relaxed) >= announced
    }

    fn exceeded_limit(&self) -> Option<&Limiter> {
        let waiting = self.gate.waiting.as_ref()?;
        if self.load.waiting.load(Relaxed) >= waiting.max() {
            return Some(waiting);
        }
        // A client may replace all its requests before the old ones are dropped here.
        let requests = &self.gate.requests_per_connection;
        let tolerated = 2 * (requests.max() + self.load.extra_peak.load(Relaxed)) + EARLY_REQUESTS_MAX;
        (self.open.load(Relaxed) > tolerated).then_some(requests)
    }

    fn is_long_poll(&self, waited: Duration) -> bool {
        self.pace.lock().is_long_poll(waited, self.load.waiting.load(Relaxed))
    }

    fn has_large_requests(&self) -> bool {
        self.load.received_bytes.load(Relaxed) > POLL_BYTES_MAX * self.begun.load(Relaxed) as u64
    }

    /// Waits until the connection's place is wanted. Returns `false` if it was used in the meantime.
    async fn give_way(&self, is_still_idle: impl Fn() -> bool + Send + Sync) -> bool {
        let Ok(places) = self.take_places().await else { return is_still_idle() };
        let used = async {
            while is_still_idle() {
                self.changed.notified().await;
            }
        };
        tokio::select! {
            biased;
            () = used => {}
            () = self.gate.connections.wanted() => {}
            () = self.gate.files.0.wanted() => {}
        }
        let is_idle = is_still_idle();
        if is_idle {
            places.lock().connection = None;
        }
        is_idle
    }

    async fn take_places(&self) -> Result<&Mutex<Places>, Failure> {
        let Gate { connections, files, .. } = &*self.gate;
        let take = || async { Ok(Places::new(connections.take().await?, files.0.take().await?)) };
        self.places.get_or_try_init(take).await
    }
}

impl Places {
    const fn new(connection: Slot, file: Slot) -> Mutex<Self> {
        Mutex::new(Self { connection: Some(connection), _file: file })
    }
}

impl OpenRequest {
    /// Awaits the head of the response.
    pub async fn responding<F: Future + Unpin>(&mut self, mut response: F) -> F::Output {
        if matches!(self.phase, Phase::Fixed) {
            return response.await;
        }
        let start = Instant::now();
        let response = poll_fn(|cx| {
            let polled = response.poll_unpin(cx);
            if polled.is_pending() && !self.ticket.has_large_requests() {
                if let Phase::Pending(timer) = &mut self.phase
                    && timer.is_elapsed()
                    && !self.ticket.is_long_poll(start.elapsed())
                {
                    timer.as_mut().reset(Instant::now() + WAITING_AFTER);
                }
                self.note_pending(cx);
            }
            polled
        })
        .await;
        if start.elapsed() >= BATCH_LATENCIES.start {
            self.ticket.pace.lock().note_answer(start);
        }
        response
    }

    /// Call this before the body of the response. One with a length is a download, however long its head took.
    pub fn begin_body(&mut self, has_length: bool) {
        match self.phase {
            Phase::Fixed => return,
            Phase::Waiting if !has_length => return,
            Phase::Waiting => self.end_waiting(),
            Phase::Active(_) | Phase::Pending(_) => {}
        }
        self.phase = Phase::Active(WAITING_AFTER);
        self.endless_at = (!has_length).then(|| Instant::now() + ENDLESS_AGE_MIN);
    }

    /// Call this for the data of the response. A transfer does not count as waiting.
    pub const fn note_data(&mut self, bytes: usize) {
        self.unjudged_bytes += bytes as u64;
    }

    /// Call this whenever the body of the response is pending. It wakes `cx` when the request may count as waiting.
    pub fn note_pending(&mut self, cx: &mut Context<'_>) {
        if let Phase::Active(time) = self.phase {
            self.phase = Phase::Pending(Box::pin(sleep(time)));
        }
        while let Phase::Pending(timer) = &mut self.phase
            && timer.poll_unpin(cx).is_ready()
        {
            let bytes = std::mem::take(&mut self.unjudged_bytes);
            let earned = Duration::from_millis(bytes.saturating_mul(1000) / TRANSFER_RATE_MIN);
            let now = Instant::now();
            if earned >= WAITING_AFTER && self.endless_at.is_none_or(|time| now < time) {
                timer.as_mut().reset(now + earned.min(TRANSFER_PAUSE_MAX));
                continue;
            }
            self.phase = Phase::Waiting;
            self.ticket.load.waiting.fetch_add(1, Relaxed);
            self.ticket.load.announcer.wake();
        }
    }

    fn end_waiting(&self) {
        self.ticket.load.waiting.fetch_sub(1, Relaxed);
        self.ticket.load.announcer.wake();
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        if matches!(self.phase, Phase::Waiting) {
            self.end_waiting();
        }
        if self.ticket.open.fetch_sub(1, Relaxed) == 1 {
            self.ticket.changed.notify_one();
        }
    }
}
