//! `qmesh contract`: shows contracts, exports them to a lock file, and checks for breaking changes.

mod check;
mod export;
mod listing;
mod lock_file;
mod running;
mod show;

use std::process::ExitCode;

use clap::Subcommand;
use qmesh_terminal::output::OutputFormat;

/// Arguments of `qmesh contract`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  qmesh contract show echo.Echo
  qmesh contract show echo.Echo --as proto
  qmesh contract export echo.Echo
  qmesh contract check")]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Print contracts as text, Protobuf, OpenAPI, GraphQL, TypeScript or JSON Schema.
    Show(show::Args),
    /// Write the contracts of running services to contracts.lock, which pins Protobuf field numbers.
    Export(export::Args),
    /// Check for breaking changes between a lock file and the running mesh or another lock file.
    Check(check::Args),
}

/// Runs the command.
///
/// # Errors
/// No node responds, a contract is unknown, or a file cannot be read or written.
pub(crate) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    match args.action {
        Action::Show(args) => Box::pin(show::run(args, output)).await,
        Action::Export(args) => Box::pin(export::run(args, output)).await,
        Action::Check(args) => Box::pin(check::run(args, output)).await,
    }
}
