//! The state machine behind a lock, and the wakers of the tasks that wait for its events.

use std::task::Waker;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::{ChannelId, Event, Machine, SessionError, ids::IdMap};
use crate::Config;

/// State shared by the driver and the handles of a session.
#[derive(Debug)]
pub(super) struct Shared {
    state: Mutex<State>,
    /// Notified when a channel is ready for `accept`, or the session ends.
    pub(super) incoming: Notify,
    /// Notified when the driver has written a batch.
    pub(super) written: Notify,
    /// Cancelled once the driver has dropped the byte stream.
    pub(super) finished: CancellationToken,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) machine: Machine,
    /// One entry per channel that the application holds.
    pub(super) waiters: IdMap<Waiters>,
    /// The driver task, while it is parked.
    pub(super) driver: Option<ParkedDriver>,
    /// The number of batches that the driver has taken from the machine, and the number that it has written.
    pub(super) batches_taken: u64,
    pub(super) batches_written: u64,
    /// Set before `finished` is cancelled.
    pub(super) outcome: Option<SessionError>,
}

/// The tasks that wait on one channel.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    pub(super) reader: Option<Waker>,
    pub(super) writer: Option<Waker>,
    /// Cancelled when the channel closes or the session ends.
    pub(super) closed: Option<CancellationToken>,
    /// Whether the channel's reader or writer has been dropped.
    pub(super) is_half_dropped: bool,
}

/// A parked driver, and the work that was already pending when the driver parked. Only new work wakes the
/// driver.
#[derive(Debug)]
pub(super) struct ParkedDriver {
    pub(super) waker: Waker,
    /// Whether the state machine already had output.
    pub(super) had_output: bool,
    /// Whether the driver's timer was running.
    pub(super) is_ticking: bool,
}

/// Wakeups deferred until the lock is released.
#[derive(Default)]
struct Wakeups {
    tasks: Vec<Waker>,
    tokens: Vec<CancellationToken>,
    /// Whether to wake the tasks that are waiting in `accept`.
    acceptors: bool,
}

// === impl Shared ===

impl Shared {
    pub(super) fn new(config: Config) -> Self {
        let state = State {
            machine: Machine::new(config),
            waiters: IdMap::default(),
            driver: None,
            batches_taken: 0,
            batches_written: 0,
            outcome: None,
        };
        Self {
            state: Mutex::new(state),
            incoming: Notify::new(),
            written: Notify::new(),
            finished: CancellationToken::new(),
        }
    }

    /// Reads the state.
    pub(super) fn inspect<T>(&self, f: impl FnOnce(&State) -> T) -> T {
        f(&self.state.lock())
    }

    /// Mutates the state, and wakes the affected tasks.
    pub(super) fn update<T>(&self, f: impl FnOnce(&mut State) -> T) -> T {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        let result = f(state);
        let wakeups = state.take_events();
        let driver = state.driver.take_if(|driver| driver.has_work(&state.machine));
        drop(guard);
        wakeups.tasks.into_iter().for_each(Waker::wake);
        wakeups.tokens.iter().for_each(CancellationToken::cancel);
        if wakeups.acceptors {
            self.incoming.notify_waiters();
        }
        if let Some(driver) = driver {
            driver.waker.wake();
        }
        result
    }

    /// Parks the driver until a handle has work for it. `decide` runs under the same lock, so no wakeup is
    /// lost.
    pub(super) fn park<T>(&self, waker: &Waker, is_ticking: bool, decide: impl FnOnce(&Machine) -> T) -> T {
        let mut state = self.state.lock();
        let had_output = state.machine.has_output();
        state.driver = Some(ParkedDriver { waker: waker.clone(), had_output, is_ticking });
        decide(&state.machine)
    }
}

// === impl State ===

impl State {
    pub(super) fn waiters(&mut self, id: ChannelId) -> &mut Waiters {
        self.waiters.entry(id).or_default()
    }

    fn take_events(&mut self) -> Wakeups {
        let mut wakeups = Wakeups::default();
        while let Some(event) = self.machine.next_event() {
            let mut wake = |id, take: fn(&mut Waiters) -> Option<Waker>| {
                wakeups.tasks.extend(self.waiters.get_mut(&id).and_then(take));
            };
            match event {
                Event::Incoming => wakeups.acceptors = true,
                Event::Readable(id) => wake(id, |waiters| waiters.reader.take()),
                Event::Writable(id) => wake(id, |waiters| waiters.writer.take()),
                Event::Closed(id) => self.waiters.get_mut(&id).into_iter().for_each(|each| wakeups.add(each)),
                Event::Ended => {
                    wakeups.acceptors = true;
                    self.waiters.values_mut().for_each(|each| wakeups.add(each));
                }
            }
        }
        wakeups
    }
}

// === impl ParkedDriver ===

impl ParkedDriver {
    fn has_work(&self, machine: &Machine) -> bool {
        (machine.has_output() && !self.had_output)
            || (machine.needs_time() && !self.is_ticking)
            || machine.reason().is_some()
    }
}

// === impl Wakeups ===

impl Wakeups {
    fn add(&mut self, waiters: &mut Waiters) {
        self.tasks.extend(waiters.reader.take().into_iter().chain(waiters.writer.take()));
        self.tokens.extend(waiters.closed.take());
    }
}
