//! `qmesh config`: shows the settings of `qmesh serve`.

use std::process::ExitCode;

use clap::Subcommand;
use qmesh::__cli::{args::NodeArgs, settings::Settings, show};
use qmesh_terminal::output::OutputFormat;

/// Arguments of `qmesh config`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show each setting of `qmesh serve` with its value and source (flag, environment or settings file).
    /// Secrets are redacted.
    Show(Box<NodeArgs>),
}

/// Prints the settings.
///
/// # Errors
/// Standard output cannot be written to.
pub(crate) fn run(
    args: &Args,
    settings: Option<&Settings>,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    let Action::Show(_flags) = &args.action;
    show::print(settings.expect("this command has settings"), output == OutputFormat::Json)?;
    Ok(ExitCode::SUCCESS)
}
