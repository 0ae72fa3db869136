//! `qmesh man`: writes the manual pages.

use std::{fs, path::PathBuf, process::ExitCode};

use anyhow::Context as _;

use crate::parse::paths;

/// Arguments of `qmesh man`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  qmesh man ~/.local/share/man/man1 && man qmesh-call")]
pub(crate) struct Args {
    /// Output directory, created if missing.
    #[arg(value_name = "DIR", value_parser = paths::parser())]
    dir: PathBuf,
}

/// Writes a page for `command` and for each of its subcommands.
///
/// # Errors
/// A page cannot be written.
pub(crate) fn run(args: &Args, command: clap::Command) -> anyhow::Result<ExitCode> {
    let dir = &args.dir;
    fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(command, dir))
        .with_context(|| format!("cannot write manual pages to {}", dir.display()))?;
    Ok(ExitCode::SUCCESS)
}
