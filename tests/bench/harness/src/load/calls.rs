//! Calls in a closed loop. Each caller waits for its response before it calls again.

use std::{sync::Arc, time::Duration};

use anyhow::{Result, ensure};
use bytes::Bytes;
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use tokio::{task::JoinSet, time::Instant};

use crate::{scenarios::Scenario, system::Client};

/// The upper limit of the histogram. Longer latencies are clamped to it.
const LATENCY_MAX: Duration = Duration::from_secs(60);
/// Number of latencies that a caller buffers before it locks the histogram.
const LATENCY_BUFFER_LEN: usize = 256;

/// The measurement interval. Earlier calls are warm-up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    pub(crate) begin: Instant,
    pub(crate) end: Instant,
}

/// Runs the callers of the scenario until the window ends. Returns the latencies of the calls that
/// ended within the window, in nanoseconds.
pub(crate) async fn closed_loop(
    client: &impl Client,
    scenario: &Scenario,
    window: Window,
) -> Result<Histogram<u64>> {
    let latencies = Arc::new(Mutex::new(histogram()?));
    let payload = Bytes::from(vec![0x5a; scenario.payload_bytes]);
    let mut callers = JoinSet::new();
    for _ in 0..scenario.callers {
        let caller =
            Caller { latencies: latencies.clone(), buffered: Vec::with_capacity(LATENCY_BUFFER_LEN) };
        callers
            .spawn_on(caller.call_until_end(client.clone(), payload.clone(), window), &client.task_runtime());
    }
    while let Some(ended) = callers.join_next().await {
        ended??;
    }
    Ok(latencies.lock().clone())
}

/// Makes one call, and checks its response.
pub(super) async fn call(client: &mut impl Client, payload: &Bytes) -> Result<()> {
    let response = client.call(payload.clone()).await?;
    ensure!(response.len() == payload.len(), "the response has the wrong length: {} bytes", response.len());
    Ok(())
}

/// Creates a histogram for latencies in nanoseconds.
pub(super) fn histogram() -> Result<Histogram<u64>> {
    Ok(Histogram::new_with_bounds(1, nanoseconds(LATENCY_MAX), 3)?)
}

pub(super) fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// One caller.
struct Caller {
    latencies: Arc<Mutex<Histogram<u64>>>,
    /// Latencies in nanoseconds that have not yet been added to the histogram.
    buffered: Vec<u64>,
}

// === impl Caller ===

impl Caller {
    async fn call_until_end(mut self, mut client: impl Client, payload: Bytes, window: Window) -> Result<()> {
        let mut started = Instant::now();
        loop {
            call(&mut client, &payload).await?;
            let ended = Instant::now();
            if ended >= window.end {
                self.flush();
                return Ok(());
            }
            if ended >= window.begin {
                self.record(ended - started);
            }
            started = ended;
        }
    }

    fn record(&mut self, latency: Duration) {
        self.buffered.push(nanoseconds(latency));
        if self.buffered.len() == LATENCY_BUFFER_LEN {
            self.flush();
        }
    }

    fn flush(&mut self) {
        let mut latencies = self.latencies.lock();
        for latency in self.buffered.drain(..) {
            latencies.saturating_record(latency);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenarios;

    /// Responds immediately. If `is_correct` is false, every response from the third onwards is truncated.
    #[derive(Clone)]
    struct Echo {
        calls: u32,
        is_correct: bool,
    }

    impl Client for Echo {
        async fn call(&mut self, payload: Bytes) -> Result<Bytes> {
            tokio::task::yield_now().await;
            self.calls += 1;
            Ok(if self.is_correct || self.calls < 3 { payload } else { payload.slice(1..) })
        }
    }

    fn window() -> Window {
        let begin = Instant::now() + Duration::from_millis(10);
        Window { begin, end: begin + Duration::from_millis(500) }
    }

    #[tokio::test]
    async fn a_closed_loop_counts_calls_that_end_in_the_window() {
        let scenario = scenarios::find("calls64").unwrap();
        let client = Echo { calls: 0, is_correct: true };
        assert!(!closed_loop(&client, scenario, window()).await.unwrap().is_empty());
        let over = Instant::now();
        let none = closed_loop(&client, scenario, Window { begin: over, end: over }).await.unwrap();
        assert!(none.is_empty());
    }

    #[tokio::test]
    async fn a_wrong_response_fails_the_loop() {
        let client = Echo { calls: 0, is_correct: false };
        assert!(closed_loop(&client, scenarios::find("latency").unwrap(), window()).await.is_err());
    }
}
