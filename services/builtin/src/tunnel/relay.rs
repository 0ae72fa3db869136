//! Relays between a socket and the two streams of a call. The tunnel is transparent to the client and server:
//! each direction closes independently, and resets propagate.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use qmesh::{Failure, Reason, Receiver, Sender, outside::io_task};
use qmesh_ingress::budget::{Account, STALLED_STREAM_BYTES};
use tokio::time::{sleep, timeout};

use crate::tunnel::{
    End,
    ledger::ConnectionStats,
    socket::{ReadBuffer, Socket},
};

/// The number of chunks buffered between a connection and its stream. Including the chunk being sent, a
/// direction holds at most 256 KiB, plus its channel's window.
pub(super) const CHUNKS: usize = 2;

/// Idle timeout of a half-closed connection. After it, the connection is reset.
const HALF_OPEN_MAX: Duration = Duration::from_secs(60 * 60);
/// How many times a half-closed connection is checked within that timeout.
const IDLE_CHECKS: u32 = 60;
/// Time allowed for forwarding data sent before a reset. A server may reply and close while its client is
/// still sending.
const CLOSE_GRACE: Duration = Duration::from_secs(1);

/// Which end of the tunnel a connection is at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Client,
    Server,
}

/// The streams to and from the other end of the tunnel.
#[derive(Debug)]
pub(super) struct Streams {
    pub(super) to: Sender<Bytes>,
    pub(super) from: Receiver<Bytes>,
}

/// The state that the two directions share.
struct Relay<'a> {
    socket: &'a Socket,
    side: Side,
    stats: &'a ConnectionStats,
    account: Account,
}

/// Why a connection ended before both directions did.
enum Abort {
    /// The connection at this end was reset.
    Local,
    /// The other end aborted, with its reason if it gave one.
    Remote(Option<Failure>),
    HalfOpen,
    /// A direction has stalled, and its backlog does not fit into the node's memory budget.
    OutOfMemory,
}

/// Relays bytes in both directions until both have finished, or either end aborts the connection, and records
/// the end in `stats`. `account` is charged for the backlog of a blocked direction.
pub(super) async fn join(
    socket: Socket,
    streams: Streams,
    side: Side,
    stats: ConnectionStats,
    account: Account,
) {
    // As I/O tasks, all readable connections run before the session sends, so their chunks share a packet.
    let relaying = async move { (run(socket, streams, side, &stats, account).await, stats) };
    let (end, stats) = io_task(relaying).await;
    stats.close(end);
}

async fn run(socket: Socket, streams: Streams, side: Side, stats: &ConnectionStats, account: Account) -> End {
    let outcome = {
        let is_reset = AtomicBool::new(false);
        let relay = Relay { socket: &socket, side, stats, account: account.lasting() };
        let (reading, writing) = (relay.read(streams.to, &is_reset), relay.write(streams.from));
        tokio::pin!(reading, writing);
        tokio::select! {
            biased;
            result = &mut writing => match result {
                Ok(()) => tokio::select! {
                    biased;
                    result = &mut reading => result,
                    () = idle_timeout(stats) => Err(Abort::HalfOpen),
                },
                Err(Abort::Local) => {
                    is_reset.store(true, Relaxed);
                    let _flushed_or_timed_out = timeout(CLOSE_GRACE, reading).await;
                    Err(Abort::Local)
                }
                outcome => outcome,
            },
            result = &mut reading => match result {
                Ok(()) => tokio::select! {
                    biased;
                    result = &mut writing => result,
                    // The read side is closed, so a read can no longer report a reset.
                    () = socket.was_reset() => Err(Abort::Local),
                    () = idle_timeout(stats) => Err(Abort::HalfOpen),
                },
                outcome @ Err(Abort::Remote(_)) => {
                    let _flushed_or_timed_out = timeout(CLOSE_GRACE, writing).await;
                    outcome
                }
                outcome => outcome,
            },
        }
    };
    match (outcome, side) {
        (Ok(()), _) => {
            socket.finish();
            End::Finished
        }
        (Err(Abort::Local), Side::Client) => End::ClientReset,
        (Err(Abort::Local), Side::Server) => End::ServerReset,
        (Err(Abort::HalfOpen), _) => End::HalfOpen,
        (Err(Abort::OutOfMemory), _) => End::Cut,
        (Err(Abort::Remote(why)), _) => match (why.map(|why| why.reason()), side) {
            // When the socket at the other end is reset, that end drops its streams, which cancels them.
            (None | Some(Reason::Cancelled), Side::Client) => End::ServerReset,
            (None | Some(Reason::Cancelled), Side::Server) => End::ClientReset,
            (Some(_), _) => End::Cut,
        },
    }
}

impl Relay<'_> {
    /// Forwards data from the socket to the other end. If a failed write has set `is_reset`, EOF is treated as a
    /// reset, since the write consumed the socket's error.
    async fn read(&self, to: Sender<Bytes>, is_reset: &AtomicBool) -> Result<(), Abort> {
        let mut buffer = ReadBuffer::new();
        loop {
            let read = tokio::select! {
                biased;
                read = self.socket.read(&mut buffer) => read,
                () = to.closed() => return Err(Abort::Remote(None)),
            };
            let Some(bytes) = read.map_err(|_reset| Abort::Local)? else { break };
            self.stats.count(self.side, bytes.len());
            self.charge_backlog(to.send(bytes)).await?.map_err(|why| Abort::Remote(Some(why)))?;
        }
        if is_reset.load(Relaxed) {
            return Err(Abort::Local);
        }
        to.finish();
        Ok(())
    }

    /// Forwards data from the other end to the socket.
    async fn write(&self, mut from: Receiver<Bytes>) -> Result<(), Abort> {
        while let Some(bytes) = from.recv().await.map_err(|why| Abort::Remote(Some(why)))? {
            self.charge_backlog(self.socket.write_all(&bytes)).await?.map_err(|_reset| Abort::Local)?;
            self.stats.count(self.side.other(), bytes.len());
        }
        self.socket.end_writing().map_err(|_reset| Abort::Local)
    }

    async fn charge_backlog<F: Future>(&self, write: F) -> Result<F::Output, Abort> {
        self.account.while_blocked(STALLED_STREAM_BYTES, write).await.or(Err(Abort::OutOfMemory))
    }
}

/// Resolves when the connection has carried nothing for [`HALF_OPEN_MAX`].
async fn idle_timeout(stats: &ConnectionStats) {
    let (mut total_bytes, mut idle_checks) = (stats.total_bytes(), 0);
    while idle_checks < IDLE_CHECKS {
        sleep(HALF_OPEN_MAX / IDLE_CHECKS).await;
        let now = stats.total_bytes();
        idle_checks = if now == total_bytes { idle_checks + 1 } else { 0 };
        total_bytes = now;
    }
}

// === impl Side ===

impl Side {
    const fn other(self) -> Self {
        match self {
            Self::Client => Self::Server,
            Self::Server => Self::Client,
        }
    }
}
