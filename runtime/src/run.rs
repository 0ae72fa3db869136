//! A ready-made `main`, which reads settings, starts a node, and shuts it down gracefully.
//!
//! This is the only module that touches process-wide state: it reads the environment, the command line and
//! the settings file, installs a logger, and handles signals. The `qmesh` CLI also uses it.
//!
//! In reading order: `parse` parses single values, `args` defines the flags, `settings` merges them with the
//! environment and the file, and `show` prints the result with `secrets` redacted. `identity`, `hosting`,
//! `web`, `rules`, `console`, `telemetry` and `logs` apply the settings, and `descriptors` raises the limit on
//! open files. `start` parses the command line,
//! `program` is the application's handle, and `lifetime` runs the program from startup to exit, using
//! `signals`, `reload` and `service_manager`.

pub mod args;
pub mod console;
#[cfg(unix)]
mod descriptors;
pub mod health;
pub mod hosting;
pub mod identity;
mod lifetime;
pub mod local_time;
pub mod logs;
#[cfg(not(feature = "telemetry"))]
mod no_telemetry;
mod own_runtime;
mod panics;
pub mod parse;
mod policy_file;
mod probes;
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
mod toml_file;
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
#[cfg(feature = "websocket")]
pub use self::web::https_proxy;
pub use self::{
    probes::Probes,
    problem::{ProgramError, with_causes},
    program::Program,
};

/// The result of a program's *work*, the async closure passed to [`run_with`]. `?` converts any error into
/// it.
pub type ProgramResult = Result<(), Box<dyn Error + Send + Sync>>;

/// Runs a node with the services that `serve` adds, until the process receives a signal:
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
/// The program accepts the same settings as `qmesh serve`: as flags, as environment variables, and in the
/// file `qmesh.toml`. `PROGRAM --help` lists them, and `PROGRAM config show` prints their effective values
/// and sources. The program logs to standard error, exports telemetry according to the `OTEL_*` variables
/// (with the `telemetry` feature), and notifies systemd when it is ready.
///
/// SIGINT (Ctrl-C) and SIGTERM drain the node, so that calls in flight can finish. A second signal exits
/// immediately. SIGHUP reloads the settings.
///
/// The node runs in its own tokio runtime, so `main` needs no `#[tokio::main]`. With that attribute, this
/// function blocks `main` as usual. In a single-threaded runtime, it prints an error and returns a failure.
pub fn run(serve: impl FnOnce(NodeBuilder) -> NodeBuilder) -> ExitCode {
    run_with(async move |program| {
        program.start(serve).await?;
        pending().await
    })
}

/// Like [`run`], for a program that runs its own async closure, its *work*, alongside the node, for example
/// to serve HTTP:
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
/// When the work finishes, the node drains and the program exits. After a signal, work that has called
/// [`Program::draining`] has until the drain timeout to finish. Other work is dropped once the node's calls
/// have finished.
pub fn run_with(work: impl AsyncFnOnce(Program) -> ProgramResult) -> ExitCode {
    launch(|command| command, work)
}

/// Like [`run_with`], for a program that adds its own flags `F` to the node's. The program declares them with clap 4
/// (`cargo add clap --features derive`):
///
/// ```no_run
/// #[derive(clap::Args)]
/// struct Flags {
///     /// Sell nothing.
///     #[arg(long)]
///     dry_run: bool,
/// }
///
/// fn main() -> std::process::ExitCode {
///     qmesh::run_with_flags(async |program, flags: Flags| {
///         let node = program.start(|node| node).await?;
///         println!("{} has started; dry run: {}", node.name(), flags.dry_run);
///         Ok(())
///     })
/// }
/// ```
///
/// `--help` lists them. They are not read from the settings file: for that, use [`Program::settings`]. The program
/// exits with an error if a flag or its field has the name of one of the node's.
pub fn run_with_flags<F: clap::Args>(work: impl AsyncFnOnce(Program, F) -> ProgramResult) -> ExitCode {
    launch(F::augment_args, async move |program| {
        let flags = F::from_arg_matches(program.matches())?;
        work(program, flags).await
    })
}

fn launch(add_flags: fn(Command) -> Command, work: impl AsyncFnOnce(Program) -> ProgramResult) -> ExitCode {
    launch_boxed(add_flags, Box::new(|program| Box::pin(async { work(program).await })))
}

/// Not generic, so that a program does not compile the runtime's setup again after each edit.
fn launch_boxed(add_flags: fn(Command) -> Command, work: lifetime::Work<'_>) -> ExitCode {
    let parsed = match start::read(add_flags) {
        Ok(parsed) => parsed,
        Err(code) => return code,
    };
    let filter = parsed.args.log.clone().unwrap_or_else(logs::of_a_node);
    let logs =
        logs::install(&filter, parsed.args.log_format, parsed.args.log_peers, BoxMakeWriter::new(io::stderr));
    own_runtime::block_on(Box::pin(lifetime::run_to_exit(parsed, logs, work)))
        .unwrap_or_else(|error| problem::report(&error))
}
