//! The output buffer of a NATS client, and the subscriptions that write to it.

use std::{
    io::{self, Write as _},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::{Mutex, MutexGuard};
use qmesh_ingress::budget::{Account, Reservation};
use tokio::{
    io::{AsyncWrite, AsyncWriteExt as _},
    sync::Notify,
};

use crate::topics::{Message, Parts, Sink};

/// Maximum bytes buffered for a client. Beyond it, or if the node's memory budget is exhausted, the client is
/// disconnected as a slow consumer.
const UNWRITTEN_BYTES_MAX: usize = 32 << 20;
/// Upper limit on the bytes of a line apart from its variable parts.
const LINE_OVERHEAD_BYTES: usize = 64;

/// The output buffer of one client.
pub(super) struct Output {
    state: Mutex<State>,
    has_data: Notify,
    has_overflowed: AtomicBool,
    /// Notified when the client has become a slow consumer.
    pub(super) overflowed: Notify,
    /// Notified when a subscription has reached its message limit.
    pub(super) exhausted: Notify,
}

struct State {
    bytes: Vec<u8>,
    /// The memory for the capacity of `bytes`.
    reservation: Reservation,
    account: Account,
    /// The ids of the subscriptions that have reached their message limit.
    exhausted: Vec<String>,
    is_closed: bool,
}

/// A subscription of a client.
pub(super) struct SubscriptionSink {
    pub(super) output: Arc<Output>,
    pub(super) sid: String,
    pub(super) supports_headers: bool,
    /// The tag that identifies messages published by this client, if the client does not want to receive
    /// them.
    pub(super) excluded_origin: Option<u64>,
    pub(super) delivered: AtomicU64,
    /// The subscription ends after this many messages.
    pub(super) max_messages: AtomicU64,
}

impl Output {
    pub(super) fn new(account: Account) -> Self {
        let reservation = account.clone().into_reservation();
        Self {
            state: Mutex::new(State {
                bytes: Vec::new(),
                reservation,
                account,
                exhausted: Vec::new(),
                is_closed: false,
            }),
            has_data: Notify::new(),
            has_overflowed: AtomicBool::new(false),
            overflowed: Notify::new(),
            exhausted: Notify::new(),
        }
    }

    /// Charges later output to another account.
    pub(super) fn charge_to(&self, account: Account) {
        let mut state = self.state.lock();
        if state.bytes.capacity() == 0 {
            state.reservation = account.clone().into_reservation();
        }
        state.account = account;
    }

    /// Locks the state, with room for a line that has `bytes` of variable parts. Returns `None` if the output is
    /// closed or has overflowed.
    fn lock_if_writable(&self, bytes: usize) -> Option<MutexGuard<'_, State>> {
        let mut state = self.state.lock();
        if self.has_overflowed.load(Relaxed) || state.is_closed {
            return None;
        }
        if state.bytes.len() > UNWRITTEN_BYTES_MAX || !state.make_room(bytes + LINE_OVERHEAD_BYTES) {
            self.has_overflowed.store(true, Relaxed);
            self.overflowed.notify_one();
            return None;
        }
        if state.bytes.is_empty() {
            self.has_data.notify_one();
        }
        Some(state)
    }

    pub(super) fn line(&self, line: &str) {
        if let Some(mut state) = self.lock_if_writable(line.len()) {
            put_line(&mut state.bytes, format_args!("{line}"));
        }
    }

    /// Reports a rejected command. The message always starts like a permissions error, because the Go and
    /// Python clients close permanently after any other error.
    pub(super) fn refuse(&self, what: &str, why: &str) {
        let text = format!("{what}: {why}").replace(|one: char| one.is_control() || one == '\'', "");
        self.line(&format!("-ERR 'Permissions Violation for {text}'"));
    }

    /// Returns the ids of the subscriptions that have reached their message limit since the previous call.
    pub(super) fn take_exhausted(&self) -> Vec<String> {
        std::mem::take(&mut self.state.lock().exhausted)
    }

    /// Closes the output. If there is a `reason`, it is appended as a final `-ERR` line.
    pub(super) fn end(&self, reason: Option<impl std::fmt::Display>) {
        let mut state = self.state.lock();
        if self.has_overflowed.load(Relaxed) {
            // Drop the backlog. The buffer holds only whole messages, so the stream stays well formed.
            state.bytes = Vec::new();
            state.reservation.release();
        }
        reason.into_iter().for_each(|reason| put_line(&mut state.bytes, format_args!("-ERR '{reason}'")));
        state.is_closed = true;
        self.has_data.notify_one();
    }

    /// Writes buffered bytes to the stream until the output is closed.
    pub(super) async fn write_to(&self, mut stream: impl AsyncWrite + Unpin) -> io::Result<()> {
        loop {
            self.has_data.notified().await;
            let (bytes, _reservation, is_closed) = {
                let mut state = self.state.lock();
                let empty = state.account.clone().into_reservation();
                (
                    std::mem::take(&mut state.bytes),
                    std::mem::replace(&mut state.reservation, empty),
                    state.is_closed,
                )
            };
            stream.write_all(&bytes).await?;
            if is_closed {
                return stream.shutdown().await;
            }
            stream.flush().await?;
        }
    }
}

impl State {
    /// Grows the buffer so that `more` bytes fit. Returns false if the memory budget does not allow it.
    fn make_room(&mut self, more: usize) -> bool {
        let (needed, capacity) = (self.bytes.len() + more, self.bytes.capacity());
        if needed <= capacity {
            return true;
        }
        let capacity = (2 * capacity).min(UNWRITTEN_BYTES_MAX).max(needed);
        self.reservation
            .resize(capacity)
            .map(|()| self.bytes.reserve_exact(capacity - self.bytes.len()))
            .is_ok()
    }
}

fn put_line(bytes: &mut Vec<u8>, line: std::fmt::Arguments<'_>) {
    write!(bytes, "{line}\r\n").expect("writing to a Vec cannot fail");
}

impl SubscriptionSink {
    pub(super) fn is_exhausted(&self) -> bool {
        self.delivered.load(Relaxed) >= self.max_messages.load(Relaxed)
    }

    /// Writes a message, unless the subscription has reached its message limit or the output is closed.
    /// Returns whether it was written.
    pub(super) fn send(&self, Parts { topic, reply_to, headers, payload }: Parts<'_>) -> bool {
        let headers = if self.supports_headers { headers } else { &[] };
        let (sid, space, bytes) =
            (&self.sid, if reply_to.is_empty() { "" } else { " " }, headers.len() + payload.len());
        let line_bytes = topic.len() + sid.len() + reply_to.len() + bytes;
        // Count the message under the lock, so that no message follows the `PONG` after an `UNSUB`.
        let Some(mut state) = self.output.lock_if_writable(line_bytes).filter(|_| !self.is_exhausted())
        else {
            return false;
        };
        self.delivered.fetch_add(1, Relaxed);
        if self.is_exhausted() {
            state.exhausted.push(sid.clone());
            self.output.exhausted.notify_one();
        }
        let out = &mut state.bytes;
        if headers.is_empty() {
            put_line(out, format_args!("MSG {topic} {sid}{space}{reply_to} {bytes}"));
        } else {
            put_line(out, format_args!("HMSG {topic} {sid}{space}{reply_to} {} {bytes}", headers.len()));
        }
        for piece in [headers, payload, b"\r\n"] {
            out.extend_from_slice(piece);
        }
        true
    }

    /// Limits the subscription to this many messages in total. Returns whether the limit is already reached.
    pub(super) fn limit(&self, max_messages: u64) -> bool {
        let _blocks_deliveries = self.output.state.lock();
        self.max_messages.store(max_messages, Relaxed);
        self.is_exhausted()
    }
}

// === impl SubscriptionSink ===

impl Sink for Arc<SubscriptionSink> {
    fn wants(&self, origin: u64) -> bool {
        self.excluded_origin != Some(origin)
            && !self.is_exhausted()
            && !self.output.has_overflowed.load(Relaxed)
    }

    fn take(&self, message: &Message) -> bool {
        self.send(message.parts())
    }
}
