//! Tests the stream window on paths with simulated ping times.

use super::*;

const MICROSECOND: Duration = Duration::from_micros(1);

/// A stream that writes as much as allowed, alongside continuous calls.
struct Path {
    window: StreamWindow,
    now: Instant,
    call_arrivals: u64,
}

impl Path {
    fn with_calls() -> Self {
        let mut path = Self { window: StreamWindow::default(), now: Instant::now(), call_arrivals: 0 };
        assert_eq!(path.allowance(), WriteAllowance::Unpaced, "a single call does not start pacing");
        path
    }

    fn allowance(&mut self) -> WriteAllowance {
        self.call_arrivals += 1;
        self.window.allowance(self.call_arrivals, self.now)
    }

    /// Fills the window, and answers its pings after `delay(bytes in flight)`. Returns the bytes in flight.
    fn round(&mut self, delay: impl Fn(u64) -> Duration) -> u64 {
        let (mut written, mut pings) = (0, Vec::new());
        while let WriteAllowance::Bytes(bytes) = self.allowance() {
            written += bytes;
            pings.extend(self.window.wrote(bytes, self.now));
        }
        self.now += delay(written);
        for ping in pings {
            self.window.answered(ping, self.now);
        }
        written
    }
}

/// The ping time behind `bytes` queued bytes, on a path with a 200 µs round trip and 1 GB/s.
fn queueing(bytes: u64) -> Duration {
    200 * MICROSECOND + Duration::from_nanos(bytes)
}

#[tokio::test(start_paused = true)]
async fn streams_are_paced_only_while_calls_are_frequent() {
    let (mut window, mut now) = (StreamWindow::default(), Instant::now());
    for rounds in 0..5 {
        now += 2 * CALL_GAP_MAX;
        assert_eq!(window.allowance(rounds, now), WriteAllowance::Unpaced);
    }
    assert_eq!(window.allowance(5, now + CALL_GAP_MAX), WriteAllowance::Bytes(WINDOW_BYTES_MIN / 2));
    assert_eq!(window.allowance(5, now + 2 * CALL_GAP_MAX), WriteAllowance::Unpaced, "the calls have ended");
}

#[tokio::test(start_paused = true)]
async fn paced_streams_add_about_half_a_round_trip_of_delay_and_never_stall() {
    let mut path = Path::with_calls();
    let rounds: Vec<_> = (0..2000).map(|_| path.round(queueing)).collect();
    let (least, most) = (rounds.iter().min().unwrap(), rounds.iter().max().unwrap());
    assert!(*least >= WINDOW_BYTES_MIN, "{least}");
    assert!(queueing(*most) < 400 * MICROSECOND, "{most} bytes were in flight");
    let mean = rounds.iter().sum::<u64>() / 2000;
    assert!(mean > 80_000, "only {mean} bytes were in flight");
}

#[tokio::test(start_paused = true)]
async fn the_window_grows_to_its_limit_if_streams_add_no_delay() {
    let mut path = Path::with_calls();
    let most = (0..500).map(|_| path.round(|_| 200 * MICROSECOND)).max();
    assert_eq!(most, Some(WINDOW_BYTES_MAX));
}

#[tokio::test(start_paused = true)]
async fn pacing_is_suspended_on_a_high_latency_path() {
    let (mut path, round_trip) = (Path::with_calls(), 2 * ROUND_TRIP_MAX);
    let paced: Vec<_> = (0..PAUSE_ROUND_TRIPS + 10).map(|_| path.round(|_| round_trip) > 0).collect();
    assert_eq!(paced.iter().position(|is_paced| !is_paced), Some(PROBE_PINGS as usize / 2));
    assert_eq!(paced.iter().filter(|is_paced| !**is_paced).take(PAUSE_ROUND_TRIPS as usize).count(), 500);
    assert!(paced[PAUSE_ROUND_TRIPS as usize..].contains(&true), "the path is measured again");
}

#[tokio::test(start_paused = true)]
async fn a_blocked_stream_sends_a_ping_and_only_the_matching_pong_unblocks_it() {
    let mut path = Path::with_calls();
    // Simulate bytes that no ping covers, as a larger window would leave behind.
    path.window.written = WINDOW_BYTES_MIN;
    assert_eq!(path.allowance(), WriteAllowance::WaitUntil(path.now + CALL_GAP_MAX));
    let ping = path.window.ping_if_none(path.now).unwrap();
    assert_eq!(path.window.ping_if_none(path.now), None);
    for wrong in [0, ping + 1, u64::MAX] {
        path.window.answered(wrong, path.now);
        assert!(matches!(path.allowance(), WriteAllowance::WaitUntil(_)));
    }
    path.window.answered(ping, path.now);
    assert!(matches!(path.allowance(), WriteAllowance::Bytes(_)));
}
