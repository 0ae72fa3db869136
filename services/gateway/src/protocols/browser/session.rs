//! The gateway's side of a client session, as a sans-I/O state machine: it takes frames and the time, and
//! produces frames and commands.
//!
//! Each side counts the call frames that it receives (the *counted frames*), and buffers the frames that it
//! sends until they are acknowledged. After a reconnect, each side reports its count, and the other side
//! retransmits the missing frames. Every frame therefore arrives exactly once and in order, and reconnects
//! are invisible to calls. Streams use credit-based flow control: *credit* is the number of bytes that a
//! sender may still send.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use tokio::time::Instant;

use super::frame::{Call, Incoming, Outgoing};

/// Time during which a disconnected session can be resumed. Afterwards its calls are cancelled, and the
/// client reports their outcome as *unknown*.
pub(super) const PARKED_TIME_MAX: Duration = Duration::from_secs(60);
/// Ping interval. The gateway pings because proxies drop idle connections and hidden tabs have throttled
/// timers.
pub(super) const PING_INTERVAL: Duration = Duration::from_secs(15);
/// Idle time after which a client's connection is considered lost.
const SILENCE_MAX: Duration = Duration::from_secs(45);
/// Assumed minimum throughput. A ping queues behind earlier frames, so the idle timeout grows by the time
/// needed to send the unacknowledged bytes at this rate.
const SLOW_BYTES_PER_SECOND: usize = 8 * 1024;
/// Maximum unacknowledged bytes before a session's streams pause.
const BACKLOG_BYTES_MAX: usize = 1024 * 1024;
/// The credit of each stream that a client sends.
const UPLOAD_BYTES_MAX: u64 = 256 * 1024;
/// Fixed overhead charged per item or frame, so that empty items are also limited.
const OVERHEAD_BYTES: usize = 64;
/// Time after a call's deadline at which the session fails it. The mesh normally fails it first, with a more
/// precise outcome.
const DEADLINE_GRACE: Duration = Duration::from_millis(200);

/// The state of a session.
#[derive(Debug)]
pub(super) struct Session {
    connection: ConnectionState,
    /// The attempt number in the hello of the newest connection.
    attempt: u64,
    calls: BTreeMap<u64, OpenCall>,
    /// A call counts until the client has acknowledged its last frame. The client queues further calls.
    calls_max: usize,
    /// The highest call id that the client has used.
    last_id: u64,
    /// Number of counted frames received.
    received: u64,
    is_ack_due: bool,
    is_ping_due: bool,
    backlog: Backlog,
}

#[derive(Clone, Copy, Debug)]
enum ConnectionState {
    Connected {
        last_activity: Instant,
        last_ping: Instant,
    },
    /// Disconnected, and waiting for the client to resume the session.
    Parked {
        since: Instant,
    },
}

/// A call in flight.
#[derive(Debug)]
struct OpenCall {
    deadline: Option<Instant>,
    /// Remaining credit of the response stream. The last item may overdraw it.
    credit: i64,
    upload: Option<Upload>,
}

#[derive(Debug)]
struct Upload {
    items: VecDeque<Bytes>,
    /// The client's remaining credit. The last item may overdraw it.
    credit: i64,
    /// Credit for the items that the service has consumed since the last grant.
    ungranted_credit: u64,
    has_ended: bool,
}

/// The counted frames that the client has not acknowledged.
#[derive(Debug, Default)]
struct Backlog {
    frames: VecDeque<UnackedFrame>,
    /// How many frames came before `frames`.
    acknowledged: u64,
    /// Number of `frames` written to the current connection.
    written: usize,
    bytes: usize,
    /// The number of `frames` that are the last frame of their call.
    final_frames: usize,
}

#[derive(Debug)]
struct UnackedFrame {
    frame: Bytes,
    is_last: bool,
}

/// A command for the driver, caused by a frame.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Command {
    Begin(Box<Call>),
    /// The driver must drop the call and [`end`](Session::end) it.
    Cancel(u64),
}

/// A timer event for the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TimerEvent {
    /// A call's deadline has passed. The driver must drop the call and [`end`](Session::end) it.
    Deadline(u64),
    /// The client is unresponsive. The driver must drop the connection and [`park`](Session::park) the
    /// session.
    Unresponsive,
    /// The client did not reconnect in time. The session has expired.
    Expiry,
}

/// The next item or the end of a client's stream.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum UploadEvent {
    Item(Bytes),
    End,
}

/// How a call ends.
#[derive(Debug)]
pub(super) enum CallResult {
    /// The method returned this value.
    Answer(Bytes),
    /// The service's stream is complete.
    Complete,
    Failed(Bytes),
}

/// A protocol violation by the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Violation {
    #[error("the id of a call has to be greater than all earlier ids")]
    OldId,
    #[error("a frame names a call that has not begun")]
    UnknownId,
    #[error("the session has more calls than its welcome allows")]
    TooManyCalls,
    #[error("a frame belongs to a stream that the call does not have, or that has ended")]
    NoStream,
    #[error("an item came without credit")]
    NoCredit,
    #[error("the count of received frames is less than before, or more than were sent")]
    WrongCount,
    #[error("a newer connection of the client has taken over the session")]
    OldAttempt,
}

fn cost(bytes: &Bytes) -> usize {
    bytes.len() + OVERHEAD_BYTES
}

// === impl Session ===

impl Session {
    /// A new session on its first connection.
    pub(super) fn new(attempt: u64, calls_max: usize, now: Instant) -> Self {
        Self {
            connection: ConnectionState::Connected { last_activity: now, last_ping: now },
            attempt,
            calls: BTreeMap::new(),
            calls_max,
            last_id: 0,
            received: 0,
            is_ack_due: false,
            is_ping_due: false,
            backlog: Backlog::default(),
        }
    }

    /// Resumes the session on a new connection. `received` is the number of counted frames that the client
    /// has received. The driver must stop reading the old connection. On error, the session is unchanged.
    pub(super) fn resume(&mut self, attempt: u64, received: u64, now: Instant) -> Result<(), Violation> {
        if attempt <= self.attempt {
            return Err(Violation::OldAttempt);
        }
        self.backlog.acknowledge(received, self.backlog.frames.len())?;
        self.backlog.written = 0;
        self.attempt = attempt;
        self.connection = ConnectionState::Connected { last_activity: now, last_ping: now };
        (self.is_ack_due, self.is_ping_due) = (false, false);
        Ok(())
    }

    /// Records that the connection is lost. The calls continue.
    pub(super) fn park(&mut self, now: Instant) {
        self.connection = ConnectionState::Parked { since: now };
    }

    /// Returns the number of counted frames received.
    pub(super) fn received(&self) -> u64 {
        self.received
    }

    /// The bytes of the frames and items that the session holds.
    pub(super) fn held_bytes(&self) -> usize {
        let uploads = self.calls.values().filter_map(|call| call.upload.as_ref());
        // The buffered bytes are the upload window, minus the client's remaining credit and the consumed
        // bytes that have not been granted again.
        let buffered = |upload: &Upload| {
            let buffered =
                UPLOAD_BYTES_MAX.saturating_sub_signed(upload.credit).saturating_sub(upload.ungranted_credit);
            usize::try_from(buffered).unwrap_or(usize::MAX)
        };
        self.backlog.bytes + uploads.map(buffered).sum::<usize>()
    }

    /// Records activity from the client.
    pub(super) fn record_activity(&mut self, now: Instant) {
        if let ConnectionState::Connected { last_activity, .. } = &mut self.connection {
            *last_activity = now;
        }
    }

    /// Handles a client frame. An error is fatal to the session.
    pub(super) fn receive(&mut self, frame: Incoming, now: Instant) -> Result<Option<Command>, Violation> {
        self.record_activity(now);
        self.is_ack_due |= !matches!(frame, Incoming::Ack { .. });
        self.received += u64::from(!matches!(frame, Incoming::Ack { .. } | Incoming::Ping));
        match frame {
            Incoming::Ping => {}
            Incoming::Ack { received } => self.backlog.acknowledge(received, self.backlog.written)?,
            Incoming::Call(call) => {
                self.begin(&call, now)?;
                return Ok(Some(Command::Begin(call)));
            }
            Incoming::Cancel { id } => return Ok(self.call(id)?.map(|_| Command::Cancel(id))),
            Incoming::Credit { id, bytes } => {
                if let Some(call) = self.call(id)? {
                    call.credit = call.credit.saturating_add_unsigned(bytes);
                }
            }
            Incoming::Item { id, value } => {
                if let Some(upload) = self.upload(id)? {
                    if upload.credit <= 0 {
                        return Err(Violation::NoCredit);
                    }
                    upload.credit = upload.credit.saturating_sub_unsigned(cost(&value) as u64);
                    upload.items.push_back(value);
                }
            }
            Incoming::End { id } => {
                if let Some(upload) = self.upload(id)? {
                    upload.has_ended = true;
                }
            }
        }
        Ok(None)
    }

    /// Takes the next item, or the end, of the client's stream for the service, and grants the client credit
    /// for the item.
    pub(super) fn take_upload(&mut self, id: u64) -> Option<UploadEvent> {
        let upload = self.calls.get_mut(&id)?.upload.as_mut()?;
        let item = upload.items.pop_front();
        upload.ungranted_credit += item.as_ref().map_or(0, cost) as u64;
        if !upload.has_ended && upload.ungranted_credit >= UPLOAD_BYTES_MAX / 2 && self.backlog.has_capacity()
        {
            let bytes = std::mem::take(&mut upload.ungranted_credit);
            upload.credit = upload.credit.saturating_add_unsigned(bytes);
            self.backlog.push(&Outgoing::Credit { id, bytes }, false);
        }
        item.map(UploadEvent::Item).or_else(|| upload.has_ended.then_some(UploadEvent::End))
    }

    /// Notifies the client that the service responded with a stream.
    pub(super) fn open(&mut self, id: u64) {
        if self.calls.contains_key(&id) {
            self.backlog.push(&Outgoing::Open { id }, false);
        }
    }

    /// Whether the driver may wait for one more item of the service's stream.
    pub(super) fn wants_item(&self, id: u64) -> bool {
        self.backlog.has_capacity() && self.calls.get(&id).is_some_and(|call| call.credit > 0)
    }

    /// Sends an item of the service's stream.
    pub(super) fn item(&mut self, id: u64, value: Bytes) {
        if let Some(call) = self.calls.get_mut(&id) {
            call.credit = call.credit.saturating_sub_unsigned(cost(&value) as u64);
            self.backlog.push(&Outgoing::Item { id, value }, false);
        }
    }

    /// Ends a call. Does nothing if the call has already ended.
    pub(super) fn end(&mut self, id: u64, result: CallResult) {
        if self.calls.remove(&id).is_some() {
            let frame = match result {
                CallResult::Answer(value) => Outgoing::Answer { id, value },
                CallResult::Complete => Outgoing::End { id },
                CallResult::Failed(error) => Outgoing::Failed { id, error },
            };
            self.backlog.push(&frame, true);
        }
    }

    /// The next frame to write to the connection.
    pub(super) fn next_frame(&mut self) -> Option<Bytes> {
        if std::mem::take(&mut self.is_ack_due) {
            return Some(Outgoing::Ack { received: self.received }.encode());
        }
        if std::mem::take(&mut self.is_ping_due) {
            return Some(Outgoing::Ping.encode());
        }
        let frame = self.backlog.frames.get(self.backlog.written)?.frame.clone();
        self.backlog.written += 1;
        Some(frame)
    }

    /// Returns the next time at which to call [`tick`](Self::tick).
    pub(super) fn wake_at(&self) -> Instant {
        let connection = match self.connection {
            ConnectionState::Connected { last_activity, last_ping } => {
                (last_activity + self.idle_timeout()).min(last_ping + PING_INTERVAL)
            }
            ConnectionState::Parked { since } => since + PARKED_TIME_MAX,
        };
        self.calls.values().filter_map(|call| call.deadline).fold(connection, Instant::min)
    }

    /// Returns one expired timer event.
    pub(super) fn tick(&mut self, now: Instant) -> Option<TimerEvent> {
        let idle_timeout = self.idle_timeout();
        match &mut self.connection {
            ConnectionState::Parked { since } if now >= *since + PARKED_TIME_MAX => {
                return Some(TimerEvent::Expiry);
            }
            ConnectionState::Connected { last_activity, .. } if now >= *last_activity + idle_timeout => {
                return Some(TimerEvent::Unresponsive);
            }
            ConnectionState::Connected { last_ping, .. } if now >= *last_ping + PING_INTERVAL => {
                *last_ping = now;
                self.is_ping_due = true;
            }
            ConnectionState::Parked { .. } | ConnectionState::Connected { .. } => {}
        }
        let expired =
            self.calls.iter().find(|(_, call)| call.deadline.is_some_and(|deadline| now >= deadline));
        expired.map(|(id, _)| TimerEvent::Deadline(*id))
    }

    /// Whether the client has to hold back further calls.
    pub(super) fn is_full(&self) -> bool {
        self.calls.len() >= self.calls_max
    }

    /// The client's current idle timeout.
    fn idle_timeout(&self) -> Duration {
        SILENCE_MAX + Duration::from_secs((self.backlog.bytes / SLOW_BYTES_PER_SECOND) as u64)
    }

    fn begin(&mut self, call: &Call, now: Instant) -> Result<(), Violation> {
        if call.id <= self.last_id {
            return Err(Violation::OldId);
        }
        if self.calls.len() + self.backlog.final_frames >= self.calls_max {
            return Err(Violation::TooManyCalls);
        }
        self.last_id = call.id;
        let upload = || Upload {
            items: VecDeque::new(),
            credit: 0,
            ungranted_credit: UPLOAD_BYTES_MAX,
            has_ended: false,
        };
        let open = OpenCall {
            deadline: call.timeout.and_then(|time| now.checked_add(time.saturating_add(DEADLINE_GRACE))),
            credit: 0_i64.saturating_add_unsigned(call.credit),
            upload: call.upload.then(upload),
        };
        self.calls.insert(call.id, open);
        Ok(())
    }

    /// Returns the call, or `None` if it has finished: client frames may race with the gateway's last frame.
    fn call(&mut self, id: u64) -> Result<Option<&mut OpenCall>, Violation> {
        if id > self.last_id { Err(Violation::UnknownId) } else { Ok(self.calls.get_mut(&id)) }
    }

    fn upload(&mut self, id: u64) -> Result<Option<&mut Upload>, Violation> {
        let Some(call) = self.call(id)? else { return Ok(None) };
        call.upload.as_mut().filter(|upload| !upload.has_ended).map(Some).ok_or(Violation::NoStream)
    }
}

// === impl Backlog ===

impl Backlog {
    fn has_capacity(&self) -> bool {
        self.bytes < BACKLOG_BYTES_MAX
    }

    fn push(&mut self, frame: &Outgoing, is_last: bool) {
        let frame = frame.encode();
        self.bytes += cost(&frame);
        self.final_frames += usize::from(is_last);
        self.frames.push_back(UnackedFrame { frame, is_last });
    }

    /// Drops the frames that the client has acknowledged. `received` is the client's total count of received
    /// frames. `sent` is the number of entries in `frames` that may have reached the client, and
    /// acknowledging more than that is a violation.
    fn acknowledge(&mut self, received: u64, sent: usize) -> Result<(), Violation> {
        let count = received.checked_sub(self.acknowledged).and_then(|count| usize::try_from(count).ok());
        let count = count.filter(|count| *count <= sent).ok_or(Violation::WrongCount)?;
        for unacked in self.frames.drain(..count) {
            self.bytes -= cost(&unacked.frame);
            self.final_frames -= usize::from(unacked.is_last);
        }
        self.acknowledged = received;
        self.written = self.written.saturating_sub(count);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
