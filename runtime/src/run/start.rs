//! Parses a program's command line, and handles help and `config show`.

use std::{env, process::ExitCode};

use clap::{Command, FromArgMatches as _};

use crate::run::{
    args::{ConfigAction, Format, NodeArgs, ProgramArgs, ProgramCommand},
    parse::paths,
    problem,
    settings::{Refused, Settings},
    show,
};

/// A parsed command line that starts a node.
pub(super) struct ParsedArgs {
    pub(super) args: NodeArgs,
    pub(super) settings: Settings,
}

/// Reads the command line of this process, with the environment and the settings file.
///
/// # Errors
/// Returns the exit code after printing an error or the requested output.
pub(super) fn read(add_flags: fn(Command) -> Command) -> Result<ParsedArgs, ExitCode> {
    let argv = env::args_os().map(paths::trimmed).collect();
    let definition = ProgramArgs::definition(add_flags).map_err(|error| problem::report(&error))?;
    let read = Settings::read(definition, argv).map_err(report_parse_error)?;
    let args =
        ProgramArgs::from_arg_matches(&read.matches).map_err(|error| report_parse_error(error.into()))?;
    let settings = read.settings.expect("each program has settings");
    let Some(ProgramCommand::Config { action: ConfigAction::Show { output } }) = args.command else {
        return Ok(ParsedArgs { args: args.node, settings });
    };
    Err(match show::print(&settings, output == Format::Json) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => problem::report(&error),
    })
}

/// Prints an error from parsing the command line (`Refused`), and returns the exit code.
fn report_parse_error(refused: Refused) -> ExitCode {
    match refused {
        Refused::Settings(error) => problem::report(&error),
        // The arguments are invalid, or ask for help. clap prints the message.
        Refused::Words(error) => {
            // Ignore write errors, because the output may be closed.
            drop(error.print());
            u8::try_from(error.exit_code()).map_or(ExitCode::FAILURE, ExitCode::from)
        }
    }
}
