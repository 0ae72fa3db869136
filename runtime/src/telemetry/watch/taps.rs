//! Taps, which capture individual calls for a control client, as `qmesh tap` shows them.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use parking_lot::{Mutex, RwLock};
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use crate::{
    call::{Failure, Reason},
    report::{Tap, TapQuery, Tapped},
    telemetry::{names::Status, watch::LEASE},
};

/// Maximum services tapped concurrently on a node. A further tap is *not executed: overloaded*.
const TAPS_MAX: usize = 8;
/// Maximum calls that a tap buffers between queries. When the buffer is full, the oldest call is dropped and
/// counts as missed.
const TAPPED_MAX: usize = 1024;
/// Maximum calls per second that a tap captures. Further calls count as missed.
const TAPPED_PER_SECOND: u32 = 200;
/// Maximum calls with arguments in one reply, to limit the reply's size. The next reply has the rest.
const WITH_PAYLOADS_MAX: u32 = 256;
/// Maximum time that a tap query waits for a call. After it, the reply is empty.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The taps of a node.
#[derive(Debug, Default)]
pub(super) struct Taps(RwLock<Vec<Arc<ServiceTap>>>);

/// The tap of one service, or of all services.
#[derive(Debug)]
pub(super) struct ServiceTap {
    /// The name of the tapped service. Empty if all services are tapped.
    service: String,
    /// Whether it captures only failed calls. They count towards its limit when they end.
    only_failed: bool,
    buffer: Mutex<TapBuffer>,
    new_call: Notify,
}

#[derive(Debug)]
struct TapBuffer {
    /// When the tap expires, unless another query extends it.
    until: Instant,
    /// When the capture of arguments expires, unless another query requests them.
    payloads_until: Instant,
    calls: VecDeque<Tapped>,
    /// The sequence number of the last call, whether or not it was captured.
    last: u64,
    captured: PerSecond,
    /// The calls whose arguments a tap of failed calls has serialized before it knew their result.
    serialized: PerSecond,
}

/// Counts calls up to [`TAPPED_PER_SECOND`].
#[derive(Debug)]
struct PerSecond {
    window_start: Instant,
    calls_in_window: u32,
}

impl PerSecond {
    const fn new(now: Instant) -> Self {
        Self { window_start: now, calls_in_window: 0 }
    }

    fn try_count(&mut self, now: Instant) -> bool {
        if now.saturating_duration_since(self.window_start) >= Duration::from_secs(1) {
            *self = Self::new(now);
        }
        let has_room = self.calls_in_window < TAPPED_PER_SECOND;
        self.calls_in_window += u32::from(has_room);
        has_room
    }
}

impl Taps {
    /// The taps that apply to a call of `service`.
    pub(super) fn of(&self, service: &str, now: Instant) -> Vec<Arc<ServiceTap>> {
        let service_taps = self.0.read();
        let admitting_taps = service_taps.iter().filter(|service_tap| {
            service_tap.applies_to(service) && (service_tap.only_failed || service_tap.try_admit(now))
        });
        admitting_taps.cloned().collect()
    }

    /// Opens a tap on a service or extends its lease, and returns its new calls. Waits if there is none yet.
    pub(super) async fn wait(&self, query: &TapQuery) -> Result<Tap, Failure> {
        let now = Instant::now();
        let service_tap = self.open(query, now)?;
        let until = now + Duration::from_millis(query.wait_ms).min(WAIT_MAX);
        loop {
            let new_call = service_tap.new_call.notified();
            let tap = service_tap.read(query);
            if !tap.calls.is_empty() || timeout_at(until, new_call).await.is_err() {
                return Ok(tap);
            }
        }
    }

    fn open(&self, query: &TapQuery, now: Instant) -> Result<Arc<ServiceTap>, Failure> {
        let mut service_taps = self.0.write();
        service_taps
            .retain(|service_tap| service_tap.answers(query) || service_tap.buffer.lock().until > now);
        let known = service_taps.iter().find(|service_tap| service_tap.answers(query)).cloned();
        let service_tap = match known {
            Some(known) => known,
            None if service_taps.len() >= TAPS_MAX => {
                let detail = format!("{TAPS_MAX} other services are already being tapped on this node");
                return Err(Failure::not_executed(Reason::Overloaded, detail));
            }
            None => {
                let service_tap = Arc::new(ServiceTap::new(query, now));
                service_taps.push(Arc::clone(&service_tap));
                service_tap
            }
        };
        let mut buffer = service_tap.buffer.lock();
        buffer.until = now + LEASE;
        if query.payload {
            buffer.payloads_until = now + LEASE;
        }
        drop(buffer);
        Ok(service_tap)
    }

    pub(super) fn clear(&self) {
        self.0.write().clear();
    }
}

impl ServiceTap {
    fn new(query: &TapQuery, now: Instant) -> Self {
        let calls = VecDeque::new();
        let buffer = TapBuffer {
            until: now,
            payloads_until: now,
            calls,
            last: 0,
            captured: PerSecond::new(now),
            serialized: PerSecond::new(now),
        };
        let (service, only_failed) = (query.service.clone(), query.only_failed);
        Self { service, only_failed, buffer: Mutex::new(buffer), new_call: Notify::new() }
    }

    fn answers(&self, query: &TapQuery) -> bool {
        self.service == query.service && self.only_failed == query.only_failed
    }

    pub(super) fn shows_payloads(&self, now: Instant) -> bool {
        self.buffer.lock().payloads_until > now
    }

    /// Whether the arguments of one more call may be serialized. Other taps have limited their calls already.
    pub(super) fn admits_payload(&self, now: Instant) -> bool {
        !self.only_failed || self.buffer.lock().serialized.try_count(now)
    }

    fn applies_to(&self, service: &str) -> bool {
        self.service.is_empty() || self.service == service
    }

    /// Whether the limit per second allows one more call. If not, the call is missed.
    fn try_admit(&self, now: Instant) -> bool {
        let mut buffer = self.buffer.lock();
        let is_admitted = buffer.captured.try_count(now);
        if !is_admitted {
            buffer.last += 1;
        }
        is_admitted
    }

    /// Adds a call that has ended, if the tap selects it.
    pub(super) fn push(&self, call: Tapped) {
        if self.only_failed && (call.status == Status::Ok.code() || !self.try_admit(Instant::now())) {
            return;
        }
        let mut buffer = self.buffer.lock();
        buffer.last += 1;
        let seq = buffer.last;
        if buffer.calls.len() >= TAPPED_MAX {
            buffer.calls.pop_front();
        }
        buffer.calls.push_back(Tapped { seq, ..call });
        drop(buffer);
        self.new_call.notify_waiters();
    }

    fn read(&self, query: &TapQuery) -> Tap {
        let TapQuery { after, payload, .. } = *query;
        let max = if payload { query.max.min(WITH_PAYLOADS_MAX) } else { query.max };
        let buffer = self.buffer.lock();
        // Restart from the beginning if `after` is beyond this tap's sequence numbers, because it then comes
        // from an earlier tap.
        let after = if after > buffer.last { 0 } else { after };
        let newer = buffer.calls.iter().filter(|call| call.seq > after);
        let newer = newer.take(usize::try_from(max).unwrap_or(usize::MAX)).cloned();
        // Remove the arguments unless this reader requested them. They may have been captured for another
        // reader.
        let strip_payload = |call: Tapped| {
            if payload { call } else { Tapped { payload: None, payload_missing: None, ..call } }
        };
        let calls: Vec<_> = newer.map(strip_payload).collect();
        let is_truncated = calls.len() < buffer.calls.iter().filter(|call| call.seq > after).count();
        let next = if is_truncated { calls.last().map_or(after, |last| last.seq) } else { buffer.last };
        // A new reader has missed nothing.
        let calls_seen = if after == 0 { 0 } else { next.saturating_sub(after) };
        Tap { missed: calls_seen.saturating_sub(calls.len() as u64), calls, next }
    }
}
