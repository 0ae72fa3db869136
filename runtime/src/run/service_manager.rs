//! Notifies the service manager (systemd, for units with `Type=notify`) that the node is ready, reloading,
//! stopping or alive.

use std::{future::pending, time::Duration};

use tokio::time::{interval, sleep};

use crate::{handle::Node, run::health};

/// How often to check whether the node is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Notifications per watchdog timeout, chosen so that two may be lost.
const NOTIFICATIONS_PER_TIMEOUT: u32 = 3;

/// A state to report to the service manager.
#[derive(Clone, Copy, Debug)]
pub(super) enum State {
    Ready,
    Reloading,
    Stopping,
    Alive,
}

/// Notifies the service manager once the node is ready, and then regularly as long as the node is alive. Each
/// watchdog notification first checks the node's supervision tree, so notifications stop if the node is
/// broken.
///
/// # Cancel safety
/// Cancel safe.
pub(super) async fn keep_notified(node: &Node) -> ! {
    if is_present() {
        let (executor, group, node) =
            (node.inner().own_executor(), node.inner().tree().group("systemd"), node.clone());
        executor.run(async move { group.supervise(|| notify_while_alive(&node)).await }).await;
    }
    pending().await
}

async fn notify_while_alive(node: &Node) {
    while !is_ready(node) {
        sleep(POLL_INTERVAL).await;
    }
    notify(State::Ready);
    let Some(watchdog) = watchdog_timeout() else { return };
    let mut ticks = interval((watchdog / NOTIFICATIONS_PER_TIMEOUT).max(Duration::from_millis(1)));
    loop {
        ticks.tick().await;
        if health::is_alive(&node.tree()) {
            notify(State::Alive);
        } else {
            tracing::error!(target: "qmesh::run", "the node is unhealthy, so the watchdog is not notified");
        }
    }
}

/// Whether the node and its services accept calls.
pub(super) fn is_ready(node: &Node) -> bool {
    let nodes = node.nodes();
    let own = nodes.iter().find(|known| known.name == node.name());
    own.is_some_and(|own| health::reasons_not_ready(&own.state, &node.tree()).is_empty())
}

#[cfg(unix)]
fn is_present() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some_and(|socket| !socket.is_empty())
}

#[cfg(unix)]
fn watchdog_timeout() -> Option<Duration> {
    sd_notify::watchdog_enabled()
}

/// Notifies the service manager, if there is one.
#[cfg(unix)]
pub(super) fn notify(state: State) {
    use sd_notify::NotifyState;

    let messages = match state {
        State::Ready => vec![NotifyState::Ready],
        // systemd matches this timestamp against its reload request.
        State::Reloading => {
            let now = NotifyState::monotonic_usec_now().ok();
            [NotifyState::Reloading].into_iter().chain(now).collect()
        }
        State::Stopping => vec![NotifyState::Stopping],
        State::Alive => vec![NotifyState::Watchdog],
    };
    // The send blocks while the service manager does not read.
    if let Err(error) = crate::task::user_code::call(|| sd_notify::notify(&messages)) {
        tracing::warn!(target: "qmesh::run", %error, ?state, "cannot notify the service manager");
    }
}

// Other systems have no such service manager.

#[cfg(not(unix))]
const fn is_present() -> bool {
    false
}

#[cfg(not(unix))]
const fn watchdog_timeout() -> Option<Duration> {
    None
}

/// Does nothing, because this platform has no service manager.
#[cfg(not(unix))]
pub(super) const fn notify(_state: State) {}
