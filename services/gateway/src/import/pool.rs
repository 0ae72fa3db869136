//! The connections to one gRPC server. A call uses the first connection that has a free stream.

use std::{io, sync::Arc, time::Duration};

use parking_lot::Mutex;
use qmesh::limit::{Limit, Limiter};
use tokio::{sync::Notify, time::timeout};

use super::connection::{Connection, Dialer, Slot};

/// Maximum streams on the first connection. Each further connection has four times as many streams, with
/// smaller windows, so that a few streams are fast and many streams use little memory.
const FIRST_STREAMS_MAX: u32 = 16;
/// Maximum streams on any connection.
const STREAMS_MAX: u32 = 512;
/// Maximum time that a call waits for a connection or a free stream. It is then *not executed*.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(5);

/// A bounded set of connections. A connection that has received GOAWAY leaves the set, and stays open until
/// its last call finishes.
#[derive(Debug, Default)]
pub(super) struct Pool {
    connections: Mutex<Vec<Option<Arc<Connection>>>>,
    /// Orders the calls that found no free stream. Only the holder opens a connection or awaits `vacancy`.
    queue: tokio::sync::Mutex<()>,
    vacancy: Arc<Notify>,
    has_one_connection: bool,
}

/// An error from reserving a stream.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReserveError {
    #[error("all streams of {0} connections are in use")]
    Full(usize),
    #[error("no connection in time")]
    TimedOut,
    #[error(transparent)]
    Connect(#[from] io::Error),
}

impl Pool {
    pub(super) fn of_one_connection() -> Self {
        Self { has_one_connection: true, ..Self::default() }
    }

    /// Whether a call would have to wait for the end of another.
    pub(super) fn is_full(&self, dialer: &Dialer) -> bool {
        let is_full = |entry: &Option<Arc<Connection>>| entry.as_ref().is_some_and(|open| open.is_full());
        let connections = self.connections.lock();
        connections.len() >= self.connections_max(dialer) && connections.iter().all(is_full)
    }

    /// Reserves a stream, and opens a connection if necessary. Cancel safe.
    pub(super) async fn reserve(&self, dialer: &Dialer) -> Result<Slot, ReserveError> {
        if let Some(slot) = self.try_reserve() {
            return Ok(slot);
        }
        match timeout(RESERVE_TIMEOUT, self.wait_for_slot(dialer)).await {
            Ok(reserved) => Ok(reserved?),
            Err(_late) if self.vacant_index(dialer).is_some() => Err(ReserveError::TimedOut),
            Err(_late) => Err(ReserveError::Full(self.connections.lock().len())),
        }
    }

    /// Whether any connection accepts calls.
    pub(super) fn is_connected(&self) -> bool {
        self.connections.lock().iter().flatten().any(|connection| !connection.is_closed())
    }

    /// Closes the idle connections, except for the first.
    pub(super) fn shrink(&self) {
        for entry in self.connections.lock().iter_mut().skip(1) {
            entry.take_if(|connection| connection.is_idle());
        }
    }

    /// Makes the next call reconnect. Calls in flight keep their connection.
    pub(super) fn clear(&self) {
        self.connections.lock().fill(None);
        self.vacancy.notify_one();
    }

    fn try_reserve(&self) -> Option<Slot> {
        self.connections.lock().iter_mut().find_map(|entry| {
            entry.take_if(|connection| connection.is_closed());
            entry.as_ref().filter(|connection| !connection.is_full()).map(Slot::on)
        })
    }

    async fn wait_for_slot(&self, dialer: &Dialer) -> io::Result<Slot> {
        let _turn = self.queue.lock().await;
        loop {
            if let Some(slot) = self.try_reserve() {
                return Ok(slot);
            }
            if let Some(index) = self.vacant_index(dialer) {
                let opening = Box::pin(dialer.open(self.streams_max(index), Arc::clone(&self.vacancy)));
                let connection = Arc::new(opening.await?);
                let slot = Slot::on(&connection);
                self.connections.lock()[index] = Some(connection);
                return Ok(slot);
            }
            self.vacancy.notified().await;
        }
    }

    fn connections_max(&self, dialer: &Dialer) -> usize {
        if self.has_one_connection {
            return 1;
        }
        dialer.limiter.get().map_or(const { Limit::ImportConnections.default_max() }, Limiter::max)
    }

    /// Finds a place for a connection, or adds one within the limit.
    fn vacant_index(&self, dialer: &Dialer) -> Option<usize> {
        let max = self.connections_max(dialer);
        let mut connections = self.connections.lock();
        if connections.len() < max && connections.iter().all(Option::is_some) {
            connections.push(None);
        }
        connections.iter().position(Option::is_none)
    }

    /// The number of streams for a new connection. More than the server allows would only shrink the windows.
    fn streams_max(&self, index: usize) -> u32 {
        let own = (0..index).fold(FIRST_STREAMS_MAX, |streams, _| (4 * streams).min(STREAMS_MAX));
        let allowed = self.connections.lock().iter().flatten().map(|open| open.server_limit()).max();
        allowed.and_then(|allowed| u32::try_from(allowed).ok()).map_or(own, |allowed| allowed.clamp(1, own))
    }
}
