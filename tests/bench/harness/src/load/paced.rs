//! Calls in an open loop. Calls are due at fixed intervals, regardless of earlier responses.
//!
//! Latency counts from the time at which a call was due. A stall therefore shows in every call that it
//! delays, which avoids coordinated omission.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::Result;
use bytes::Bytes;
use hdrhistogram::Histogram;
use tokio::{sync::Semaphore, task::JoinSet, time::Instant};

use super::{
    calls::{Window, call, histogram, nanoseconds},
    timer::Timer,
};
use crate::{scenarios::Scenario, system::Client};

/// The shortest sleep of the pacer. Without it, the pacer would occupy a core at high rates.
const SLEEP_MIN: Duration = Duration::from_micros(20);

/// The results for the calls that were due within the window. Times are in nanoseconds.
pub(crate) struct Paced {
    /// From the time at which a call was due until its response.
    pub(crate) latencies: Histogram<u64>,
    /// From the time at which a call was due until it started.
    pub(crate) start_delays: Histogram<u64>,
    /// The number of calls that also started within the window.
    pub(crate) started: u64,
}

/// The schedule, which the pacer and the callers share.
struct Schedule {
    /// The time at which the first call is due.
    first: Instant,
    interval: Duration,
    /// The total number of calls.
    calls: u32,
    /// One permit for each call that is due and has not started.
    due: Semaphore,
    /// The index of the next call to start.
    next: AtomicU32,
}

/// The times of one call.
struct Timing {
    due: Instant,
    started: Instant,
    ended: Instant,
}

/// Makes a call every `interval`, from now until the window ends, and waits for all responses. If all of the
/// scenario's callers are busy, a call waits for the next free one.
pub(crate) async fn open_loop(
    client: &impl Client,
    scenario: &Scenario,
    interval: Duration,
    window: Window,
) -> Result<Paced> {
    let first = Instant::now();
    let calls = (window.end - first).as_nanos().div_ceil(interval.as_nanos()).try_into()?;
    let schedule = Arc::new(Schedule { first, interval, calls, due: Semaphore::new(0), next: 0.into() });
    let payload = Bytes::from(vec![0x5a; scenario.payload_bytes]);
    let (mut callers, runtime) = (JoinSet::new(), client.task_runtime());
    for _ in 0..scenario.callers {
        callers.spawn_on(schedule.clone().call_when_due(client.clone(), payload.clone()), &runtime);
    }
    runtime.spawn(schedule.pace(scenario.callers)).await??;
    let mut paced = Paced { latencies: histogram()?, start_delays: histogram()?, started: 0 };
    // Wait for all callers first, so that this work delays no call.
    for timings in callers.join_all().await {
        for timing in timings?.iter().filter(|timing| timing.due >= window.begin) {
            paced.latencies.saturating_record(nanoseconds(timing.ended - timing.due));
            paced.start_delays.saturating_record(nanoseconds(timing.started - timing.due));
            paced.started += u64::from(timing.started < window.end);
        }
    }
    Ok(paced)
}

// === impl Schedule ===

impl Schedule {
    /// Releases each call when it is due.
    async fn pace(self: Arc<Self>, callers: usize) -> Result<()> {
        let (mut timer, mut released) = (Timer::new()?, 0);
        while released < self.calls {
            timer.sleep((self.due_at(released) - Instant::now()).max(SLEEP_MIN)).await?;
            let due = u32::try_from(self.first.elapsed().as_nanos() / self.interval.as_nanos() + 1)?;
            let due = due.min(self.calls);
            self.due.add_permits((due - released) as usize);
            released = due;
        }
        // Each caller needs one more permit to find that no calls are left.
        self.due.add_permits(callers);
        Ok(())
    }

    async fn call_when_due(self: Arc<Self>, mut client: impl Client, payload: Bytes) -> Result<Vec<Timing>> {
        let mut timings = Vec::new();
        loop {
            self.due.acquire().await?.forget();
            let index = self.next.fetch_add(1, Relaxed);
            if index >= self.calls {
                return Ok(timings);
            }
            let started = Instant::now();
            call(&mut client, &payload).await?;
            timings.push(Timing { due: self.due_at(index), started, ended: Instant::now() });
        }
    }

    fn due_at(&self, index: u32) -> Instant {
        self.first + self.interval * index
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep_until;

    use super::*;
    use crate::scenarios;

    const MILLISECOND: Duration = Duration::from_millis(1);

    /// Responds to no call before this time, and immediately afterwards.
    #[derive(Clone)]
    struct StalledUntil(Instant);

    impl Client for StalledUntil {
        async fn call(&mut self, payload: Bytes) -> Result<Bytes> {
            if Instant::now() < self.0 {
                sleep_until(self.0).await;
            }
            Ok(payload)
        }
    }

    /// One caller makes a call every millisecond for 200 ms. The server stalls for the first `stall`.
    async fn with_stall(stall: Duration) -> Paced {
        let begin = Instant::now() + 200 * MILLISECOND;
        let window = Window { begin, end: begin + 200 * MILLISECOND };
        let scenario = scenarios::find("orders-1").unwrap();
        open_loop(&StalledUntil(begin + stall), scenario, MILLISECOND, window).await.unwrap()
    }

    #[tokio::test]
    async fn a_stall_shows_in_every_call_that_it_delays() {
        let paced = with_stall(150 * MILLISECOND).await;
        assert_eq!(paced.latencies.len(), 200);
        // A closed loop would see one slow call. Here, half of the calls were due 50 ms or more before the
        // stall ended.
        assert!(paced.latencies.value_at_quantile(0.5) >= nanoseconds(48 * MILLISECOND));
    }

    #[tokio::test]
    async fn calls_that_start_after_the_window_have_a_latency_but_miss_the_rate() {
        let paced = with_stall(250 * MILLISECOND).await;
        assert_eq!((paced.latencies.len(), paced.started), (200, 0));
        assert!(paced.start_delays.min() >= nanoseconds(49 * MILLISECOND));
    }
}
