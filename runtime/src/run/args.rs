//! The flags of a program that runs a node. Each can also be set in the environment or the settings file (see
//! `settings`).

use std::{collections::BTreeSet, env, path::PathBuf};

use clap::{
    Arg, ArgAction, Args, Command, CommandFactory as _, Parser, Subcommand, ValueEnum, builder::Resettable,
};

use crate::run::{
    console::ConsoleArgs,
    hosting::Hosting,
    identity::IdentityArgs,
    logs::{self, LogFormat},
    parse::{names::Name, paths, switches},
    problem::ProgramError,
};

/// The settings of a node.
#[derive(Clone, Debug, Args)]
pub struct NodeArgs {
    /// The node's name, for example `$(hostname)` (default: the name in its certificate, or else the name of
    /// the program or its first service, numbered if it is taken). Invalid characters are replaced.
    #[arg(long, value_parser = Name::parse)]
    pub name: Option<Name>,
    /// Discover nodes in the local network, and advertise this node there. Without --listen, the node listens
    /// on this host's private address.
    #[arg(long, action = ArgAction::Set, value_parser = switches::parse)]
    #[arg(num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    #[arg(hide_default_value = true, value_name = "BOOL")]
    pub mdns: bool,
    /// A file with authorization rules (default: every member and client of the mesh may call everything).
    #[arg(long, value_name = "FILE", value_parser = paths::parser())]
    pub authorize: Option<PathBuf>,
    /// What to log, for example `info` or `warn,qmesh=debug` (default: RUST_LOG, or else info, but only
    /// the warnings of libraries).
    #[arg(long, value_name = "FILTER", value_parser = logs::parse_filter)]
    pub log: Option<String>,
    /// The log format.
    #[arg(long, value_enum, default_value = "text", value_name = "FORMAT", ignore_case = true)]
    pub log_format: LogFormat,
    /// Include routine events about other nodes in a text log (default: true).
    #[arg(long, action = ArgAction::Set, value_parser = switches::parse)]
    #[arg(num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true")]
    #[arg(hide_default_value = true, hide_possible_values = true, value_name = "BOOL")]
    pub log_peers: bool,
    /// The settings file (default: qmesh.toml in this directory, if it exists). It has a key for each flag,
    /// with `_` for `-`. A variable such as QMESH_LISTEN overrides the file, and a flag overrides both.
    #[arg(long, env = "QMESH_CONFIG", hide_env_values = true, value_name = "FILE")]
    #[arg(value_parser = paths::parser())]
    pub config: Option<PathBuf>,
    /// The certificate and the data directory.
    #[command(flatten)]
    pub identity: IdentityArgs,
    /// Addresses and seeds.
    #[command(flatten)]
    pub hosting: Hosting,
    /// The console.
    #[command(flatten)]
    pub console: ConsoleArgs,
}

/// Run this program, which has a node of a qmesh mesh.
#[derive(Clone, Debug, Parser)]
#[command(name = "program", disable_version_flag = true, max_term_width = 100)]
pub(super) struct ProgramArgs {
    #[command(flatten)]
    pub(super) node: NodeArgs,
    #[command(subcommand)]
    pub(super) command: Option<ProgramCommand>,
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum ProgramCommand {
    /// Show the settings.
    Config {
        #[command(subcommand)]
        action: ConfigAction,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum ConfigAction {
    /// Show each setting, its value, and where the value comes from. Secrets are hidden.
    Show {
        /// The output format.
        #[arg(short, long, value_enum, default_value = "table", value_name = "FORMAT", ignore_case = true)]
        output: Format,
    },
}

/// How to print the settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    /// Human-readable.
    Table,
    /// Machine-readable.
    Json,
}

// === impl ProgramArgs ===

impl ProgramArgs {
    /// Builds the command definition. Settings may also follow `config show`.
    ///
    /// # Errors
    /// The program's flags clash with the node's.
    pub(super) fn definition(add_flags: fn(Command) -> Command) -> Result<Command, ProgramError> {
        let command = Self::command();
        // Adding flags overwrites the description with their type's doc comment, so save it first.
        let about = command.get_about().cloned().unwrap_or_default();
        let command = add_flags(command).about(about).long_about(None).subcommand_negates_reqs(true);
        check_unique(&command)?;
        // clap allows no required argument to be global.
        let is_setting = |arg: &Arg| !arg.is_required_set() && !arg.is_positional();
        Ok(lenient(command.mut_args(|arg| if is_setting(&arg) { arg.global(true) } else { arg })))
    }
}

/// Refuses two arguments with the same field or flag. clap notices them only in a debug build.
fn check_unique(command: &Command) -> Result<(), ProgramError> {
    let (mut fields, mut flags) = (BTreeSet::new(), BTreeSet::new());
    for arg in command.get_arguments() {
        let taken_flag = arg.get_long().filter(|flag| !flags.insert(*flag));
        if let Some(name) =
            taken_flag.or_else(|| Some(arg.get_id().as_str()).filter(|it| !fields.insert(*it)))
        {
            let what = format!("the program's flag `{name}` has the name of one of the node's");
            return Err(ProgramError::failed(what).hint("rename the flag and its field"));
        }
    }
    Ok(())
}

/// Ignores empty environment variables, and treats negative numbers as values, so that the error names the
/// number rather than an unknown flag.
#[must_use]
pub fn lenient(command: Command) -> Command {
    let command = command.mut_args(|arg| {
        let is_empty = arg
            .get_env()
            .and_then(env::var_os)
            .is_some_and(|value| value.to_string_lossy().trim().is_empty());
        let arg = if is_empty { arg.env(Resettable::Reset) } else { arg };
        let takes_values = arg.get_action().takes_values();
        arg.allow_negative_numbers(takes_values)
    });
    command.mut_subcommands(lenient)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flags_do_not_contradict_each_other() {
        ProgramArgs::definition(|command| command).unwrap().debug_assert();
    }
}
