//! `qmesh completions`: generates a shell completion script.

use std::process::ExitCode;

use clap_complete::Shell;
use qmesh_terminal::output;

/// Arguments of `qmesh completions`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  qmesh completions bash > ~/.local/share/bash-completion/completions/qmesh
  qmesh completions zsh > ~/.zfunc/_qmesh
  qmesh completions fish > ~/.config/fish/completions/qmesh.fish")]
pub(crate) struct Args {
    /// The shell to generate the script for.
    #[arg(ignore_case = true)]
    shell: Shell,
}

/// Prints the script that completes `command`.
///
/// # Errors
/// Standard output cannot be written to.
pub(crate) fn run(args: &Args, command: &clap::Command) -> anyhow::Result<ExitCode> {
    // `clap_complete` would offer hidden subcommands too.
    let visible = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
    let mut command = clap::Command::new("qmesh")
        .version(env!("CARGO_PKG_VERSION"))
        .args(command.get_arguments())
        .subcommands(visible);
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "qmesh", &mut script);
    output::bytes(&script)?;
    Ok(ExitCode::SUCCESS)
}
