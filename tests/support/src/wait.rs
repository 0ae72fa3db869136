//! Polls a condition until it holds, in real or in virtual time.

use std::{future::ready, panic::Location, time::Duration};

use tokio::time::{sleep, timeout};

/// The interval between two checks of a condition in memory.
const SHORT_STEP: Duration = Duration::from_millis(1);
/// The interval between two checks that do I/O.
const LONG_STEP: Duration = Duration::from_millis(20);

/// Checks `holds` every `step` until it returns true.
///
/// # Panics
/// If that takes longer than `limit`. The message contains `what`.
pub async fn poll<F>(limit: Duration, step: Duration, what: &str, mut holds: impl FnMut() -> F)
where
    F: Future<Output = bool>,
{
    let polling = async {
        while !holds().await {
            sleep(step).await;
        }
    };
    assert!(timeout(limit, Box::pin(polling)).await.is_ok(), "not within {limit:?}: {what}");
}

/// [`poll`] for a condition that does I/O.
pub async fn eventually(limit: Duration, what: &str, holds: impl AsyncFn() -> bool) {
    poll(limit, LONG_STEP, what, || async { holds().await }).await;
}

/// [`poll`] for a condition that is cheap to check.
pub async fn within(limit: Duration, what: &str, mut holds: impl FnMut() -> bool) {
    poll(limit, SHORT_STEP, what, move || ready(holds())).await;
}

/// [`within`], with the location of the call as the description.
#[track_caller]
pub fn until(limit: Duration, holds: impl FnMut() -> bool) -> impl Future<Output = ()> {
    let what = format!("the condition at {}", Location::caller());
    async move { within(limit, &what, holds).await }
}
