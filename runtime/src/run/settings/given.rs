//! Converts settings from the environment and the file to command-line arguments.

use std::{
    ffi::{OsStr, OsString},
    iter,
    path::Path,
};

use clap::{
    Arg, ArgAction, Command,
    error::{ContextKind, ContextValue},
};

use super::setting::{Origin, Setting, read_variable};
use crate::run::{
    parse::paths,
    problem::ProgramError,
    toml_file::{Entry, Value},
};

/// The conventional log filter variable of Rust programs. `QMESH_LOG` overrides it.
const RUST_LOG: &str = "RUST_LOG";

/// A setting's value from the environment or the file.
pub(super) struct ExternalValue {
    pub(super) setting: &'static Setting,
    pub(super) values: Vec<OsString>,
    pub(super) origin: Origin,
}

/// Adds the values in `given` to the arguments as flags, before any `--` separator.
pub(super) fn with_external_values(argv: &[OsString], given: &[ExternalValue]) -> Vec<OsString> {
    let end = argv.iter().position(|argument| argument == "--").unwrap_or(argv.len());
    let (before, after) = argv.split_at(end);
    let flags = given.iter().flat_map(|given| {
        given.values.iter().map(|value| {
            let mut argument = OsString::from(format!("--{}=", given.setting.flag()));
            argument.push(value);
            argument
        })
    });
    before.iter().cloned().chain(flags).chain(after.iter().cloned()).collect()
}

impl Setting {
    /// Reads the setting from the environment.
    ///
    /// # Errors
    /// Fails if the value is invalid.
    pub(super) fn read_variable(&'static self, arg: &Arg) -> Result<Option<ExternalValue>, ProgramError> {
        let variable_name = self.variable();
        let Some(value) = read_variable(&variable_name) else {
            // Fall back to `RUST_LOG`. Other programs also read that variable, so an invalid value is
            // ignored.
            let value = (self.key == "log").then(|| read_variable(RUST_LOG)).flatten();
            let value = value.filter(|value| check(arg, value).is_ok());
            let origin = Origin::Variable(RUST_LOG.to_owned());
            return Ok(value.map(|value| ExternalValue { setting: self, values: vec![value], origin }));
        };
        match check(arg, &value) {
            Ok(()) => Ok(Some(ExternalValue {
                setting: self,
                values: vec![value],
                origin: Origin::Variable(variable_name),
            })),
            Err(why) => {
                let what = format!("{variable_name}=`{}` is wrong: {why}", value.display());
                Err(ProgramError::usage(what))
            }
        }
    }

    /// Reads the setting from the file.
    ///
    /// # Errors
    /// Fails if the value is invalid.
    pub(super) fn read_entry(
        &'static self,
        arg: &Arg,
        path: &Path,
        entry: &Entry,
    ) -> Result<ExternalValue, ProgramError> {
        let error_at_line = |line: usize, why: String| {
            ProgramError::usage(format!("{}, line {line}: {}: {why}", path.display(), self.key))
        };
        let items = match &entry.value {
            Value::List(_) if !matches!(arg.get_action(), ArgAction::Append) => {
                return Err(error_at_line(entry.line, "takes one value, not a list".to_owned()));
            }
            Value::List(items) => items.iter().collect(),
            _ => vec![entry],
        };
        let values = items.into_iter().map(|item| {
            // Trim white space left by copy and paste.
            let value = paths::trimmed(item.value.to_string().into());
            check(arg, &value)
                .map_err(|why| error_at_line(item.line, format!("`{}` is wrong: {why}", value.display())))?;
            Ok::<_, ProgramError>(value)
        });
        let values = values.collect::<Result<_, _>>()?;
        Ok(ExternalValue {
            setting: self,
            values,
            origin: Origin::File { path: path.to_owned(), line: entry.line },
        })
    }
}

/// Checks a value with the parser of the flag.
fn check(arg: &Arg, value: &OsStr) -> Result<(), String> {
    let mut argument = OsString::from(format!("--{}=", arg.get_long().unwrap_or_default()));
    argument.push(value);
    let single_flag = Command::new("setting").no_binary_name(true).arg(arg.clone().global(false));
    let Err(error) = single_flag.try_get_matches_from(iter::once(argument)) else { return Ok(()) };
    let why = std::error::Error::source(&error).map(ToString::to_string);
    Err(why.unwrap_or_else(|| match error.get(ContextKind::ValidValue) {
        Some(ContextValue::Strings(known)) if !known.is_empty() => {
            format!("write one of {}", known.join(", "))
        }
        _ => error.kind().to_string(),
    }))
}
