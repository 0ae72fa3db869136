//! Runs a program from startup to exit.

use std::{
    future::pending,
    pin::{Pin, pin},
    process::ExitCode,
};

use futures_util::future::{Either, select};

use crate::{
    handle::Node,
    run::{
        Exporting, ProgramResult,
        logs::Logs,
        problem::{self, ProgramError},
        program::{Program, StartParams, program_name},
        signals::{self, INTERRUPTED, Signals},
        start::ParsedArgs,
    },
};

/// Runs the program and its node until the work finishes or a signal arrives, then shuts both down
/// gracefully.
pub(super) async fn run_to_exit(
    read: ParsedArgs,
    logs: Logs,
    work: impl AsyncFnOnce(Program) -> ProgramResult,
) -> ExitCode {
    let ParsedArgs { mut args, settings } = read;
    settings.warn();
    let prepared = async {
        let signals = Signals::listen()?.with_reload()?;
        let exporting = Exporting::begin(&program_name(), None, args.hosting.metrics).await?;
        Ok::<_, ProgramError>((signals, exporting))
    };
    let (signals, exporting) = match prepared.await {
        Ok(prepared) => prepared,
        Err(error) => return problem::report(&error),
    };
    args.hosting.metrics = exporting.address();
    let program = Program::new(StartParams { args, settings, telemetry: exporting.telemetry(), logs });
    let code = Box::pin(supervise(&program, signals, work(program.clone()))).await;
    if code == ExitCode::from(INTERRUPTED) {
        // Leak the export, because even dropping it would wait for the collector.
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
    let ended = tokio::select! {
        biased;
        () = wait_for_signal(program, &mut signals) => None,
        ended = &mut work => Some(ended),
    };
    let opted_in_to_drain = program.end();
    let (remaining_work, mut code) = match ended {
        None => (Some(work), ExitCode::SUCCESS),
        Some(ended) => (None, report(ended)),
    };
    let Some(node) = program.node() else { return code };
    if remaining_work.is_none() {
        signals::announce_end("the program's own work has ended");
    }
    let end = async {
        match remaining_work {
            None => node.shutdown().await,
            Some(work) => code = report(finish(node, work, opted_in_to_drain).await),
        }
    };
    let shutdown_code = signals::end_or_abort(node, end, &mut signals).await;
    if shutdown_code == ExitCode::SUCCESS { code } else { shutdown_code }
}

/// Drains the node while the work continues. Work that opted in to draining keeps the node in the mesh, up to
/// the drain timeout.
async fn finish(
    node: &Node,
    work: Pin<&mut impl Future<Output = ProgramResult>>,
    opted_in_to_drain: bool,
) -> ProgramResult {
    let drain_guard = opted_in_to_drain.then(|| node.inner().drain().track_work());
    let work = pin!(async {
        let Some(drain_guard) = drain_guard else { return work.await };
        match select(work, pin!(drain_guard.cut())).await {
            Either::Left((ended, _)) => ended,
            Either::Right(((), _expired)) => {
                tracing::warn!(target: "qmesh::run", "the program's own work was aborted after the drain timeout");
                Ok(())
            }
        }
    });
    match select(work, pin!(node.shutdown())).await {
        Either::Left((ended, shutdown)) => {
            shutdown.await;
            ended
        }
        Either::Right(((), _dropped)) => Ok(()),
    }
}

/// Waits for a shutdown signal, and reloads the settings on each SIGHUP.
async fn wait_for_signal(program: &Program, signals: &mut Signals) {
    let mut is_reload_pending = false;
    let mut reloader = tokio::select! {
        biased;
        signal = signals.next_or_reload(|| is_reload_pending = true) => return signals::announce_end(signal),
        reloader = program.reloader() => reloader,
    };
    if is_reload_pending {
        reloader.reload();
    }
    let node = reloader.node.clone();
    signals::work_until_signal(&node, signals, || reloader.reload(), pending()).await;
}

fn report(ended: ProgramResult) -> ExitCode {
    ended.map_or_else(|error| problem::report(&*error), |()| ExitCode::SUCCESS)
}
