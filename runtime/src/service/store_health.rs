//! Whether the store of a service is usable. Otherwise its node is not ready.

use std::{convert::Infallible, fmt::Display, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::oneshot, time::Instant};

use crate::{events, report::UnusableStore};

/// A store is unusable after this many failed writes in a row.
const FAILED_WRITES_MIN: u32 = 2;
/// How long failed writes keep a node from being ready. A node that is not ready may get no further write.
const FAILED_WRITES_SHOWN: Duration = Duration::from_secs(10);
/// A store is unusable if its periodic check takes this long.
const CHECK_STALLED: Duration = Duration::from_secs(10);

const AWAITS_IMPORT: &str =
    "the service had another store before, so this one awaits an import; check `--state-store`";

#[derive(Debug, Default)]
pub(crate) struct StoreHealth(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    refusal: Option<UnusableStore>,
    /// The id of a store that awaits the data of an earlier one.
    awaits_import: Option<String>,
    /// The id of a store that is an older copy. The node stays ready.
    rolled_back: Option<String>,
    writes: u64,
    /// Reaches the open store when its service has stopped.
    on_stop: Option<oneshot::Sender<StopWaiter>>,
    has_asynchronous_standbys: bool,
    /// A problem that the service has found itself.
    problem: Option<&'static str>,
    checking_since: Option<Instant>,
    failed_check: Option<String>,
    failed_writes: Option<FailedWrites>,
}

/// The stop of a service waits until this is dropped.
type StopWaiter = oneshot::Sender<Infallible>;

#[derive(Debug)]
struct FailedWrites {
    count: u32,
    last_at: Instant,
    why: String,
}

impl StoreHealth {
    pub(crate) fn report(&self) -> Option<UnusableStore> {
        let Inner { refusal, awaits_import, problem, checking_since, failed_check, failed_writes, .. } =
            &*self.0.lock();
        let awaiting = |id| UnusableStore { why: AWAITS_IMPORT.to_owned(), refused_id: Some(id) };
        let refusal = refusal.clone().or_else(|| awaits_import.clone().map(awaiting));
        let writes = failed_writes
            .as_ref()
            .filter(|it| it.count >= FAILED_WRITES_MIN && it.last_at.elapsed() < FAILED_WRITES_SHOWN);
        let stall = checking_since.filter(|it| it.elapsed() >= CHECK_STALLED).map(|_| "it does not answer");
        let reasons = [*problem, failed_check.as_deref(), writes.map(|it| &*it.why), stall];
        let why = reasons.into_iter().flatten().next();
        refusal.or_else(|| Some(UnusableStore { why: why?.to_owned(), refused_id: None }))
    }

    /// Refuses the store with this id until the node stops.
    pub(crate) fn refuse(&self, id: String, why: &str) {
        self.0.lock().refusal = Some(UnusableStore { why: events::why(why), refused_id: Some(id) });
    }

    pub(crate) fn set_awaits_import(&self, id: Option<String>) {
        self.0.lock().awaits_import = id;
    }

    pub(crate) fn rolled_back(&self) -> Option<String> {
        self.0.lock().rolled_back.clone()
    }

    pub(crate) fn set_rolled_back(&self, id: Option<String>) {
        self.0.lock().rolled_back = id;
    }

    pub(crate) fn has_asynchronous_standbys(&self) -> bool {
        self.0.lock().has_asynchronous_standbys
    }

    pub(crate) fn set_asynchronous_standbys(&self, has_any: bool) {
        self.0.lock().has_asynchronous_standbys = has_any;
    }

    /// The number of writes that have succeeded.
    pub(crate) fn writes(&self) -> u64 {
        self.0.lock().writes
    }

    /// Resolves after the service's last write.
    pub(crate) fn stop_requested(&self) -> oneshot::Receiver<StopWaiter> {
        let (on_stop, requested) = oneshot::channel();
        self.0.lock().on_stop = Some(on_stop);
        requested
    }

    /// Lets the store record its last write, if it is open.
    pub(crate) async fn stop(&self) {
        let (on_stop, (waiter, finished)) = (self.0.lock().on_stop.take(), oneshot::channel());
        if on_stop.is_some_and(|on_stop| on_stop.send(waiter).is_ok()) {
            let Err(_dropped) = finished.await;
        }
    }

    pub(crate) fn set_problem(&self, problem: Option<&'static str>) {
        self.0.lock().problem = problem;
    }

    pub(crate) fn begin_check(&self) {
        self.0.lock().checking_since = Some(Instant::now());
    }

    pub(crate) fn end_check(&self, error: Option<impl Display>) {
        let mut inner = self.0.lock();
        (inner.checking_since, inner.failed_check) = (None, error.map(events::why));
    }

    pub(crate) fn end_write(&self, error: Option<impl Display>) {
        let Inner { failed_writes: failed, writes, .. } = &mut *self.0.lock();
        *writes += u64::from(error.is_none());
        let count = failed.as_ref().map_or(1, |failed| failed.count.saturating_add(1));
        *failed = error.map(|why| FailedWrites { count, last_at: Instant::now(), why: events::why(why) });
    }
}
