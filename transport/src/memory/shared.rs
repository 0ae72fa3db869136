//! The shared network state: one lock, and one driver task that runs while timers are pending.

use std::{
    fmt,
    sync::{Arc, LazyLock},
};

use parking_lot::Mutex;
use tokio::{
    runtime::{Builder, Handle, Runtime, RuntimeFlavor},
    sync::Notify,
    time::{Instant, sleep_until},
};

use super::network::Network;

/// Runs the drivers in place of multi-threaded runtimes. Like a real network, a driver then continues while the
/// threads of a node are blocked.
static DRIVERS: LazyLock<Runtime> = LazyLock::new(|| {
    let runtime =
        Builder::new_multi_thread().worker_threads(1).thread_name("qmesh-memory").enable_time().build();
    runtime.expect("a runtime without I/O needs no descriptors")
});

/// The state that all handles of a network share.
#[derive(Clone)]
pub(super) struct Shared(Arc<Inner>);

struct Inner {
    state: Mutex<State>,
    /// Wakes the driver when an earlier timer is scheduled.
    earlier_timer: Notify,
    /// Wakes listeners: a dial has arrived, or a listener was closed.
    incoming: Notify,
}

struct State {
    network: Network,
    /// The driver's next wake-up time; `None` if no driver is running.
    driver_wakes_at: Option<Instant>,
}

/// A guard that marks the driver as running until it is dropped. This also covers a runtime that shuts down
/// before the driver finishes.
struct Driver(Shared);

// === impl Shared ===

impl Shared {
    pub(super) fn new(network: Network) -> Self {
        let state = Mutex::new(State { network, driver_wakes_at: None });
        Self(Arc::new(Inner { state, earlier_timer: Notify::new(), incoming: Notify::new() }))
    }

    /// Modifies the network, passing the current time.
    pub(super) fn update_with_time<T>(&self, change: impl FnOnce(&mut Network, Instant) -> T) -> T {
        self.update(|network| change(network, Instant::now()))
    }

    /// Modifies the network without reading the clock.
    #[inline]
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut Network) -> T) -> T {
        let mut state = self.0.state.lock();
        let result = change(&mut state.network);
        let runtime_for_driver = self.runtime_for_new_driver(&mut state);
        // Unlock before spawning: a runtime that is shutting down drops a new task at once, and dropping the
        // task takes this lock.
        drop(state);
        if let Some(runtime) = runtime_for_driver {
            spawn(&runtime, Driver(self.clone()));
        }
        result
    }

    pub(super) fn incoming(&self) -> &Notify {
        &self.0.incoming
    }

    /// Returns the runtime on which to start a driver, if a timer is pending and no driver is running.
    #[inline]
    fn runtime_for_new_driver(&self, state: &mut State) -> Option<Handle> {
        let due = state.network.next_due()?;
        match state.driver_wakes_at {
            Some(wakes_at) if wakes_at <= due => None,
            Some(_) => {
                self.0.earlier_timer.notify_one();
                None
            }
            None => {
                // There may be no runtime, for example in a destructor after shutdown. The next change made
                // inside a runtime then starts the driver.
                let runtime = Handle::try_current().ok()?;
                state.driver_wakes_at = Some(due);
                Some(runtime)
            }
        }
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MemoryNetwork")
    }
}

// === the driver ===

/// Spawns the network's only task, which exits when no timers are pending.
fn spawn(runtime: &Handle, driver: Driver) {
    let is_multi_threaded = runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    let runtime = if is_multi_threaded { DRIVERS.handle() } else { runtime };
    runtime.spawn(driver.run());
}

impl Driver {
    async fn run(self) {
        let shared = &self.0;
        while let Some(due) = self.advance() {
            tokio::select! {
                biased;
                () = sleep_until(due) => {}
                () = shared.0.earlier_timer.notified() => {}
            }
        }
    }

    fn advance(&self) -> Option<Instant> {
        let mut state = self.0.0.state.lock();
        state.network.advance(Instant::now());
        state.driver_wakes_at = state.network.next_due();
        state.driver_wakes_at
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.0.0.state.lock().driver_wakes_at = None;
    }
}
