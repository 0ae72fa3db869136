//! `qmesh up`: runs the programs of a `Procfile` beside a node.

mod application;
mod changes;
mod lines;
mod log;
mod network;
mod node;
mod registry;
mod settings;
mod sources;
mod supervisor;
mod watch;

use std::{future::pending, pin::pin, process::ExitCode, sync::Arc};

use qmesh::{__cli::args::NodeArgs, NodeRef};
use qmesh_terminal::output::{self, OutputFormat};
use tokio::sync::Notify;

use self::{
    application::{Application, ProgramArgs},
    log::MergedLog,
    node::{ServiceArgs, UpNode},
    supervisor::{SupervisionArgs, Supervisors},
    watch::{WatchArgs, Watcher},
};
use crate::{
    process::Process,
    signals::{self, HANGUP, INTERRUPTED, Signals},
};

/// Arguments of `qmesh up`.
#[derive(Debug, clap::Args)]
#[command(after_help = "A Procfile lists each program after those that it calls:
  stock: target/debug/stock
  web: uvicorn app:app --port $PORT

Examples:
  qmesh up --watch
  qmesh up web --copies web=3

While the mesh has one host, its users can call any service through the console and the gateway, as with `qmesh dev \
--gateway`. With several hosts, both are off by default, and the gateway needs rules.")]
pub(crate) struct Args {
    #[command(flatten)]
    programs: ProgramArgs,
    #[command(flatten)]
    supervision: SupervisionArgs,
    #[command(flatten)]
    watch: WatchArgs,
    #[command(flatten)]
    services: ServiceArgs,
    #[command(flatten, next_help_heading = "Node")]
    pub(crate) node: NodeArgs,
}

/// Runs the application until a signal arrives, all programs have finished, or standard output is closed.
///
/// # Errors
/// A file or a setting is invalid, or the node does not start. No program has run then.
pub(crate) async fn run(mut args: Args, process: Process, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let mut signals = Signals::listen()?.with_hangup()?;
    let settings = process.settings.as_ref().expect("a command with a node's arguments has settings");
    settings.warn();
    let files = args.programs.read()?;
    args.watch.check(&files)?;
    let mut variables = settings::for_programs(settings, &args.node)?;
    let identity = args.node.identity.data_dir.identity()?;
    network::choose_address(&mut args.node)?;
    variables
        .insert("QMESH_LISTEN".to_owned(), network::address_of_programs(&args.node.hosting).map(Into::into));
    let name = node::name(&args.node, &identity, output);
    let application = Application { args: args.programs, identity, node_name: name, variables };
    let copies = application.copies(&files)?;
    application.check_certificates(&copies)?;

    let up = Box::pin(UpNode::start(args.services, &args.node, &application, &copies, &process)).await?;
    let node = NodeRef::from(&up.node);
    up.summary.announce(output)?;
    if output == OutputFormat::Table {
        output::line("\nCtrl-C stops all programs. Their output follows.\n")?;
    }
    // The programs' output can fill a shared terminal or pipe, which must not stop the node or the supervisors.
    process.log.buffer.release_to_queue()?;
    let log = Arc::new(MergedLog::new(copies.iter().map(|copy| copy.name.clone()).collect(), output));
    // The watcher reads the files first, so that it misses no change.
    let watcher = Watcher::new(args.watch, application, &copies, &args.node)?;
    let supervisors = Supervisors::start(&node, copies, args.supervision, &log);
    let is_watching = watcher.is_some();
    if let Some(watcher) = watcher {
        watcher.start(&node, supervisors.all());
    }

    let hangup = Notify::new();
    tokio::select! {
        biased;
        () = signals::work_until_signal(&up.node, &mut signals, || hangup.notify_one(), pending()) => {}
        () = hangup.notified() => tracing::info!(target: "qmesh::cli", "{HANGUP}: stopping all programs"),
        () = supervisors.finished(), if !is_watching => {}
        () = log.closed() => tracing::info!(target: "qmesh::cli", "the output is closed: stopping all programs"),
    }
    Ok(shut_down(&up, supervisors, signals).await)
}

/// Stops the programs, and then the node, whose mailboxes they use until they exit.
async fn shut_down(up: &UpNode, supervisors: Supervisors, mut signals: Signals) -> ExitCode {
    let all = supervisors.all();
    let mut stopped = pin!(supervisors.stop());
    // A closed terminal sends SIGHUP more than once.
    let second_signal = async { while signals.next().await == HANGUP {} };
    tokio::select! {
        biased;
        () = &mut stopped => return signals::shut_down(&up.node, signals).await,
        () = second_signal => all.iter().for_each(|supervisor| supervisor.abort()),
    }
    tracing::warn!(target: "qmesh::cli", "a second signal: killing all programs");
    stopped.await;
    ExitCode::from(INTERRUPTED)
}
