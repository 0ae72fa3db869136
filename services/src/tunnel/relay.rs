//! Relays between a socket and the two streams of a call. The tunnel is transparent to the client and server:
//! each direction closes independently, and resets propagate.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use qmesh::{Failure, Reason, Receiver, Sender};
use tokio::time::{sleep, timeout};

use crate::tunnel::{
    End,
    ledger::Account,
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

/// Why a connection ended before both directions did.
enum Broken {
    /// The connection at this end was reset.
    Here,
    /// The other end aborted, with its reason if it gave one.
    There(Option<Failure>),
    HalfOpen,
}

/// Passes bytes on in both directions until both have ended, or the connection is broken at either end.
pub(super) async fn join(socket: Socket, streams: Streams, side: Side, account: &Account) -> End {
    let broken = {
        let is_reset = AtomicBool::new(false);
        let reading = read(&socket, streams.to, side, account, &is_reset);
        let writing = write(&socket, streams.from, side, account);
        tokio::pin!(reading, writing);
        tokio::select! {
            biased;
            ended = &mut writing => match ended {
                Ok(()) => tokio::select! {
                    biased;
                    ended = &mut reading => ended,
                    () = idle_timeout(account) => Err(Broken::HalfOpen),
                },
                Err(Broken::Here) => {
                    is_reset.store(true, Relaxed);
                    let _either_way = timeout(CLOSE_GRACE, reading).await;
                    Err(Broken::Here)
                }
                broken => broken,
            },
            ended = &mut reading => match ended {
                Ok(()) => tokio::select! {
                    biased;
                    ended = &mut writing => ended,
                    // The read side is closed, so a read can no longer report a reset.
                    () = socket.was_reset() => Err(Broken::Here),
                    () = idle_timeout(account) => Err(Broken::HalfOpen),
                },
                broken @ Err(Broken::There(_)) => {
                    let _either_way = timeout(CLOSE_GRACE, writing).await;
                    broken
                }
                broken => broken,
            },
        }
    };
    match (broken, side) {
        (Ok(()), _) => {
            socket.finish();
            End::Finished
        }
        (Err(Broken::Here), Side::Client) => End::ClientReset,
        (Err(Broken::Here), Side::Server) => End::ServerReset,
        (Err(Broken::HalfOpen), _) => End::HalfOpen,
        (Err(Broken::There(why)), _) => match (why.map(|why| why.reason()), side) {
            // The end whose connection is reset drops its streams.
            (None | Some(Reason::Cancelled), Side::Client) => End::ServerReset,
            (None | Some(Reason::Cancelled), Side::Server) => End::ClientReset,
            (Some(_), _) => End::Cut,
        },
    }
}

/// Forwards data from the socket. Once a write has set `is_reset`, reads return EOF instead of an error.
async fn read(
    socket: &Socket,
    to: Sender<Bytes>,
    side: Side,
    account: &Account,
    is_reset: &AtomicBool,
) -> Result<(), Broken> {
    let mut buffer = ReadBuffer::new();
    loop {
        let read = tokio::select! {
            biased;
            read = socket.read(&mut buffer) => read,
            () = to.closed() => return Err(Broken::There(None)),
        };
        let Some(bytes) = read.map_err(|_reset| Broken::Here)? else { break };
        account.count(side, bytes.len());
        to.send(bytes).await.map_err(|why| Broken::There(Some(why)))?;
    }
    if is_reset.load(Relaxed) {
        return Err(Broken::Here);
    }
    to.finish();
    Ok(())
}

/// Writes what the other end sends.
async fn write(
    socket: &Socket,
    mut from: Receiver<Bytes>,
    side: Side,
    account: &Account,
) -> Result<(), Broken> {
    while let Some(bytes) = from.recv().await.map_err(|why| Broken::There(Some(why)))? {
        socket.write_all(&bytes).await.map_err(|_reset| Broken::Here)?;
        account.count(side.other(), bytes.len());
    }
    socket.end_writing().map_err(|_reset| Broken::Here)
}

/// Resolves when the connection has carried nothing for [`HALF_OPEN_MAX`].
async fn idle_timeout(account: &Account) {
    let (mut carried, mut looks) = (account.carried(), 0);
    while looks < IDLE_CHECKS {
        sleep(HALF_OPEN_MAX / IDLE_CHECKS).await;
        let now = account.carried();
        looks = if now == carried { looks + 1 } else { 0 };
        carried = now;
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
