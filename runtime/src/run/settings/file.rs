//! The settings file: the node's settings, followed by the program's tables.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use super::setting::{Origin, Setting, read_variable, variable};
use crate::{
    files,
    run::{
        parse::names::{self, Match},
        problem::ProgramError,
        toml_file::{self, Entry, SyntaxError, Value},
    },
};

/// The default settings file.
const DEFAULT_PATH: &str = "qmesh.toml";

/// A parsed settings file.
#[derive(Clone, Debug)]
pub(super) struct SettingsFile {
    pub(super) path: PathBuf,
    /// The settings of the node, by key.
    settings: BTreeMap<&'static str, Entry>,
    /// The tables of the program.
    pub(super) tables: BTreeMap<String, Entry>,
}

/// A value of the program's own settings, as opposed to the node's.
#[derive(Clone, Debug)]
pub(in crate::run) struct ProgramValue {
    pub(in crate::run) key: String,
    pub(in crate::run) value: String,
    pub(in crate::run) origin: Origin,
}

// === impl ProgramValue ===

impl ProgramValue {
    /// Whether the value is in the given table.
    pub(in crate::run) fn is_in(&self, table: &str) -> bool {
        let (first, _) = self.key.split_once('.').unwrap_or((&self.key, ""));
        matches!(names::find(table, [first]), Match::Same(_))
    }
}

// === impl SettingsFile ===

impl SettingsFile {
    /// Reads the named file, or else the default one if it exists.
    ///
    /// # Errors
    /// Fails if the file cannot be read, is not TOML, or has an unknown key.
    pub(super) fn find(named: Option<&Path>) -> Result<Option<Self>, ProgramError> {
        let path = named.unwrap_or_else(|| Path::new(DEFAULT_PATH));
        match files::read_text(path, files::BYTES_MAX) {
            Ok(text) => Self::parse(path, &text).map(Some),
            Err(error) if named.is_none() && error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => {
                let what = format!("cannot read the settings in {}: {error}", path.display());
                Err(ProgramError::usage(what).hint("name another file: --config FILE, or QMESH_CONFIG"))
            }
        }
    }

    pub(super) fn parse(path: &Path, text: &str) -> Result<Self, ProgramError> {
        let entries =
            toml_file::parse(text).map_err(|SyntaxError { line, message, source_line, hint }| {
                // Quote only the key, because the value may be a password.
                let key = source_line.split_once('=').map_or("", |(key, _value)| key).chars();
                let key: String = key.filter(|c| !c.is_control()).collect();
                let key = if key.is_empty() { key } else { format!("{key}= …\n") };
                ProgramError::usage(format!("{}, line {line}: {message}", path.display()))
                    .hint(format!("{key}{hint}"))
            })?;
        let mut file = Self { path: path.to_owned(), settings: BTreeMap::new(), tables: BTreeMap::new() };
        let mut entries: Vec<_> = entries.into_iter().collect();
        entries.sort_by_key(|(_, entry)| entry.line);
        for (key, entry) in entries {
            file.add(key, entry)?;
        }
        Ok(file)
    }

    fn add(&mut self, key: String, entry: Entry) -> Result<(), ProgramError> {
        let line = entry.line;
        let error_at_line = |file: &Self, what: String| {
            Err(ProgramError::usage(format!("{}, line {line}: {what}", file.path.display())))
        };
        let is_table = entry.value.is_table();
        let matched = names::find(&key, Setting::keys());
        match (matched, Setting::of(matched)) {
            // Programs have had tables `limit` for longer than the node has had that setting.
            (Match::Same(_), Some(setting)) if is_table && setting.key != "limit" => {
                error_at_line(self, format!("`{key}` is a setting, not a table: write {} = …", setting.key))
            }
            (Match::Same(_), Some(setting)) if !is_table => match self.settings.insert(setting.key, entry) {
                None => Ok(()),
                Some(first) => error_at_line(self, format!("`{key}` is already set in line {}", first.line)),
            },
            _ if is_table => {
                self.tables.insert(key, entry);
                Ok(())
            }
            _ => error_at_line(self, format!("there is no setting `{key}`{}", names::did_you_mean(matched)))
                .map_err(|error| error.hint(format!("the settings are {}", names::join(Setting::keys())))),
        }
    }

    /// The values in the program's tables, with overrides from the environment.
    pub(super) fn values(&self) -> Vec<ProgramValue> {
        let mut values = Vec::new();
        for (name, entry) in &self.tables {
            self.collect(name.clone(), entry, &mut values);
        }
        values
    }

    fn collect(&self, key: String, entry: &Entry, values: &mut Vec<ProgramValue>) {
        if let Value::Table(entries) = &entry.value {
            return entries
                .iter()
                .for_each(|(name, entry)| self.collect(format!("{key}.{name}"), entry, values));
        }
        let variable = variable(&key);
        let (value, origin) = match read_variable(&variable) {
            Some(value) => (value.display().to_string(), Origin::Variable(variable)),
            None => {
                let origin = Origin::File { path: self.path.clone(), line: entry.line };
                (entry.value.to_string(), origin)
            }
        };
        values.push(ProgramValue { key, value, origin });
    }

    /// The value of a setting. An empty string counts as unset, like an empty variable.
    pub(super) fn get(&self, setting: &Setting) -> Option<&Entry> {
        let is_empty = |entry: &&Entry| matches!(&entry.value, Value::Text(text) if text.trim().is_empty());
        self.settings.get(setting.key).filter(|entry| !is_empty(entry))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_error(text: &str) -> String {
        SettingsFile::parse(Path::new("qmesh.toml"), text).unwrap_err().to_string()
    }

    #[test]
    fn errors_report_their_line() {
        for (text, parts) in [
            (
                "name = \"a\"\nlistn = \"x\"\n",
                ["line 2: there is no setting `listn`", "did you mean listen?"],
            ),
            ("name = lobby\n", ["line 1", "with strings in straight quotes"]),
            ("name = \u{201c}lobby\u{201d}\n", ["line 1", "U+201C probably came from copy and paste"]),
            ("\nname = \"a\"\nname = \"b\"\n", ["line 3", "name"]),
            ("data_dir = \"a\"\ndata-dir = \"b\"\n", ["line 2", "is already set in line 1"]),
            ("[console]\nport = 1\n", ["line 1: `console` is a setting", "console = …"]),
        ] {
            let error = parse_error(text);
            assert!(parts.iter().all(|part| error.contains(part)), "{text}: {error}");
        }
    }

    #[test]
    fn a_value_that_may_be_a_password_is_not_shown() {
        let error = parse_error("[shop]\npassword = hunter2\n");
        assert!(error.contains("line 2"), "{error}");
        let shown = format!("{:?}", SettingsFile::parse(Path::new("x"), "password = hunter2\n"));
        assert!(shown.contains("password = …") && !shown.contains("hunter2"), "{shown}");
    }

    #[test]
    fn any_string_parses_or_is_rejected_with_a_line_number() {
        let text = "([a-z]{1,4} ?= ?[\"0-9a-z\\[\\],. ]{0,6}\n|\\[[a-z.]{0,4}\\]\n|[^a]){0,6}";
        qmesh_test_support::seeded::run(&text, |text| {
            if let Err(error) = SettingsFile::parse(Path::new("x"), &text) {
                assert!(error.to_string().starts_with("x, line "), "{text:?}: {error}");
            }
        });
    }

    #[test]
    fn a_key_may_be_written_as_its_flag() {
        let file = SettingsFile::parse(Path::new("x"), "data-dir = \"a\"\n[shop]\nport = 0x50\n").unwrap();
        assert_eq!(file.settings["data_dir"].value, Value::Text("a".to_owned()));
        let Value::Table(shop) = &file.tables["shop"].value else { panic!("{file:?}") };
        assert_eq!(shop["port"], Entry { line: 3, value: Value::Integer(80) });
    }
}
