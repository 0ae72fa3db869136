//! Serves the web console, as configured by `--console`.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
};

use clap::{ArgAction, Args};

use crate::{
    console::{Console, ConsoleError, OpenConsole},
    files,
    handle::Node,
    run::{
        parse::{addresses::HttpAddress, paths, switches},
        problem::ProgramError,
    },
};

/// Where to serve the console.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Console")]
pub struct ConsoleArgs {
    /// Serve the console at http://ADDRESS, to show the mesh in a browser. A port alone is only
    /// reachable from this host; without a value, a free port is chosen.
    #[arg(long, value_name = "ADDRESS", num_args = 0..=1, default_missing_value = "0")]
    #[arg(value_parser = parse_address)]
    console: Option<ConsoleAddress>,
    /// A file with a token of at least 16 characters that browsers must present. Required behind a proxy, or
    /// if other hosts can reach the console (the token is then sent in plain text). A proxy must forward the
    /// browser's Host header (nginx: proxy_set_header Host $http_host;).
    #[arg(long, value_name = "FILE", value_parser = paths::parser())]
    console_token_file: Option<PathBuf>,
    /// Let a console without a token delete stored entities (default: only in `qmesh dev` and `qmesh up`).
    #[arg(long, action = ArgAction::Set, value_parser = switches::parse)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(hide_possible_values = true, value_name = "BOOL")]
    console_deletes: Option<bool>,
}

/// Where the console is served. `Disabled` is an explicit `false`, which overrides a value from a
/// lower-priority settings source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConsoleAddress {
    Disabled,
    At(HttpAddress),
}

/// Any free port on the loopback interface.
const ANY_PORT: HttpAddress = HttpAddress(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0));

/// Parses an address or a boolean. A number is a port.
fn parse_address(text: &str) -> Result<ConsoleAddress, String> {
    let is_number = text.trim().chars().all(|c| c.is_ascii_digit());
    match switches::parse(text) {
        Ok(true) if !is_number => Ok(ConsoleAddress::At(ANY_PORT)),
        Ok(false) if !is_number => Ok(ConsoleAddress::Disabled),
        _ => text.parse().map(ConsoleAddress::At),
    }
}

impl ConsoleArgs {
    /// Returns the console to [`open`], if `--console` is set. Call it before the node joins the mesh.
    ///
    /// # Errors
    /// Fails if the token is missing, unreadable or weak.
    pub fn checked(&self) -> Result<Option<Console>, ProgramError> {
        let address = match self.console {
            Some(ConsoleAddress::At(HttpAddress(address))) => address,
            None if self.console_token_file.is_some() => {
                return Err(ProgramError::usage("--console-token-file needs a console: add --console"));
            }
            Some(ConsoleAddress::Disabled) | None => return Ok(None),
        };
        let mut console = Console::at(address);
        if self.console_deletes == Some(true) {
            console = console.allow_deletes();
        }
        if let Some(file) = &self.console_token_file {
            if self.console_deletes == Some(false) {
                let why = "--console-deletes=false has no effect on a console with a token";
                return Err(
                    ProgramError::usage(why).hint("deny `client/console` the calls `state.*/*` in a rule")
                );
            }
            let token = files::read_text(file, files::BYTES_MAX).map_err(|error| {
                ProgramError::failed(format!("cannot read the token in {}: {error}", file.display()))
            })?;
            console = console.token(token.trim());
        }
        console.check().map(|()| Some(console)).map_err(to_program_error)
    }

    /// Lets the console delete stored state, unless the arguments decide that.
    #[must_use]
    pub fn for_development(mut self) -> Self {
        self.console_deletes.get_or_insert(true);
        self
    }

    /// Enables the console on a free local port, unless the arguments already configure it.
    #[must_use]
    pub fn by_default(mut self) -> Self {
        self.console.get_or_insert(ConsoleAddress::At(ANY_PORT));
        self
    }
}

/// Serves the console, if there is one.
///
/// # Errors
/// Fails if the address is in use.
pub fn open(console: Option<Console>, node: &Node) -> Result<Option<OpenConsole>, ProgramError> {
    console.map(|console| console.serve(node)).transpose().map_err(to_program_error)
}

fn to_program_error(error: ConsoleError) -> ProgramError {
    match error {
        ConsoleError::NoToken(_) => ProgramError::usage(error.to_string()).hint("--console-token-file FILE"),
        ConsoleError::WeakToken(_) => ProgramError::usage(error.to_string()),
        ConsoleError::Bind { .. } => ProgramError::failed(error.to_string())
            .hint("choose another address; --console alone lets the system choose a port"),
        ConsoleError::Thread(_) => ProgramError::failed(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_console_flag_accepts_a_port_or_a_boolean() {
        let port = |port| Ok(ConsoleAddress::At(HttpAddress(([127, 0, 0, 1], port).into())));
        for (text, expected) in [("8090", port(8090)), ("0", port(0)), ("1", port(1)), ("true", port(0))] {
            assert_eq!(parse_address(text), expected, "{text}");
        }
        assert_eq!(parse_address("off"), Ok(ConsoleAddress::Disabled));
        assert!(parse_address("").is_err() && parse_address("maybe").is_err());
    }
}
