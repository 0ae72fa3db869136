//! The settings file: the node's settings, followed by the program's tables.

use std::{
    collections::BTreeMap,
    fmt, io,
    ops::Range,
    path::{Path, PathBuf},
};

use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use super::setting::{Origin, Setting, read_variable, variable};
use crate::run::{
    parse::{
        encoding,
        names::{self, Match},
    },
    problem::ProgramError,
};

/// The default settings file.
const DEFAULT_PATH: &str = "qmesh.toml";

/// Typographic spaces and quotes from web pages and word processors, which are invalid in TOML.
const TYPOGRAPHIC: [char; 8] =
    ['\u{a0}', '\u{200b}', '\u{201c}', '\u{201d}', '\u{201e}', '\u{2018}', '\u{2019}', '\u{feff}'];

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

/// A value of the file, and its line.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Entry {
    pub(super) line: usize,
    pub(super) value: Value,
}

/// A TOML value.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value {
    Text(String),
    Integer(i128),
    Float(f64),
    Bool(bool),
    /// A date or a time.
    Datetime(String),
    List(Vec<Entry>),
    Table(BTreeMap<String, Entry>),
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
        match encoding::read_file(path) {
            Ok(text) => Self::parse(path, &text).map(Some),
            Err(error) if named.is_none() && error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => {
                let what = format!("cannot read the settings in {}: {error}", path.display());
                Err(ProgramError::usage(what).hint("name another file: --config FILE, or QMESH_CONFIG"))
            }
        }
    }

    pub(super) fn parse(path: &Path, text: &str) -> Result<Self, ProgramError> {
        let root = DeTable::parse(text).map_err(|error| {
            let line = line(text, &error.span().unwrap_or_default());
            let what = format!("{}, line {line}: {}", path.display(), error.message());
            let source_line = text.lines().nth(line - 1).unwrap_or_default().trim();
            let paste_hint = source_line.chars().find(|c| TYPOGRAPHIC.contains(c)).map(|character| {
                format!("U+{:04X} probably came from copy and paste: retype this line", u32::from(character))
            });
            let syntax_hint =
                || "write KEY = VALUE, with strings in straight quotes: name = \"lobby\"".to_owned();
            // Quote only the key, because the value may be a password.
            let key = source_line.split_once('=').map_or("", |(key, _value)| key).chars();
            let key: String = key.filter(|c| !c.is_control()).collect();
            let key = if key.is_empty() { key } else { format!("{key}= …\n") };
            ProgramError::usage(what).hint(format!("{key}{}", paste_hint.unwrap_or_else(syntax_hint)))
        })?;
        let mut file = Self { path: path.to_owned(), settings: BTreeMap::new(), tables: BTreeMap::new() };
        let mut entries: Vec<_> = entries(text, root.into_inner()).into_iter().collect();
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
            (Match::Same(_), Some(setting)) if is_table => {
                error_at_line(self, format!("`{key}` is a setting, not a table: write {} = …", setting.key))
            }
            (Match::Same(_), Some(setting)) => match self.settings.insert(setting.key, entry) {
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

/// The entries of a table, each with the line of its key.
fn entries(text: &str, table: DeTable<'_>) -> BTreeMap<String, Entry> {
    let entry = |(key, value): (Spanned<_>, Spanned<_>)| {
        let line = line(text, &key.span());
        (String::from(key.into_inner()), Entry { line, value: convert(text, value.into_inner()) })
    };
    table.into_iter().map(entry).collect()
}

fn convert(text: &str, value: DeValue<'_>) -> Value {
    match value {
        DeValue::String(value) => Value::Text(value.into_owned()),
        DeValue::Integer(number) => {
            let parsed = i128::from_str_radix(number.as_str(), number.radix());
            // Keep an integer that overflows `i128` as a string, so that the error can quote it. No setting
            // accepts such a number.
            parsed.map_or_else(|_| Value::Text(number.to_string()), Value::Integer)
        }
        DeValue::Float(number) => {
            let parsed = number.as_str().parse();
            parsed.map_or_else(|_| Value::Text(number.to_string()), Value::Float)
        }
        DeValue::Boolean(value) => Value::Bool(value),
        DeValue::Datetime(moment) => Value::Datetime(moment.to_string()),
        DeValue::Array(items) => {
            let item = |item: Spanned<DeValue<'_>>| Entry {
                line: line(text, &item.span()),
                value: convert(text, item.into_inner()),
            };
            Value::List(items.into_iter().map(item).collect())
        }
        DeValue::Table(table) => Value::Table(entries(text, table)),
    }
}

/// The 1-based line number at which a range of the text starts.
fn line(text: &str, part: &Range<usize>) -> usize {
    let before = text.as_bytes().get(..part.start).unwrap_or(text.as_bytes());
    before.iter().filter(|byte| **byte == b'\n').count() + 1
}

// === impl Value ===

impl Value {
    /// Whether the value is a table, or several (`[[route]]`).
    fn is_table(&self) -> bool {
        match self {
            Self::Table(_) => true,
            Self::List(items) => items.first().is_some_and(|item| matches!(item.value, Self::Table(_))),
            _ => false,
        }
    }
}

/// Formats a value as a flag's argument. Lists are separated by commas.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) | Self::Datetime(text) => f.write_str(text),
            Self::Integer(number) => number.fmt(f),
            Self::Float(number) => number.fmt(f),
            Self::Bool(is_on) => is_on.fmt(f),
            Self::List(items) => {
                let items: Vec<_> = items.iter().map(|item| item.value.to_string()).collect();
                f.write_str(&items.join(", "))
            }
            Self::Table(_) => f.write_str("a table"),
        }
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
