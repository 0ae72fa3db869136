//! `main` in a few lines: reads settings, starts a node, and ends it in order.
//!
//! Only this room of the library does what programs do: it reads the environment, the command line
//! and the settings file, installs a log, and listens for signals. The command line `qmesh` shares
//! it.
//!
//! In reading order: `parse` reads single values, `args` has the flags, `settings` puts the
//! environment and the file beneath them, and `show` prints them, without their `secrets`. `identity`,
//! `hosting`, `web`, `rules`, `console`, `telemetry` and `logs` do what the settings say. `start` reads the command
//! line of a program, `program` is what the program holds, and `lifetime` goes from its start to its
//! end, with `signals`, `reload` and `service_manager`.

pub mod args;
pub mod console;
pub mod health;
pub mod hosting;
pub mod identity;
mod lifetime;
pub mod local_time;
pub mod logs;
#[cfg(not(feature = "telemetry"))]
mod no_telemetry;
pub mod parse;
mod problem;
mod program;
pub mod reload;
pub mod rules;
mod secrets;
mod service_manager;
pub mod settings;
pub mod show;
pub mod signals;
mod start;
#[cfg(feature = "telemetry")]
mod telemetry;
pub mod terminal;
#[cfg(feature = "websocket")]
mod web;
pub mod wrap;

use std::{error::Error, future::pending, io, process::ExitCode};

use clap::Command;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

use crate::builder::NodeBuilder;

#[cfg(not(feature = "telemetry"))]
pub use self::no_telemetry::Exporting;
#[cfg(feature = "telemetry")]
pub use self::telemetry::Exporting;
pub use self::{
    problem::{ProgramError, with_causes},
    program::Program,
};

/// How the work of a program ends. `?` takes every error, and the work ends with `Ok(())`.
pub type ProgramResult = Result<(), Box<dyn Error + Send + Sync>>;

/// Runs a node with the services that `serve` adds, until a signal comes:
///
/// ```no_run
/// # #[qmesh::service(name = "guests.Book")] pub trait Book { async fn sign(&mut self, line: String) -> usize; }
/// # #[derive(Default)] struct Guests(Vec<String>);
/// # impl Book for Guests { async fn sign(&mut self, line: String) -> usize { self.0.push(line); self.0.len() } }
/// fn main() -> std::process::ExitCode {
///     qmesh::run(|node| node.serve(BookServer::new(Guests::default)))
/// }
/// ```
///
/// The program then has the settings of `qmesh serve`: as flags, as variables of the environment and
/// in the file `qmesh.toml`. `PROGRAM --help` lists them, and `PROGRAM config show` says which apply,
/// and why. The program writes its log to standard error, exports telemetry as the variables
/// `OTEL_*` say (with the feature `telemetry`), and tells systemd that it is ready.
///
/// SIGINT (Ctrl-C) and SIGTERM drain the node: running calls may finish. A second signal ends the
/// program at once. On SIGHUP the program reads its settings again.
///
/// # Panics
/// If tokio's runtime already runs in this thread: `main` has no `#[tokio::main]` then.
pub fn run(serve: impl FnOnce(NodeBuilder) -> NodeBuilder) -> ExitCode {
    run_with(async move |program| {
        program.start(serve).await?;
        pending().await
    })
}

/// As [`run`], for a program that does work of its own beside its node, such as serving HTTP:
///
/// ```no_run
/// # #[derive(serde::Deserialize)] struct Shop { port: u16 }
/// # async fn serve_http(_node: qmesh::Node, _port: u16, _end: impl Future<Output = ()>) -> std::io::Result<()> { Ok(()) }
/// fn main() -> std::process::ExitCode {
///     qmesh::run_with(async |program| {
///         let shop: Shop = program.settings("shop")?; // the table [shop] of qmesh.toml
///         let node = program.start(|node| node).await?;
///         serve_http(node, shop.port, program.draining()).await?;
///         Ok(())
///     })
/// }
/// ```
///
/// When the work ends, the node is drained, and the program ends. After a signal, the work has until
/// the drain timeout to end, if it has asked for [`Program::draining`]; other work is dropped when the
/// calls of the node have ended.
///
/// # Panics
/// As [`run`].
pub fn run_with(work: impl AsyncFnOnce(Program) -> ProgramResult) -> ExitCode {
    launch(|command| command, work)
}

/// As [`run_with`], for a program that has the flags `F` beside those of its node.
pub fn run_with_flags<F: clap::Args>(work: impl AsyncFnOnce(Program, F) -> ProgramResult) -> ExitCode {
    launch(F::augment_args, async move |program| {
        let flags = F::from_arg_matches(program.matches())?;
        work(program, flags).await
    })
}

fn launch(add_flags: fn(Command) -> Command, work: impl AsyncFnOnce(Program) -> ProgramResult) -> ExitCode {
    let read = match start::read(add_flags) {
        Ok(read) => read,
        Err(code) => return code,
    };
    let filter = read.args.log.as_deref().unwrap_or(logs::OF_A_NODE);
    let logs = logs::install(filter, read.args.log_format, BoxMakeWriter::new(io::stderr));
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return problem::report(&error),
    };
    let code = runtime.block_on(Box::pin(lifetime::live(read, logs, work)));
    // Do not wait for blocked threads, such as one that reads standard input.
    runtime.shutdown_background();
    code
}
