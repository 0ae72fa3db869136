//! Admits the connections of an HTTP port, and their requests.
//!
//! A port accepts more connections than its limit, so that it can always answer: with its health, or with a refusal.
//! At the limit, the connection that has been idle longest closes in favour of a new one.
//!
//! An HTTP/2 client queues the requests beyond its connection's limit, where no response can reach them. A connection
//! that stays full is only reported: GOAWAY would fail the queued requests of a client that does not resend them.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use qmesh::{
    Failure, NodeRef,
    limit::{Limiter, Slot, Slots},
};
use tokio::{
    sync::{Notify, OnceCell},
    time::{sleep, timeout},
};

use crate::{budget::Budget, descriptors::OpenFiles};

/// Time without a request after which a connection gives way. Closing a busier one could lose its next request.
const IDLE_MIN: Duration = Duration::from_millis(500);
/// Time for a refused client to get its response, before its connection closes.
const REFUSED_GRACE: Duration = Duration::from_millis(100);
/// Time without a new request after which a full HTTP/2 connection is reported.
const FULL_REPORTED_AFTER: Duration = Duration::from_secs(1);
/// Connections that a port accepts beyond its limit and its waiters, to refuse them or to report its health.
const SPARE_CONNECTIONS: usize = 1024;

/// The limits of one port.
#[derive(Debug)]
pub struct Gate {
    connections: Slots,
    files: Arc<OpenFiles>,
    requests_per_connection: Limiter,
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
    /// Creates the gate of a port. All gates of a node also share its open files.
    #[must_use]
    pub fn new(node: &NodeRef, connections: Slots, requests_per_connection: Limiter) -> Arc<Self> {
        Arc::new(Self { connections, files: OpenFiles::of(node), requests_per_connection })
    }

    /// The limit for the port's accept loop.
    #[must_use]
    pub const fn accepted_max(&self) -> usize {
        self.connections.max().saturating_add(Slots::WAITERS_MAX + SPARE_CONNECTIONS)
    }

    /// The concurrent streams to announce in HTTP/2.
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
            changed: Notify::new(),
        })
    }
}

impl Ticket {
    /// Marks the connection as busy.
    #[must_use]
    pub fn begin_request(self: &Arc<Self>, is_http2: bool) -> OpenRequest {
        let was_idle = self.open.fetch_add(1, Relaxed) == 0;
        self.begun.fetch_add(1, Relaxed);
        self.is_http2.store(is_http2, Relaxed);
        if was_idle || self.is_full() {
            self.changed.notify_one();
        }
        OpenRequest { ticket: Arc::clone(self) }
    }

    /// Whether the connection may be served without a call of [`admit`](Self::admit).
    #[must_use]
    pub fn is_admitted(&self) -> bool {
        self.places.initialized()
    }

    /// Waits for a place. Cancel safe.
    ///
    /// # Errors
    /// A limit is reached, and has been reported.
    pub async fn admit(&self) -> Result<(), Failure> {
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
        self.is_http2.load(Relaxed) && self.open.load(Relaxed) >= self.gate.requests_per_connection.max()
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

impl Drop for OpenRequest {
    fn drop(&mut self) {
        if self.ticket.open.fetch_sub(1, Relaxed) == 1 {
            self.ticket.changed.notify_one();
        }
    }
}
