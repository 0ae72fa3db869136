//! Records which of the program's functions each thread is running, so that a stall can be blamed on them.

use std::{
    cell::{Cell, OnceCell},
    future::poll_fn,
    marker::PhantomData,
    mem::DropGuard,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

use crossbeam_utils::atomic::AtomicCell;
use futures_util::FutureExt as _;
use parking_lot::Mutex;

/// The name of a method or a job. The second reference keeps it one word wide.
type Name = &'static &'static str;

/// What one thread is running. Only that thread writes to it, and it has its own cache line.
#[repr(align(64))]
struct Record {
    service: AtomicUsize,
    name: AtomicCell<Option<Name>>,
    has_thread: AtomicBool,
}

/// Restores the thread's previous record when dropped. It cannot be held across an await.
#[must_use]
pub(crate) struct Entered {
    record: &'static Record,
    before: (usize, Option<Name>),
    _not_send: PhantomData<*const ()>,
}

/// Frees a record for another thread when dropped.
struct Lease(&'static Record);

/// As many records as the most threads that have needed one at the same time.
static RECORDS: Mutex<Vec<&'static Record>> = Mutex::new(Vec::new());
/// The record of the threads that have none in [`RECORDS`].
static UNREAD: Record = Record::new();

thread_local! {
    static OWN: Cell<Option<&'static Record>> = const { Cell::new(None) };
    static LEASE: OnceCell<Lease> = const { OnceCell::new() };
}

/// Records that this thread runs the function `name` of the service with this address.
#[inline]
pub(crate) fn enter(service: usize, name: Name) -> Entered {
    let record = OWN.get().unwrap_or_else(lease);
    let before = (record.service.load(Relaxed), record.name.load());
    record.service.store(service, Relaxed);
    record.name.store(Some(name));
    Entered { record, before, _not_send: PhantomData }
}

/// Like [`enter`], for each poll of a future.
pub(crate) async fn recorded<F: Future + Unpin>(service: usize, name: Name, mut work: F) -> F::Output {
    poll_fn(|cx| {
        let _running = enter(service, name);
        work.poll_unpin(cx)
    })
    .await
}

/// Runs work on a thread that is not a worker, or has ceased to be one. There it causes no stall.
pub(crate) fn unrecorded<T>(work: impl FnOnce() -> T) -> T {
    let own = OWN.replace(Some(&UNREAD));
    let name = own.and_then(|record| record.name.take());
    let _restore = DropGuard::new((), |()| {
        own.inspect(|record| record.name.store(name));
        OWN.set(own);
    });
    work()
}

/// The address of the service and the name of the function, for each thread that is running one.
pub(crate) fn running() -> Vec<(usize, &'static str)> {
    let records = RECORDS.lock();
    records.iter().filter_map(|record| Some((record.service.load(Relaxed), *record.name.load()?))).collect()
}

#[cold]
fn lease() -> &'static Record {
    let leased = LEASE.try_with(|lease| lease.get_or_init(Lease::new).0);
    // The variable is gone while the thread exits.
    let record = leased.unwrap_or(&UNREAD);
    OWN.set(Some(record));
    record
}

// === impl Record, Entered, Lease ===

impl Record {
    const fn new() -> Self {
        Self { service: AtomicUsize::new(0), name: AtomicCell::new(None), has_thread: AtomicBool::new(true) }
    }
}

impl Drop for Entered {
    #[inline]
    fn drop(&mut self) {
        let (service, name) = self.before;
        self.record.service.store(service, Relaxed);
        self.record.name.store(name);
    }
}

impl Lease {
    fn new() -> Self {
        let mut records = RECORDS.lock();
        if let Some(free) = records.iter().find(|record| !record.has_thread.swap(true, Relaxed)) {
            return Self(free);
        }
        let record = &*Box::leak(Box::new(Record::new()));
        records.push(record);
        Self(record)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        OWN.set(None);
        self.0.has_thread.store(false, Relaxed);
    }
}
