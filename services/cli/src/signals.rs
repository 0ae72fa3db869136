//! Cancels a client command on a signal.

use std::{process::ExitCode, time::Duration};

pub(crate) use qmesh::__cli::signals::{
    HANGUP, INTERRUPTED, Signals, TERMINATE, shut_down, work_until_signal,
};
use qmesh_terminal::exit::TERMINATED;
use tokio::time::sleep;

/// The exit code of a process killed by SIGHUP, as shells report it.
const HUNG_UP: u8 = 129;
/// Grace period for a cancelled command to notify the node.
const CANCEL_GRACE: Duration = Duration::from_millis(50);

/// Runs a client command until it finishes or a signal arrives. A signal cancels its call.
pub(crate) async fn run_until_interrupted(
    command: impl Future<Output = anyhow::Result<ExitCode>>,
) -> anyhow::Result<ExitCode> {
    let mut signals = Signals::listen()?;
    let signal = tokio::select! {
        outcome = command => return outcome,
        signal = signals.next() => signal,
    };
    // Dropping the command queued a cancellation for the node. Allow time to send it.
    sleep(CANCEL_GRACE).await;
    Ok(exit_code(signal))
}

/// Returns the exit code for termination by this signal.
pub(crate) fn exit_code(signal: &str) -> ExitCode {
    ExitCode::from(match signal {
        TERMINATE => TERMINATED,
        HANGUP => HUNG_UP,
        _ => INTERRUPTED,
    })
}
