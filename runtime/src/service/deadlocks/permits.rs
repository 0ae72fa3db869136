//! Makes a handler's wait for a concurrency limit visible to queue times, load shedding and deadlock detection.

use std::{
    mem::DropGuard,
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::Poll,
    time::Duration,
};

use qmesh_transport::Backoff;
use tokio::time::{Instant, sleep_until};

use super::{
    graph::WaitGraph,
    search::{self, Edges, Path, SEARCH_AFTER, Target},
};
use crate::{
    call::{Failure, Reason, inherited},
    service::{Context, load::turn_times::TurnTimes},
    task,
    telemetry::{MessageSpan, TraceParent, names::QUEUE_SPAN},
    wire::key_messages::WaitingCall,
};

/// The delay between the searches of a handler that waits for a permit.
const SEARCH_BACKOFF: Backoff = Backoff::new(SEARCH_AFTER, Duration::from_secs(5));
/// A search visits every holder. With more permits than this, the handlers of a queue therefore take turns to search.
const FEW_PERMITS: usize = 16;

/// Marks a handler as the holder of a permit until it is dropped. See [`Context::wait_for_permit`].
#[derive(Debug)]
pub struct HeldPermit(Option<Holder>);

#[derive(Debug)]
struct Holder {
    graph: Arc<WaitGraph>,
    handler: u64,
    method: usize,
    since: Instant,
}

impl Context {
    /// Awaits `acquire`, which takes one permit of a concurrency limit that all handlers of this service share.
    /// The wait counts as queue time. Keep the [`HeldPermit`] for as long as the permit.
    ///
    /// `taken` returns the number of permits in use, or `usize::MAX` if handlers return theirs during nested calls.
    ///
    /// # Errors
    /// The error of `acquire`. Or *not executed: deadline exceeded*, if the wait has left less time than the method
    /// takes, or in a deadlock: all holders keep waiting for calls that need a permit, one of them for this call.
    /// Call this before the handler has any effect.
    ///
    /// # Cancel safety
    /// As for `acquire`.
    pub async fn wait_for_permit<T>(
        &self,
        taken: impl Fn() -> usize + Send + Sync,
        acquire: impl Future<Output = Result<T, Failure>>,
    ) -> Result<(T, HeldPermit), Failure> {
        let mut acquire = pin!(acquire);
        let permit = match task::poll_once(acquire.as_mut()).await {
            Poll::Ready(permit) => permit?,
            Poll::Pending => {
                let since = Instant::now();
                let permit = tokio::select! {
                    biased;
                    permit = acquire => permit?,
                    failure = Box::pin(self.queue_until_deadlock(&taken)) => return Err(failure),
                };
                self.refusal_after(since.elapsed()).map_or(Ok(permit), Err)?
            }
        };
        Ok((permit, if taken() == usize::MAX { HeldPermit(None) } else { self.hold_permit() }))
    }

    fn refusal_after(&self, waited: Duration) -> Option<Failure> {
        let core = self.core();
        let method = self.method_number()?;
        let has_successor = !core.permits.waiting.lock().is_empty();
        let expected =
            core.permits.times.lock().shortfall(method, waited, self.remaining()?, has_successor)?;
        Some(core.shedder.shed_at_start(core.method_name(method), waited, expected))
    }

    /// The index of the running method. `None` in a job or a reminder.
    fn method_number(&self) -> Option<usize> {
        let running = inherited::handler()?.method;
        self.core().methods.iter().position(|method| method.name == running.name)
    }

    fn hold_permit(&self) -> HeldPermit {
        let graph = self.host().wait_graph();
        let queue = &self.core().permits;
        let handler = handler_number(graph);
        queue.granted.fetch_add(1, Relaxed);
        graph.holders.lock().insert(handler, Arc::clone(queue));
        let method = self.method_number().unwrap_or(usize::MAX);
        HeldPermit(Some(Holder { graph: Arc::clone(graph), handler, method, since: Instant::now() }))
    }

    async fn queue_until_deadlock(&self, taken: &(dyn Fn() -> usize + Send + Sync)) -> Failure {
        let host = self.host();
        let queue = &*self.core().permits;
        let own = WaitingCall {
            node: host.id().as_bytes().to_vec(),
            entity: self.core().address() as u64,
            handler: handler_number(host.wait_graph()),
            ..WaitingCall::default()
        };
        let place = host.wait_graph().next_number();
        // The handler stays in the queue until this future ends or is dropped.
        let _leave_queue = DropGuard::new((), |()| {
            queue.waiting.lock().remove(&place);
        });
        queue.taken.store(taken() as u64, Relaxed);
        queue.waiting.lock().insert(place, (Instant::now(), own.clone()));
        let _span =
            MessageSpan::resume(host.telemetry(), host.name(), &QUEUE_SPAN, &TraceParent::resumable());
        let mut searches = 0;
        let mut last_chance = search::last_chance(self.deadline());
        let mut grace_end = None;
        loop {
            let granted = queue.granted.load(Relaxed);
            let has_found_cycle = grace_end.is_some();
            let after_backoff = Instant::now() + SEARCH_BACKOFF.without_jitter(searches);
            let next = grace_end.take().unwrap_or(after_backoff);
            let (due, edges) = last_chance
                .take_if(|last| *last <= next)
                .map_or((next, Edges::Awaited), |last| (last, Edges::All));
            sleep_until(due).await;
            if queue.granted.load(Relaxed) != granted {
                continue;
            }
            searches += 1;
            let permits = taken();
            queue.taken.store(permits as u64, Relaxed);
            let may_continue = || permits <= FEW_PERMITS || has_found_cycle || queue.begin_wide_search();
            let target = Target::Permit { id: queue.id, may_continue: &may_continue };
            if permits != usize::MAX
                && let Some(Path { mut names, is_reentrant, .. }) =
                    search::find(host, own.clone(), target, edges).await
                && (is_reentrant || self.deadline().is_none() || edges == Edges::All)
            {
                if edges == Edges::Awaited && !has_found_cycle {
                    grace_end = Some(search::grace_end(self.deadline(), is_reentrant));
                    continue;
                }
                // The path ends with this service.
                names.pop();
                let advice = format!(
                    "they use up its concurrency of {permits}: raise it, or make one of these calls a one-way send"
                );
                return search::failure(Reason::DeadlineExceeded, self.service(), &names, &advice);
            }
        }
    }
}

fn handler_number(graph: &WaitGraph) -> u64 {
    let next = || graph.next_number();
    inherited::handler().map_or_else(next, |handler| inherited::numbered(handler, next).number)
}

impl Drop for HeldPermit {
    fn drop(&mut self) {
        let Some(Holder { graph, handler, method, since }) = &self.0 else { return };
        let Some(queue) = graph.holders.lock().remove(handler) else { return };
        if queue.waiting.lock().is_empty() {
            *queue.times.lock() = TurnTimes::default();
        } else {
            queue.times.lock().record(*method, 1, since.elapsed());
        }
    }
}
