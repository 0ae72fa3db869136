//! The output buffer of a NATS client, and the subscriptions that write to it.

use std::{
    io::{self, Write as _},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::{Mutex, MutexGuard};
use tokio::{
    io::{AsyncWrite, AsyncWriteExt as _},
    sync::Notify,
};

use crate::topics::{Message, Parts, Sink};

/// Maximum bytes buffered for a client. Beyond it, the client is disconnected as a slow consumer.
const UNWRITTEN_BYTES_MAX: usize = 32 << 20;

/// The output buffer of one client.
#[derive(Default)]
pub(super) struct Output {
    state: Mutex<State>,
    has_data: Notify,
    has_overflowed: AtomicBool,
    /// Notified when the client has become a slow consumer.
    pub(super) overflowed: Notify,
    /// Notified when a subscription has reached its message limit.
    pub(super) exhausted: Notify,
}

#[derive(Default)]
struct State {
    bytes: Vec<u8>,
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
    /// Locks the state, or returns `None` if the output is closed or has overflowed.
    fn lock_if_writable(&self) -> Option<MutexGuard<'_, State>> {
        let state = self.state.lock();
        if state.bytes.len() > UNWRITTEN_BYTES_MAX && !self.has_overflowed.swap(true, Relaxed) {
            self.overflowed.notify_one();
        }
        if self.has_overflowed.load(Relaxed) || state.is_closed {
            return None;
        }
        if state.bytes.is_empty() {
            self.has_data.notify_one();
        }
        Some(state)
    }

    pub(super) fn line(&self, line: &str) {
        if let Some(mut state) = self.lock_if_writable() {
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
        }
        reason.into_iter().for_each(|reason| put_line(&mut state.bytes, format_args!("-ERR '{reason}'")));
        state.is_closed = true;
        self.has_data.notify_one();
    }

    /// Writes buffered bytes to the stream until the output is closed.
    pub(super) async fn write_to(&self, mut stream: impl AsyncWrite + Unpin) -> io::Result<()> {
        loop {
            self.has_data.notified().await;
            let (bytes, is_closed) = {
                let mut state = self.state.lock();
                (std::mem::take(&mut state.bytes), state.is_closed)
            };
            stream.write_all(&bytes).await?;
            if is_closed {
                return stream.shutdown().await;
            }
            stream.flush().await?;
        }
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
        // Count the message under the lock, so that no message follows the `PONG` after an `UNSUB`.
        let Some(mut state) = self.output.lock_if_writable().filter(|_| !self.is_exhausted()) else {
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
