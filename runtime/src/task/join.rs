//! Waits for several futures.

use futures_util::future::{self, BoxFuture, JoinAll};

/// Like [`future::join_all`], but compiled for each type of output instead of each type of future.
pub(crate) fn join_all<'a, F: Future + Send + 'a>(
    futures: impl IntoIterator<Item = F>,
) -> JoinAll<BoxFuture<'a, F::Output>> {
    let mut boxed: Vec<BoxFuture<'a, F::Output>> = Vec::new();
    for future in futures {
        boxed.push(Box::pin(future));
    }
    future::join_all(boxed)
}
