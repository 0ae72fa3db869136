//! What waits to be written to a client of NATS, and the subscriptions that add to it.

use std::{
    io::{self, Write as _},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncWrite, AsyncWriteExt as _},
    sync::Notify,
};

use crate::topics::{Message, Parts, Sink};

/// When more bytes wait for a client, it is a slow consumer, and is disconnected.
const UNWRITTEN_BYTES_MAX: usize = 32 << 20;

/// The bytes for one client.
#[derive(Default)]
pub(super) struct Output {
    state: Mutex<State>,
    filled: Notify,
    /// Notified when the client has become a slow consumer.
    pub(super) overflowed: Notify,
    /// Notified when a subscription has had its last message.
    pub(super) used_up: Notify,
}

#[derive(Default)]
struct State {
    bytes: Vec<u8>,
    has_overflowed: bool,
    is_last: bool,
}

/// A subscription of a client.
pub(super) struct Outlet {
    pub(super) output: Arc<Output>,
    pub(super) sid: String,
    pub(super) takes_headers: bool,
    /// The origin of the messages that the client does not want: its own.
    pub(super) not_from: Option<u64>,
    /// Whether a node has not confirmed the client's last subscription. A second for each would add up.
    pub(super) is_hurried: bool,
    pub(super) delivered: AtomicU64,
    /// The subscription ends after this many messages.
    pub(super) most: AtomicU64,
}

impl Output {
    /// Appends what `write` writes. Returns whether there was room.
    pub(super) fn push(&self, write: impl FnOnce(&mut Vec<u8>)) -> bool {
        let mut state = self.state.lock();
        if state.bytes.len() > UNWRITTEN_BYTES_MAX && !std::mem::replace(&mut state.has_overflowed, true) {
            self.overflowed.notify_one();
        }
        if state.has_overflowed || state.is_last {
            return false;
        }
        if state.bytes.is_empty() {
            self.filled.notify_one();
        }
        write(&mut state.bytes);
        true
    }

    pub(super) fn line(&self, line: &str) {
        self.push(|bytes| put_line(bytes, format_args!("{line}")));
    }

    /// Reports an error after which the connection goes on.
    pub(super) fn error(&self, text: &str) {
        self.line(&format!("-ERR '{text}'"));
    }

    /// Takes no further bytes but the reason, if there is one.
    pub(super) fn end(&self, reason: Option<impl std::fmt::Display>) {
        let mut state = self.state.lock();
        if state.has_overflowed {
            // Only whole messages are dropped.
            state.bytes = Vec::new();
        }
        reason.into_iter().for_each(|reason| put_line(&mut state.bytes, format_args!("-ERR '{reason}'")));
        state.is_last = true;
        self.filled.notify_one();
    }

    /// Writes until the last bytes are written.
    pub(super) async fn write_to(&self, mut stream: impl AsyncWrite + Unpin) -> io::Result<()> {
        loop {
            self.filled.notified().await;
            let (bytes, is_last) = {
                let mut state = self.state.lock();
                (std::mem::take(&mut state.bytes), state.is_last)
            };
            stream.write_all(&bytes).await?;
            if is_last {
                return stream.shutdown().await;
            }
            stream.flush().await?;
        }
    }
}

fn put_line(bytes: &mut Vec<u8>, line: std::fmt::Arguments<'_>) {
    write!(bytes, "{line}\r\n").expect("a vector takes all bytes");
}

impl Outlet {
    pub(super) fn is_used_up(&self) -> bool {
        self.delivered.load(Relaxed) >= self.most.load(Relaxed)
    }

    /// Writes a message, unless the subscription is used up. Returns whether it did.
    pub(super) fn send(&self, Parts { topic, reply_to, headers, payload }: Parts<'_>) -> bool {
        let headers = if self.takes_headers { headers } else { &[] };
        let (sid, space, bytes) =
            (&self.sid, if reply_to.is_empty() { "" } else { " " }, headers.len() + payload.len());
        let (number, most) = (self.delivered.fetch_add(1, Relaxed) + 1, self.most.load(Relaxed));
        if number == most {
            self.output.used_up.notify_one();
        }
        number <= most
            && self.output.push(|out| {
                if headers.is_empty() {
                    put_line(out, format_args!("MSG {topic} {sid}{space}{reply_to} {bytes}"));
                } else {
                    put_line(
                        out,
                        format_args!("HMSG {topic} {sid}{space}{reply_to} {} {bytes}", headers.len()),
                    );
                }
                for piece in [headers, payload, b"\r\n"] {
                    out.extend_from_slice(piece);
                }
            })
    }
}

// === impl Outlet ===

impl Sink for Arc<Outlet> {
    fn wants(&self, origin: u64) -> bool {
        self.not_from != Some(origin) && !self.is_used_up()
    }

    fn take(&self, message: &Message) -> bool {
        self.send(message.parts())
    }

    fn is_hurried(&self) -> bool {
        self.is_hurried
    }
}
