//! Runs a program from startup to exit. The program's *work* is the async closure that it passed to
//! `run_with`.

use std::{
    future::pending,
    pin::{Pin, pin},
    process::ExitCode,
};

use futures_util::future::{Either, LocalBoxFuture, select};

use crate::{
    handle::Node,
    run::{
        Exporting, Probes, ProgramResult,
        logs::Logs,
        problem::{self, ProgramError},
        program::{Program, StartParams, program_name},
        signals::{self, INTERRUPTED, Signals},
        start::ParsedArgs,
    },
};

/// The program's own work.
pub(super) type Work<'a> = Box<dyn FnOnce(Program) -> LocalBoxFuture<'a, ProgramResult> + 'a>;

/// Runs the program and its node until the work finishes or a signal arrives, then shuts both down
/// gracefully.
pub(super) async fn run_to_exit(parsed: ParsedArgs, logs: Logs, work: Work<'_>) -> ExitCode {
    let ParsedArgs { mut args, settings } = parsed;
    // Warn about environment variables that look like misspelled settings.
    settings.warn();
    let probes = Probes::default();
    let prepared = async {
        let signals = Signals::listen()?.with_reload()?;
        let exporting = Exporting::begin(&program_name(), None, args.hosting.metrics, probes.clone()).await?;
        Ok::<_, ProgramError>((signals, exporting))
    };
    let (signals, exporting) = match prepared.await {
        Ok(prepared) => prepared,
        Err(error) => return problem::report(&error),
    };
    args.hosting.metrics = exporting.address();
    let program =
        Program::new(StartParams { args, settings, telemetry: exporting.telemetry(), probes, logs });
    let code = Box::pin(supervise(&program, signals, work(program.clone()))).await;
    if code == ExitCode::from(INTERRUPTED) {
        // After a second signal, exit immediately. Leak the telemetry export, because even dropping it would
        // wait for the collector.
        std::mem::forget(exporting);
    } else {
        exporting.end().await;
    }
    code
}

async fn supervise(
    program: &Program,
    mut signals: Signals,
    work: impl Future<Output = ProgramResult>,
) -> ExitCode {
    let mut work = pin!(work);
    let work_result = tokio::select! {
        biased;
        () = wait_for_signal(program, &mut signals) => None,
        work_result = &mut work => Some(work_result),
    };
    let opted_in_to_drain = program.end();
    let (remaining_work, mut code) = match work_result {
        None => (Some(work), ExitCode::SUCCESS),
        Some(work_result) => (None, report(work_result)),
    };
    let Some(node) = program.node() else { return code };
    if remaining_work.is_none() {
        signals::announce_shutdown("the program's own work has ended");
    }
    let shutting_down = async {
        match remaining_work {
            None => node.shutdown().await,
            Some(work) => code = report(drain_with_work(node, work, opted_in_to_drain).await),
        }
    };
    let shutdown_code = signals::await_shutdown_or_abort(node, shutting_down, &mut signals).await;
    if shutdown_code == ExitCode::SUCCESS { code } else { shutdown_code }
}

/// Drains the node while the work continues. If the work has called `Program::draining`
/// (`opted_in_to_drain`), the node stays in the mesh until the work finishes or the drain timeout expires.
async fn drain_with_work(
    node: &Node,
    work: Pin<&mut impl Future<Output = ProgramResult>>,
    opted_in_to_drain: bool,
) -> ProgramResult {
    let drain_guard = opted_in_to_drain.then(|| node.inner().drain().track_work());
    let work = pin!(async {
        let Some(drain_guard) = drain_guard else { return work.await };
        match select(work, pin!(drain_guard.aborted())).await {
            Either::Left((work_result, _)) => work_result,
            Either::Right(((), _expired)) => {
                tracing::warn!(target: "qmesh::run", "the program's own work was aborted after the drain timeout");
                Ok(())
            }
        }
    });
    match select(work, pin!(node.shutdown())).await {
        Either::Left((work_result, shutdown)) => {
            shutdown.await;
            work_result
        }
        Either::Right(((), _dropped)) => Ok(()),
    }
}

/// Waits for a shutdown signal, and reloads the settings on each SIGHUP.
async fn wait_for_signal(program: &Program, signals: &mut Signals) {
    let mut needs_reload = false;
    let mut reloader = tokio::select! {
        biased;
        signal = signals.next_or_reload(|| needs_reload = true) => return signals::announce_shutdown(signal),
        reloader = program.reloader() => reloader,
    };
    if needs_reload {
        reloader.reload();
    }
    let node = reloader.node.clone();
    signals::work_until_signal(&node, signals, || reloader.reload(), pending()).await;
}

fn report(work_result: ProgramResult) -> ExitCode {
    work_result.map_or_else(|error| problem::report(&*error), |()| ExitCode::SUCCESS)
}
