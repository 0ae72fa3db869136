//! Virtual time for tests that also use real sockets, files or processes.

use std::{thread, time::Duration};

use tokio::{task, time};

/// The real time between two advances of the clock.
const TICK: Duration = Duration::from_millis(1);

/// From now on, tokio's clock advances only while all tasks of the test wait, and at most `speed` times as
/// fast as the real one.
///
/// Work therefore takes no time, however busy the machine is. A clock that is merely paused would jump to the
/// next timeout whenever the test waits for the OS.
///
/// # Panics
/// If the runtime has several threads, or its clock is already paused.
#[expect(clippy::disallowed_methods, reason = "the task ends with the test's runtime")]
pub fn run_while_idle(speed: u32) {
    time::pause();
    tokio::spawn(async move {
        // A paused clock stands still while a blocking task runs.
        while task::spawn_blocking(|| thread::sleep(TICK)).await.is_ok() {
            time::sleep(TICK * speed).await;
        }
    });
}
