//! A closed-loop load generator.

use std::time::Duration;

use anyhow::Result;
use tokio::{task::JoinSet, time::Instant};

const WARM_UP: Duration = Duration::from_secs(2);
const MEASURED: Duration = Duration::from_secs(3);

/// One caller of a system under test.
pub(crate) trait Caller: Send + 'static {
    /// Makes one durable change.
    fn call(&mut self, key: usize) -> impl Future<Output = Result<()>> + Send;
}

/// Returns the calls per second of concurrent callers that cycle through `keys` keys.
pub(crate) async fn rate<C: Caller>(
    callers: usize,
    keys: usize,
    connect: impl AsyncFn() -> Result<C>,
) -> Result<f64> {
    let mut connected = Vec::new();
    for _ in 0..callers {
        connected.push(connect().await?);
    }
    let (start, mut tasks) = (Instant::now() + WARM_UP, JoinSet::new());
    for (number, mut caller) in connected.into_iter().enumerate() {
        tasks.spawn(async move {
            let mut count = 0_u32;
            for key in (number..).step_by(callers) {
                caller.call(key % keys).await?;
                if start.elapsed() > MEASURED {
                    break;
                }
                count += u32::from(Instant::now() > start);
            }
            anyhow::Ok(count)
        });
    }
    Ok(f64::from(tasks.join_all().await.into_iter().sum::<Result<u32>>()?) / MEASURED.as_secs_f64())
}
