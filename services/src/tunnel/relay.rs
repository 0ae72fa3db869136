//! Joins a connection with the two streams of a call, so that the client and the server at the far ends
//! see what they would see without a tunnel: each direction ends by itself, and a reset is a reset.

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

/// How many chunks wait between a connection and its stream. With the one that is being sent, a direction
/// holds 256 KiB at most, besides the window of its channel.
pub(super) const CHUNKS: usize = 2;

/// Idle timeout of a half-closed connection. After it, the connection is reset.
const HALF_OPEN_MAX: Duration = Duration::from_secs(60 * 60);
/// How often it is looked at in this time.
const LOOKS: u32 = 60;
/// How long what was sent before a reset may take to pass. A server may answer and close while its client
/// still sends.
const CLOSE_GRACE: Duration = Duration::from_secs(1);

/// Which end of the tunnel a connection is at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Client,
    Server,
}

/// The stream to the other end of the tunnel, and the one from there.
#[derive(Debug)]
pub(super) struct Streams {
    pub(super) to: Sender<Bytes>,
    pub(super) from: Receiver<Bytes>,
}

/// Why a connection ended before both directions did.
enum Broken {
    /// The connection at this end was reset.
    Here,
    /// The other end gave up, and said why.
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
                    () = stands_still(account) => Err(Broken::HalfOpen),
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
                    // No read tells any more.
                    () = socket.was_reset() => Err(Broken::Here),
                    () = stands_still(account) => Err(Broken::HalfOpen),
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
            // Whoever resets a connection drops its streams.
            (None | Some(Reason::Cancelled), Side::Client) => End::ServerReset,
            (None | Some(Reason::Cancelled), Side::Server) => End::ClientReset,
            (Some(_), _) => End::Cut,
        },
    }
}

/// Passes on what the connection brings. After a write has found that it `is_reset`, reads report no
/// error any more, but an end.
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
async fn stands_still(account: &Account) {
    let (mut carried, mut looks) = (account.carried(), 0);
    while looks < LOOKS {
        sleep(HALF_OPEN_MAX / LOOKS).await;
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
