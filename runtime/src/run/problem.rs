//! Human-readable program errors, with hints on how to fix them.

use std::{error::Error, fmt, process::ExitCode};

use qmesh_transport::{BindError, ConfigError, IdentityError};

use crate::{
    node::{DataDirError, StartError},
    run::terminal,
};

/// An error that prevents a [`Program`](crate::Program) from running. The first line of its message describes
/// the problem, and further lines suggest fixes.
#[derive(Debug)]
pub struct ProgramError {
    what: String,
    hint: Option<String>,
    /// Whether the cause is an invalid flag, variable or file.
    is_usage: bool,
    /// The underlying error, if the node failed to start.
    start: Option<Box<StartError>>,
}

/// The exit code for an invalid flag, variable or file.
const USAGE_EXIT_CODE: u8 = 2;

impl ProgramError {
    /// Creates an error for a failed operation.
    #[doc(hidden)]
    pub fn failed(what: impl Into<String>) -> Self {
        Self { what: what.into(), hint: None, is_usage: false, start: None }
    }

    /// Creates an error for an invalid setting.
    #[doc(hidden)]
    pub fn usage(what: impl Into<String>) -> Self {
        Self { is_usage: true, ..Self::failed(what) }
    }

    /// Sets the suggested fixes, one per line.
    #[doc(hidden)]
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Returns the underlying error, if the node failed to start.
    #[must_use]
    pub const fn start_error(&self) -> Option<&StartError> {
        match &self.start {
            Some(error) => Some(error),
            None => None,
        }
    }

    /// Returns the description of the problem.
    #[doc(hidden)]
    #[must_use]
    pub fn what(&self) -> &str {
        &self.what
    }

    /// Returns the suggested fixes, if any.
    #[doc(hidden)]
    #[must_use]
    pub fn advice(&self) -> Option<&str> {
        self.hint.as_deref()
    }

    /// Returns whether the cause is an invalid flag, variable or file.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_usage(&self) -> bool {
        self.is_usage
    }
}

/// Writes an error to standard error, and returns the exit code of the program.
pub(super) fn report(error: &(dyn Error + 'static)) -> ExitCode {
    let program_error = error.downcast_ref::<ProgramError>();
    let text = program_error.map_or_else(|| with_causes(error), ToString::to_string);
    terminal::say(&format!("{} {}", terminal::alarm("error:"), text.replace('\n', "\n  ")));
    ExitCode::from(if program_error.is_some_and(ProgramError::is_usage) { USAGE_EXIT_CODE } else { 1 })
}

/// Formats an error and its causes, omitting any cause that the message already includes.
#[must_use]
pub fn with_causes(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        next = cause.source();
    }
    text
}

// === impl ProgramError ===

impl fmt::Display for ProgramError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)?;
        self.hint.iter().flat_map(|hint| hint.lines()).try_for_each(|line| write!(f, "\n{line}"))
    }
}

impl Error for ProgramError {}

impl From<IdentityError> for ProgramError {
    fn from(error: IdentityError) -> Self {
        Self::failed(with_causes(&error))
    }
}

impl From<StartError> for ProgramError {
    fn from(error: StartError) -> Self {
        let problem = match &error {
            StartError::NothingToAdvertise(_) => Self::failed(
                "peers cannot connect to a wildcard address, and no single interface can replace it",
            )
            .hint("name the address at which others reach it: --advertise quic://HOST:PORT"),
            StartError::DataDir(DataDirError::InUse { name, folder }) => {
                let what = format!("node `{name}` is already running, with its data in {}", folder.display());
                Self::failed(what)
                    .hint("use the running node: `qmesh nodes` shows it\nor start another one: --name NAME")
            }
            StartError::Identity(IdentityError::Name(_)) => Self::usage(error.to_string()),
            StartError::Bind(BindError::Config(ConfigError { field: "web.certificate", rule })) => {
                Self::usage(format!("--web-cert {rule}")).hint(
                    "name the certificate of the web server and its key: --web-cert FILE --web-key FILE",
                )
            }
            StartError::Bind(BindError::Config(ConfigError { field: "web.authorities", rule })) => {
                Self::usage(format!("--web-authority {rule}"))
            }
            StartError::Bind(_) => Self::failed(error.to_string()).hint(
                "choose another address: --listen quic://HOST:PORT; port 0 lets the system choose a port",
            ),
            _ => Self::failed(error.to_string()),
        };
        Self { start: Some(Box::new(error)), ..problem }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn a_cause_is_shown_once() {
        #[derive(Debug, thiserror::Error)]
        #[error("{0}")]
        struct Outer(&'static str, #[source] io::Error);

        let outer = |text| with_causes(&Outer(text, io::Error::other("the disk is full")));
        assert_eq!(outer("cannot save"), "cannot save: the disk is full");
        assert_eq!(outer("cannot save: the disk is full"), "cannot save: the disk is full");
    }

    #[test]
    fn the_hint_survives_conversion_to_another_error() {
        let error: Box<dyn Error + Send + Sync> =
            ProgramError::usage("the port is wrong").hint("write a number").into();
        assert_eq!(error.to_string(), "the port is wrong\nwrite a number");
    }
}
