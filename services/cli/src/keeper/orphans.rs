//! Adopts and ends the descendants that have left a program's process group, on Linux.
//!
//! Only unreaped children of this process are signalled, so an id cannot have passed to another program. When
//! one of them ends, its own children are adopted in turn.

use std::{convert::Infallible, fs, io, time::Duration};

use rustix::{
    io::Errno,
    process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, wait, waitpid},
};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{sleep, timeout},
};

/// Minimum interval between searches for orphans.
const SEARCH_EVERY: Duration = Duration::from_millis(50);
/// Time for orphans to end without a signal, as `qmesh host` does after its last worker.
const OWN_EXIT_MAX: Duration = Duration::from_millis(300);
/// Maximum wait for killed orphans to disappear.
const KILLED_ORPHANS_WAIT_MAX: Duration = Duration::from_secs(10);

/// Makes this process the parent of each descendant whose parent exits.
pub(super) fn adopt() -> io::Result<()> {
    Ok(set_child_subreaper(Some(getpid()))?)
}

/// Reaps all children that exit, except these.
pub(super) async fn reap(except: &[u32]) -> io::Result<Infallible> {
    let mut exits = signal(SignalKind::child())?;
    loop {
        running_children(except);
        sleep(SEARCH_EVERY).await;
        exits.recv().await;
    }
}

/// Sends SIGTERM to all children, and SIGKILL to those that are left after `grace`. Cancel safe.
pub(super) async fn stop(grace: Duration) -> io::Result<()> {
    let steps: [(&[Signal], _); 3] = [
        (&[], OWN_EXIT_MAX),
        (&[Signal::TERM, Signal::CONT], grace),
        (&[Signal::KILL], KILLED_ORPHANS_WAIT_MAX),
    ];
    for (signals, limit) in steps {
        if timeout(limit, signal_until_gone(signals)).await.is_ok() {
            return Ok(());
        }
    }
    Err(io::Error::other(format!("these processes cannot be killed: {:?}", running_children(&[]))))
}

async fn signal_until_gone(signals: &[Signal]) {
    let mut signalled = Vec::new();
    while !matches!(wait(WaitOptions::NOHANG), Err(Errno::CHILD)) {
        let running = running_children(&[]);
        for child in running.iter().filter(|child| !signalled.contains(*child)) {
            for signal in signals {
                // `stop` reports a process of another user, which remains.
                let _not_permitted = kill_process(*child, *signal);
            }
        }
        signalled = running;
        sleep(SEARCH_EVERY).await;
    }
}

/// Reaps the children that have exited, and returns the others.
fn running_children(except: &[u32]) -> Vec<Pid> {
    // The keeper has warned if `/proc` is missing.
    let entries = fs::read_dir("/proc").into_iter().flatten().filter_map(Result::ok);
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok())
        .filter(|id| !except.contains(id))
        .filter_map(|id| Pid::from_raw(id.cast_signed()))
        // This fails for a process that is not a child.
        .filter(|id| matches!(waitpid(Some(*id), WaitOptions::NOHANG), Ok(None)))
        .collect()
}
