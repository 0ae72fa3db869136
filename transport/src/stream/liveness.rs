//! Decides when to ping a peer, and when to declare it dead. Sans-I/O: the caller passes in the time.

use std::time::Duration;

use tokio::time::Instant;

use super::StreamConfig;

/// How many keep-alive intervals pass before the round-trip time of a busy session is measured again.
const INTERVALS_PER_MEASUREMENT: u32 = 10;
/// A check of a session on one host that runs later than this shows that the host is overloaded.
const LATE: Duration = Duration::from_millis(40);
/// A late check suspends the idle timeout for this multiple of its delay, and at most for one more timeout.
const GRACE_FACTOR: u32 = 20;
/// Late checks extend an idle timeout to at most this multiple.
const TIMEOUT_FACTOR_MAX: u32 = 8;

#[derive(Debug)]
pub(super) struct Liveness {
    idle_timeout: Duration,
    keep_alive: Duration,
    /// Whether to ping the peer while the session is idle. On one host the OS reports a process exit
    /// immediately, so a check for a hung peer is only needed while a response is due.
    pings_when_idle: bool,
    /// The time since which nothing has been received from the peer.
    silent_since: Instant,
    /// Whether we have sent anything since `silent_since`, so that a response is due.
    is_response_due: bool,
    /// Whether we have pinged the peer since `silent_since`.
    has_pinged: bool,
    last_ping_at: Instant,
    /// The peer is not declared dead before this time, because it shares an overloaded host with this node.
    grace_until: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    /// Ping the peer, and check again at this time.
    Ping(Instant),
    /// Check again at this time.
    Wait(Instant),
    /// Suspend checks until something is sent.
    Suspend,
    /// The peer is unresponsive: declare it dead.
    Silent,
}

// === impl Liveness ===

impl Liveness {
    pub(super) fn new(config: &StreamConfig, pings_when_idle: bool, now: Instant) -> Self {
        Self {
            idle_timeout: config.idle_timeout,
            // A local session loses no pings, so one is enough. Probes usually arrive before it is due.
            keep_alive: if pings_when_idle { config.keep_alive } else { config.idle_timeout / 2 },
            pings_when_idle,
            silent_since: now,
            is_response_due: false,
            has_pinged: false,
            last_ping_at: now,
            grace_until: now,
        }
    }

    pub(super) const fn record_received(&mut self, now: Instant) {
        self.silent_since = now;
        self.is_response_due = false;
        self.has_pinged = false;
    }

    /// Records that something was sent. If checks were suspended, the idle timeout starts now.
    pub(super) const fn record_sent(&mut self, now: Instant, was_suspended: bool) {
        if was_suspended {
            self.silent_since = now;
        }
        self.is_response_due = true;
    }

    /// The time of the first check.
    pub(super) fn first_check(&self) -> Instant {
        self.silent_since + self.keep_alive
    }

    /// Records by how much a check is late. A peer on the same host waits for the same CPUs. Closing its
    /// session would only add a handshake to the load.
    pub(super) fn record_delay(&mut self, late: Duration, now: Instant) {
        if !self.pings_when_idle && late > LATE {
            let grace = late.saturating_mul(GRACE_FACTOR).min(self.idle_timeout);
            self.grace_until = self.grace_until.max(now + grace);
        }
    }

    pub(super) fn check(&mut self, now: Instant) -> Check {
        let silence = now.saturating_duration_since(self.silent_since);
        let latest = self.silent_since + self.idle_timeout * TIMEOUT_FACTOR_MAX;
        let deadline = self.grace_until.clamp(self.silent_since + self.idle_timeout, latest);
        if !self.pings_when_idle && !self.is_response_due {
            Check::Suspend
        } else if self.has_pinged && now >= deadline {
            Check::Silent
        } else if silence >= self.keep_alive
            || now >= self.last_ping_at + INTERVALS_PER_MEASUREMENT * self.keep_alive
        {
            self.last_ping_at = now;
            self.has_pinged = true;
            let next = now + self.keep_alive;
            // Even if this process was suspended past the deadline, give the peer time to respond.
            Check::Ping(if deadline > now { next.min(deadline) } else { next })
        } else {
            Check::Wait(self.silent_since + self.keep_alive)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn secs(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    fn liveness(pings_when_idle: bool, now: Instant) -> Liveness {
        let mut config = StreamConfig::lan();
        (config.idle_timeout, config.keep_alive) = (secs(10), secs(3));
        Liveness::new(&config, pings_when_idle, now)
    }

    #[test]
    fn a_silent_peer_is_pinged_and_then_declared_dead() {
        let start = Instant::now();
        let mut liveness = liveness(true, start);
        assert_eq!(liveness.first_check(), start + secs(3));
        assert_eq!(liveness.check(start + secs(3)), Check::Ping(start + secs(6)));
        assert_eq!(liveness.check(start + secs(6)), Check::Ping(start + secs(9)));
        assert_eq!(liveness.check(start + secs(9)), Check::Ping(start + secs(10)));
        assert_eq!(liveness.check(start + secs(10)), Check::Silent);
    }

    #[test]
    fn a_suspended_process_pings_before_it_times_out() {
        let start = Instant::now();
        let mut liveness = liveness(true, start);
        assert_eq!(liveness.check(start + secs(60)), Check::Ping(start + secs(63)));
        assert_eq!(liveness.check(start + secs(63)), Check::Silent);
    }

    #[test]
    fn a_busy_peer_is_pinged_occasionally() {
        let start = Instant::now();
        let mut liveness = liveness(true, start);
        let pinged = (1..=90).filter(|second| {
            let now = start + secs(*second);
            liveness.record_received(now - secs(1));
            matches!(liveness.check(now), Check::Ping(_))
        });
        assert_eq!(pinged.collect::<Vec<_>>(), [30, 60, 90]);
    }

    #[test]
    fn a_local_session_is_not_checked_until_a_response_is_due() {
        let start = Instant::now();
        let mut liveness = liveness(false, start);
        assert_eq!(liveness.check(start + secs(3)), Check::Suspend);
        let later = start + secs(1000);
        liveness.record_sent(later, true);
        assert_eq!(liveness.first_check(), later + secs(5));
        assert_eq!(liveness.check(later + secs(5)), Check::Ping(later + secs(10)));
        assert_eq!(liveness.check(later + secs(10)), Check::Silent);
        liveness.record_received(later + secs(10));
        assert_eq!(liveness.check(later + secs(13)), Check::Suspend);
    }

    #[test]
    fn late_checks_extend_the_timeout_on_one_host_up_to_a_limit() {
        let start = Instant::now();
        for (is_remote, timeout) in [(true, 10), (false, 80)] {
            let mut liveness = liveness(is_remote, start);
            liveness.record_sent(start, true);
            let silent_at = (5..100).find(|second| {
                liveness.record_delay(Duration::from_millis(100), start + secs(*second));
                liveness.check(start + secs(*second)) == Check::Silent
            });
            assert_eq!(silent_at, Some(timeout));
        }
    }
}
