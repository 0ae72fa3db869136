//! Enforces [`Server::exclusive_timeout`](crate::Server::exclusive_timeout).

use std::time::Duration;

use futures_util::future::BoxFuture;
use ractor::ActorProcessingErr;
use tokio::time::timeout;

use crate::{call::overrun, service::ServiceCore, task, time::duration::HumanDuration};

/// The `exclusive_timeout` is measured in this many parts, so that a pause of the process uses up only one.
const TIMEOUT_PARTS: u32 = 8;

type Work<'a, T> = BoxFuture<'a, Result<T, ActorProcessingErr>>;

/// Makes work that [blocks](ServiceCore::block) the service fail at the service's limit, if it has one.
#[inline]
pub(super) fn apply<'a, T: Send + 'a>(core: &'a ServiceCore, work: Work<'a, T>) -> Work<'a, T> {
    match core.blocking.timeout {
        None => work,
        Some(limit) => within(limit, core, work),
    }
}

#[inline(never)]
fn within<'a, T: Send + 'a>(limit: Duration, core: &'a ServiceCore, mut work: Work<'a, T>) -> Work<'a, T> {
    Box::pin(async move {
        // The first poll may run many handlers. The time belongs to the one that waits.
        if let std::task::Poll::Ready(result) = task::poll_once(work.as_mut()).await {
            return result;
        }
        for _ in 0..TIMEOUT_PARTS {
            if let Ok(result) = timeout(limit / TIMEOUT_PARTS, &mut work).await {
                return result;
            }
        }
        let call = core.blocking.get(core.address());
        let (method, limit) = (call.map_or("", |call| call.method), HumanDuration(limit));
        let did = if call.is_none_or(|call| call.runs) { "ran" } else { "waited for `&self` handlers" };
        let why = format!("`{method}` {did} for longer than the service's exclusive timeout of {limit}");
        overrun::drop_handler(work, &why);
        // As after a panic, the handler may have saved changes first.
        core.changes.record_before_loss();
        Err(why.into())
    })
}
