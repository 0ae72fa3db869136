//! `qmesh canary`: starts, follows and controls rollouts.

mod control;
mod status;

use std::process::ExitCode;

use clap::Subcommand;
use qmesh::policy::RolloutAction;
use qmesh_terminal::output::OutputFormat;

use self::{
    control::{ControlArgs, ForceArgs, StartArgs},
    status::StatusArgs,
};

/// Arguments of `qmesh canary`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show each canary's share, and its figures beside those of the stable version.
    #[command(
        after_help = "A canary is a line in the policy (see `qmesh policy --help`), or comes from `qmesh canary start`."
    )]
    Status(StatusArgs),
    /// Start a canary without changing the policy file. Do this before you start its instances.
    Start(StartArgs),
    /// Keep all calls from a version, until it is readmitted. After a promotion, this is a rollback.
    Abort(ForceArgs),
    /// Give the canary all calls now.
    Promote(ForceArgs),
    /// Hold the canary at its step. It may still be aborted, by its judge or its deadline.
    Pause(ControlArgs),
    /// Let a paused canary go on.
    Resume(ControlArgs),
    /// Let an aborted version get calls again. A former canary starts over at its first step.
    Readmit(ControlArgs),
}

/// Runs a `canary` subcommand.
///
/// # Errors
/// The change is refused, no node responds, or the awaited canaries were not all promoted.
pub(crate) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let (action, args, force) = match args.action {
        Action::Status(args) => return status::run(&args, output).await,
        Action::Start(args) => return control::start(&args, output).await,
        Action::Abort(args) => (RolloutAction::Abort, args.control, args.force),
        Action::Promote(args) => (RolloutAction::Promote, args.control, args.force),
        Action::Pause(args) => (RolloutAction::Pause, args, false),
        Action::Resume(args) => (RolloutAction::Resume, args, false),
        Action::Readmit(args) => (RolloutAction::Readmit, args, false),
    };
    control::run(action, args, force, output).await
}
