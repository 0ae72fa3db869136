//! `clock.Clock`: returns the time of its node.

use std::time::Duration;

use jiff::Timestamp;
use qmesh::{Context, Describe, Receiver, Server, stream};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

/// Returns the time of the node that answers, and how long the service has run.
#[qmesh::service(name = "clock.Clock")]
pub trait Clock {
    /// The time now.
    #[idempotent]
    async fn now(&self, cx: &Context) -> Reading;

    /// How long the service has run since its start, or since its last restart, in milliseconds.
    #[idempotent]
    async fn uptime_ms(&self) -> u64;

    /// Waits for `millis` milliseconds, and then returns the time. Use it to try deadlines and
    /// shutdowns.
    #[idempotent]
    async fn wait(&self, cx: &Context, millis: u64) -> Reading;

    /// Sends the time now and then every `every_ms` milliseconds (at least 1). The stream ends after
    /// `count` times. Without a `count`, it ends when the node drains.
    async fn ticks(&self, cx: &Context, every_ms: u64, count: Option<u64>) -> Receiver<Reading>;
}

/// The time of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Describe)]
#[non_exhaustive]
pub struct Reading {
    /// The time in UTC, to the millisecond: `2025-01-31T12:00:00.000Z`.
    pub utc: String,
    /// The time in milliseconds since 1970.
    pub unix_ms: i64,
    /// The name of the node whose clock it is.
    pub node: String,
}

/// Returns the service, for a node to serve.
pub fn server() -> Server<ClockContract, impl Clock> {
    ClockServer::new(|| ClockService { started_at: Instant::now() }).version(qmesh_ingress::BUILT_IN_VERSION)
}

struct ClockService {
    /// When the service started, or was last restarted.
    started_at: Instant,
}

// === impl ClockService ===

impl Clock for ClockService {
    async fn now(&self, cx: &Context) -> Reading {
        Reading::at(Timestamp::now(), cx.node())
    }

    async fn uptime_ms(&self) -> u64 {
        u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    async fn wait(&self, cx: &Context, millis: u64) -> Reading {
        sleep(Duration::from_millis(millis)).await;
        self.now(cx).await
    }

    async fn ticks(&self, cx: &Context, every_ms: u64, count: Option<u64>) -> Receiver<Reading> {
        let mut timer = interval(Duration::from_millis(every_ms.max(1)));
        // A slow receiver misses ticks instead of getting late ones.
        timer.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let (sender, ticks) = stream(1);
        let (node, draining) = (cx.node().to_owned(), cx.draining());
        cx.spawn_named("streams", async move {
            // With a count, the caller gets all ticks. Without one, the stream may end when the node
            // drains.
            let stop = async {
                match count {
                    None => draining.await,
                    Some(_) => std::future::pending().await,
                }
            };
            tokio::pin!(stop);
            for _ in 0..count.unwrap_or(u64::MAX) {
                tokio::select! {
                    _ = timer.tick() => {}
                    () = &mut stop => break,
                    () = sender.closed() => return,
                }
                if sender.send(Reading::at(Timestamp::now(), &node)).await.is_err() {
                    return;
                }
            }
            sender.finish();
        });
        ticks
    }
}

// === impl Reading ===

impl Reading {
    fn at(time: Timestamp, node: &str) -> Self {
        Self { utc: format!("{time:.3}"), unix_ms: time.as_millisecond(), node: node.to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_reading_is_stable() {
        let time = Timestamp::from_millisecond(1_738_324_800_000).unwrap();
        let reading = Reading::at(time, "lobby");
        assert_eq!(reading.utc, "2025-01-31T12:00:00.000Z");
        assert_eq!((reading.unix_ms, reading.node.as_str()), (1_738_324_800_000, "lobby"));
    }
}
