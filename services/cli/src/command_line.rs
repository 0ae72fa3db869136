//! Parses the command line into [`Args`], tolerating artifacts of shells, scripts and copy and paste.

mod trim;

use std::{env, ffi::OsString, io, iter, process::ExitCode};

use clap::{
    Command, CommandFactory as _, FromArgMatches as _,
    builder::StyledStr,
    error::{ContextKind, ContextValue, Error},
};
use qmesh_terminal::{
    exit,
    output::{self, OutputFormat, has_colours},
};

use qmesh::__cli::{
    args::lenient,
    settings::{Refused, Settings},
};

use crate::{args::Args, help, parse::stock};

/// A successfully parsed command line.
pub(crate) struct Parsed {
    pub(crate) args: Args,
    /// The settings, for the commands that have any.
    pub(crate) settings: Option<Settings>,
}

/// Parses the command line of this process.
///
/// # Errors
/// Returns the exit code if the command must not run, after printing the help or an error.
pub(crate) fn parse() -> Result<Parsed, ExitCode> {
    // `lenient` ignores empty environment variables, and accepts negative numbers as values.
    let command = help::grouped(lenient(Args::command()));
    let words = normalize(&command, env::args_os().collect());
    let parsed = Settings::read(command.clone(), words.clone()).and_then(|read| {
        let args = Args::from_arg_matches(&read.matches)?;
        Ok(Parsed { args, settings: read.settings })
    });
    parsed.map_err(|refused| match refused {
        // The arguments are invalid, or request help.
        Refused::Words(error) => print_error(*error, command, &words),
        // The environment or the settings file is invalid.
        Refused::Settings(error) => exit::report(&error.into(), OutputFormat::requested_by(&words)),
    })
}

/// Trims the words, and lowercases the subcommand. Also keeps a service name after `--console` from being parsed
/// as its address.
fn normalize(command: &Command, words: Vec<OsString>) -> Vec<OsString> {
    let mut cleaned = trim::words(command, words);
    let is_command =
        |word: &OsString| word.to_str().is_some_and(|word| word.chars().all(char::is_alphabetic));
    if let Some(command) = cleaned.get_mut(1).filter(|word| is_command(word)) {
        command.make_ascii_lowercase();
    }
    let next = cleaned.iter().skip(1).map(Some).chain(iter::once(None));
    // `stock::parse` accepts the names of the built-in services.
    let are_services = |word: &str| word.split(',').all(|name| stock::parse(name).is_ok());
    let lacks_value = |(word, next): (&OsString, Option<&OsString>)| {
        word == "--console" && next.and_then(|next| next.to_str()).is_some_and(are_services)
    };
    let lacking: Vec<_> =
        cleaned.iter().take_while(|word| *word != "--").zip(next).map(lacks_value).collect();
    for (word, lacks_value) in cleaned.iter_mut().zip(lacking) {
        if lacks_value {
            word.push("=0");
        }
    }
    cleaned
}

/// Prints a usage error in the requested output format.
fn print_error(mut error: Error, command: Command, words: &[OsString]) -> ExitCode {
    if !error.use_stderr() {
        // This prints the requested help. A broken pipe is not an error.
        drop(error.print());
        return ExitCode::SUCCESS;
    }
    if let Some(ContextValue::StyledStrs(tips)) = error.remove(ContextKind::Suggested) {
        // Remove a misleading tip: after `--`, an unknown flag would be parsed as a value.
        let tips: Vec<_> = tips.into_iter().filter(|tip| !tip.to_string().contains(" as a value")).collect();
        if !tips.is_empty() {
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
        }
    }
    let output = OutputFormat::requested_by(words);
    let words: Vec<_> = words.iter().skip(1).filter_map(|word| word.to_str()).collect();
    if error.get(ContextKind::Usage).is_some() {
        // Replace clap's usage line, which shows values from environment variables as if they had to be
        // typed.
        error.insert(ContextKind::Usage, ContextValue::StyledStr(usage(command, &words)));
    }
    if output == OutputFormat::Json {
        return exit::report_usage_as_json(&error);
    }
    match output::error_width() {
        None => drop(error.print()),
        width => {
            let text = error.render();
            let text = if has_colours(&io::stderr()) { text.ansi().to_string() } else { text.to_string() };
            eprint!("{}", output::wrap(&text, 4, width));
        }
    }
    ExitCode::from(exit::Exit::Usage as u8)
}

/// Renders the usage of the subcommand named in `words`.
fn usage(mut command: Command, words: &[&str]) -> StyledStr {
    command.build();
    let mut command = &mut command;
    for word in words {
        // A unique prefix is enough to name a subcommand.
        let names = command.get_subcommands().map(|subcommand| subcommand.get_name().to_owned());
        let matching: Vec<_> = names.filter(|name| !word.is_empty() && name.starts_with(word)).collect();
        let is_match = |name: &&String| matching.len() == 1 || name.as_str() == *word;
        if let Some(name) = matching.iter().find(is_match) {
            command = command.find_subcommand_mut(name).expect("the name came from this command");
        }
    }
    command.render_usage()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pasted_whitespace_around_an_argument_is_trimmed() {
        let normalized = |words: &[&str]| {
            let cleaned = normalize(&Args::command(), words.iter().map(OsString::from).collect());
            cleaned.into_iter().map(|word| word.into_string().unwrap()).collect::<Vec<_>>()
        };
        assert_eq!(
            normalized(&["qmesh", " echo.Echo/Say\u{a0}", "\u{feff}{ }\r\n"]),
            ["qmesh", "echo.Echo/Say", "{ }"]
        );
        assert_eq!(
            normalized(&["serve", "clock.Clock,", "echo.Echo"]),
            ["serve", "clock.Clock", "echo.Echo"]
        );
        assert_eq!(normalized(&["serve", "--console", "echo.Echo"]), ["serve", "--console=0", "echo.Echo"]);
        assert_eq!(normalized(&["serve", "--console", "8090"]), ["serve", "--console", "8090"]);
        assert_eq!(normalized(&["qmesh", "Nodes", "Alpha"]), ["qmesh", "nodes", "Alpha"]);
        assert_eq!(normalized(&["serve", "--console"]), ["serve", "--console"]);
    }

    #[test]
    fn keys_payloads_and_commands_stay_as_typed() {
        // `_` is a space that stays, and `~` is one that is trimmed.
        for line in [
            "State~ del~ a.B~ ada_ ~--node~ n~",
            "-o json~ state show --node=n~ -o json a.B _ada,",
            "state list a.B --after ada_ --limit 5~",
            "state drop a.B~ -5 ring_",
            "call --by-key~ ada_ a.B/c~ {}~ ~--idempotency-key=_k_",
            "map add m~ key_ -3~",
            "map list m~ --prefix a_",
            "mailbox send --sign bob~ _--_ --id 1_ --header a=b_ --as ada~",
            "topic pub t~ _--help",
            "inspect a.B~ entity ada_ --instance n~ --search _ --row a_ --set a=b_ --after a=b_",
            "import --as a.B~ -- cut -d , _ --console echo.Echo",
            "why 1234~",
        ] {
            let words = |line: &str| -> Vec<OsString> {
                format!("qmesh {line}").split(' ').map(|word| word.replace(['_', '~'], " ").into()).collect()
            };
            let expected = words(&line.replace('~', "").replace("State", "state"));
            assert_eq!(normalize(&lenient(Args::command()), words(line)), expected);
        }
    }

    #[test]
    fn an_invalid_argument_shows_the_usage_of_its_subcommand() {
        for (words, expected) in [
            (&["ca", "issue", "--nope"] as &[&str], "Usage: qmesh ca issue [OPTIONS] <NAME>"),
            (&["-o", "json", "trac", "--nope"], "Usage: qmesh trace [OPTIONS] [ID]"),
            (&["--nope"], "Usage: qmesh [OPTIONS] <COMMAND>"),
        ] {
            assert_eq!(usage(Args::command(), words).to_string(), expected);
        }
    }

    #[test]
    fn usage_errors_are_json_when_json_output_is_requested() {
        let wants_json = |words: &[&str]| {
            let words: Vec<_> = words.iter().map(OsString::from).collect();
            OutputFormat::requested_by(&words) == OutputFormat::Json
        };
        for words in
            [&["-o", "JSON"] as &[&str], &["--output=json", "x"], &["x", "-ojson"], &["--output", "json"]]
        {
            assert!(wants_json(words), "{words:?}");
        }
        assert!(!wants_json(&["call", "json", "-o", "table"]));
    }
}
