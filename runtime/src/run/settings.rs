//! The settings of a node: each has one name, for its flag, its variable and its key in the file. A
//! flag overrides the variable, which overrides the file.
//!
//! All values go through the parser of the flag: what the environment and the file say is added to
//! the command line, which is then parsed once more.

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
    file::{OwnValue, SettingsFile},
    given::{Given, with},
};
use crate::run::problem::ProgramError;

/// A setting as it applies to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Which setting.
    pub setting: &'static Setting,
    /// Its value, if it has one.
    pub value: Option<String>,
    /// Where the value comes from.
    pub origin: Origin,
}

/// The settings of a command, and what it takes to read them again.
#[derive(Clone, Debug)]
pub struct Settings {
    command: Command,
    words: Vec<OsString>,
    file: Option<SettingsFile>,
    /// All settings, in the order of [`SETTINGS`].
    pub applied: Vec<Applied>,
    /// The flags of the command, with the values of all sources.
    pub matches: ArgMatches,
    /// The tables that the program has read.
    tables: Arc<Mutex<BTreeSet<String>>>,
}

/// A command line that was read.
#[derive(Debug)]
pub struct CommandLine {
    /// The whole command line.
    pub matches: ArgMatches,
    /// The settings, if the command has any.
    pub settings: Option<Settings>,
}

/// Why a command line cannot be read.
#[derive(Debug)]
pub enum Refused {
    /// The words are wrong, or ask for help.
    Words(Box<clap::Error>),
    /// The environment or the file is wrong.
    Settings(ProgramError),
}

/// The innermost command that has settings: as it is defined, and as it was typed.
#[derive(Clone, Copy)]
struct Typed<'a> {
    command: &'a Command,
    matches: &'a ArgMatches,
}

impl Settings {
    /// Reads a command line. If its command has settings, it gets those of the environment and of
    /// the file, too.
    ///
    /// # Errors
    /// A word, a variable or the file is wrong.
    pub fn read(command: Command, words: Vec<OsString>) -> Result<CommandLine, Refused> {
        let matches = command.clone().try_get_matches_from(&words)?;
        let Some(typed) = Typed::find(&command, &matches) else {
            return Ok(CommandLine { matches, settings: None });
        };
        let named = typed.matches.get_one::<PathBuf>("config").filter(|path| !path.as_os_str().is_empty());
        let file = SettingsFile::find(named.map(PathBuf::as_path))?;
        let given = typed.given(file.as_ref())?;
        let matches = command.clone().try_get_matches_from(with(&words, &given))?;
        let Some(typed) = Typed::find(&command, &matches) else {
            return Ok(CommandLine { matches, settings: None });
        };
        let applied = SETTINGS.iter().map(|setting| typed.applied(setting, &given)).collect();
        let of_command = typed.matches.clone();
        let settings = Self { command, words, file, applied, matches: of_command, tables: Arc::default() };
        Ok(CommandLine { matches, settings: Some(settings) })
    }

    /// The settings of the program in a table of the file, with variables over them.
    ///
    /// # Errors
    /// A value is missing or wrong, or the table has an unknown key.
    pub(super) fn of_program<T: DeserializeOwned>(&self, table: &str) -> Result<T, ProgramError> {
        self.tables.lock().insert(table.to_owned());
        own::read(self.file.as_ref(), table)
    }

    /// Warns of what looks like a setting and is none.
    pub fn warn(&self) {
        setting::warn_of_mistyped_variables();
    }

    /// The settings file, if there is one.
    pub(super) fn file(&self) -> Option<&Path> {
        self.file.as_ref().map(|file| file.path.as_path())
    }

    /// The values in the tables of the program, by their keys (`shop.http`), with variables over
    /// them.
    pub(super) fn of_tables(&self) -> Vec<OwnValue> {
        self.file.as_ref().map(SettingsFile::values).unwrap_or_default()
    }

    /// Reads the same settings again: the file may have changed.
    ///
    /// # Errors
    /// The file is wrong now, or gone. Without it, a node would lose its rules.
    pub(super) fn again(&self) -> Result<Self, ProgramError> {
        let read = Self::read(self.command.clone(), self.words.clone());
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

    /// The settings whose values differ from those before.
    pub(super) fn changes(&self, before: &Self) -> impl Iterator<Item = &Applied> {
        let pairs = self.applied.iter().zip(&before.applied);
        pairs.filter(|(now, before)| now.value != before.value).map(|(now, _)| now)
    }

    /// The keys in the tables that the program has read whose values differ from those before.
    pub(super) fn changed_keys(&self, before: &Self) -> BTreeSet<String> {
        let tables = self.tables.lock();
        let is_read = |own: &OwnValue| tables.iter().any(|table| own.is_in(table));
        let values = |settings: &Self| -> BTreeSet<_> {
            let own = settings.of_tables().into_iter().filter(is_read);
            own.map(|own| (own.key, own.value)).collect()
        };
        values(self).symmetric_difference(&values(before)).map(|(key, _)| key.clone()).collect()
    }
}

// === impl Typed ===

impl<'a> Typed<'a> {
    fn find(command: &'a Command, matches: &'a ArgMatches) -> Option<Self> {
        let below = matches.subcommand().and_then(|(name, matches)| {
            let command = command.find_subcommand(name)?;
            Self::find(command, matches)
        });
        let has_settings = || command.get_arguments().any(|arg| arg.get_id() == "config");
        below.or_else(|| has_settings().then_some(Self { command, matches }))
    }

    /// What the environment and the file say about the settings that were not typed.
    fn given(self, file: Option<&SettingsFile>) -> Result<Vec<Given>, ProgramError> {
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

    /// A setting as it applies, after everything that was given has been parsed.
    fn applied(self, setting: &'static Setting, given: &[Given]) -> Applied {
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
