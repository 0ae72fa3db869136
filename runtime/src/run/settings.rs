//! A node's settings. Each has one name, from which its flag, environment variable and file key derive. A
//! flag overrides the variable, which overrides the file.
//!
//! All values go through the flag's parser: values from the environment and the file are added to the command
//! line, which is then parsed again.

mod file;
mod given;
mod own;
mod setting;

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    path::{Path, PathBuf},
    sync::Arc,
};

use clap::{Arg, ArgMatches, Command, parser::ValueSource};

use parking_lot::Mutex;
use serde::de::DeserializeOwned;

pub use self::setting::{Origin, SETTINGS, Setting};
use self::{
    file::{ProgramValue, SettingsFile},
    given::{ExternalValue, with_external_values},
};
use crate::run::problem::ProgramError;

/// The effective value of a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The setting.
    pub setting: &'static Setting,
    /// Its value, if it has one.
    pub value: Option<String>,
    /// Where the value comes from.
    pub origin: Origin,
}

/// A command's settings, and the state needed to reload them.
#[derive(Clone, Debug)]
pub struct Settings {
    command: Command,
    argv: Vec<OsString>,
    file: Option<SettingsFile>,
    /// All settings, in the order of [`SETTINGS`].
    pub applied: Vec<Applied>,
    /// The command's parsed flags, including the values from the environment and the settings file.
    pub matches: ArgMatches,
    /// The names of the settings file's tables that the program has read with `Program::settings`.
    tables: Arc<Mutex<BTreeSet<String>>>,
}

/// A parsed command line.
#[derive(Debug)]
pub struct CommandLine {
    /// The whole command line.
    pub matches: ArgMatches,
    /// The settings, if the command has any.
    pub settings: Option<Settings>,
}

/// An error parsing a command line.
#[derive(Debug)]
pub enum Refused {
    /// The arguments are invalid, or request help.
    Words(Box<clap::Error>),
    /// The environment or the file is invalid.
    Settings(ProgramError),
}

/// The innermost subcommand that has settings: its definition and its parsed arguments.
#[derive(Clone, Copy)]
struct ActiveCommand<'a> {
    command: &'a Command,
    matches: &'a ArgMatches,
}

impl Settings {
    /// Parses a command line. If the command has settings, merges in the environment and the file.
    ///
    /// # Errors
    /// Fails if an argument, a variable or the file is invalid.
    pub fn read(command: Command, argv: Vec<OsString>) -> Result<CommandLine, Refused> {
        let matches = command.clone().try_get_matches_from(&argv)?;
        let Some(active) = ActiveCommand::find(&command, &matches) else {
            return Ok(CommandLine { matches, settings: None });
        };
        let config_path =
            active.matches.get_one::<PathBuf>("config").filter(|path| !path.as_os_str().is_empty());
        let file = SettingsFile::find(config_path.map(PathBuf::as_path))?;
        let given = active.given(file.as_ref())?;
        let matches = command.clone().try_get_matches_from(with_external_values(&argv, &given))?;
        let Some(active) = ActiveCommand::find(&command, &matches) else {
            return Ok(CommandLine { matches, settings: None });
        };
        let applied = SETTINGS.iter().map(|setting| active.applied(setting, &given)).collect();
        let command_matches = active.matches.clone();
        let settings =
            Self { command, argv, file, applied, matches: command_matches, tables: Arc::default() };
        Ok(CommandLine { matches, settings: Some(settings) })
    }

    /// Reads the program's own settings from a table of the file, with overrides from the environment.
    ///
    /// # Errors
    /// Fails if a value is missing or invalid, or if the table has an unknown key.
    pub(super) fn program_settings<T: DeserializeOwned>(&self, table: &str) -> Result<T, ProgramError> {
        self.tables.lock().insert(table.to_owned());
        own::read(self.file.as_ref(), table)
    }

    /// Warns about names that look like misspelled settings.
    pub fn warn(&self) {
        setting::warn_of_mistyped_variables();
    }

    /// The settings file, if there is one.
    pub(super) fn file(&self) -> Option<&Path> {
        self.file.as_ref().map(|file| file.path.as_path())
    }

    /// The values in the program's tables, by key (`shop.http`), with overrides from the environment.
    pub(super) fn table_values(&self) -> Vec<ProgramValue> {
        self.file.as_ref().map(SettingsFile::values).unwrap_or_default()
    }

    /// Reloads the settings, since the file may have changed.
    ///
    /// # Errors
    /// Fails if the file is now invalid or missing. Without the file, a node would lose its authorization
    /// rules.
    pub(super) fn reread(&self) -> Result<Self, ProgramError> {
        let read = Self::read(self.command.clone(), self.argv.clone());
        let read = read.map_err(|refused| match refused {
            Refused::Settings(error) => error,
            Refused::Words(error) => ProgramError::usage(error.to_string()),
        })?;
        let settings = read.settings.ok_or_else(|| ProgramError::usage("the command has no settings"))?;
        if let (Some(before), None) = (&self.file, &settings.file) {
            let what = format!("the settings file {} is gone", before.path.display());
            return Err(ProgramError::usage(what).hint("put it back, or start the program again without it"));
        }
        Ok(Self { tables: Arc::clone(&self.tables), ..settings })
    }

    /// The settings whose values differ from `before`.
    pub(super) fn changes(&self, before: &Self) -> impl Iterator<Item = &Applied> {
        let pairs = self.applied.iter().zip(&before.applied);
        pairs.filter(|(now, before)| now.value != before.value).map(|(now, _)| now)
    }

    /// The keys whose values differ from `before`, in the tables that the program has read.
    pub(super) fn changed_keys(&self, before: &Self) -> BTreeSet<String> {
        let tables = self.tables.lock();
        let is_read = |own: &ProgramValue| tables.iter().any(|table| own.is_in(table));
        let values = |settings: &Self| -> BTreeSet<_> {
            let own = settings.table_values().into_iter().filter(is_read);
            own.map(|own| (own.key, own.value)).collect()
        };
        values(self).symmetric_difference(&values(before)).map(|(key, _)| key.clone()).collect()
    }
}

// === impl ActiveCommand ===

impl<'a> ActiveCommand<'a> {
    fn find(command: &'a Command, matches: &'a ArgMatches) -> Option<Self> {
        let innermost = matches.subcommand().and_then(|(name, matches)| {
            let command = command.find_subcommand(name)?;
            Self::find(command, matches)
        });
        let has_settings = || command.get_arguments().any(|arg| arg.get_id() == "config");
        innermost.or_else(|| has_settings().then_some(Self { command, matches }))
    }

    /// The values from the environment and the file, for the settings that were not given on the command
    /// line.
    fn given(self, file: Option<&SettingsFile>) -> Result<Vec<ExternalValue>, ProgramError> {
        let mut given = Vec::new();
        for setting in SETTINGS {
            let Some(arg) = self.arg(setting) else { continue };
            if self.matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine) {
                continue;
            }
            if let Some(variable) = setting.read_variable(arg)? {
                given.push(variable);
            } else if let Some((file, entry)) = file.and_then(|file| Some((file, file.get(setting)?))) {
                given.push(setting.read_entry(arg, &file.path, entry)?);
            }
        }
        Ok(given)
    }

    /// The flag of a setting.
    fn arg(self, setting: &Setting) -> Option<&'a Arg> {
        let flag = setting.flag();
        self.command.get_arguments().find(|arg| arg.get_long() == Some(&flag))
    }

    /// The effective value of a setting, after all sources have been parsed.
    fn applied(self, setting: &'static Setting, given: &[ExternalValue]) -> Applied {
        let id = self.arg(setting).map(|arg| arg.get_id().as_str());
        let raw = id.and_then(|id| self.matches.get_raw(id)).into_iter().flatten();
        let values: Vec<_> = raw.map(OsStr::to_string_lossy).collect();
        let source = id.and_then(|id| self.matches.value_source(id));
        let origin = match given.iter().find(|given| given.setting == setting) {
            Some(given) => given.origin.clone(),
            None if source == Some(ValueSource::CommandLine) => Origin::Flag,
            None => Origin::Default,
        };
        let value = (!values.is_empty()).then(|| values.join(", "));
        Applied { setting, value, origin }
    }
}

// === impl Refused ===

impl From<clap::Error> for Refused {
    fn from(error: clap::Error) -> Self {
        Self::Words(Box::new(error))
    }
}

impl From<ProgramError> for Refused {
    fn from(error: ProgramError) -> Self {
        Self::Settings(error)
    }
}
