//! Reads the tables and values of a policy file, and words its errors.

use std::{collections::BTreeMap, fmt::Display, ops::RangeInclusive, str::FromStr};

use crate::{
    policy::{PolicyError, model::Setting},
    report::names::{Match, did_you_mean, find},
    run::toml_file::{Entry, Value},
};

pub(super) type Result<T> = std::result::Result<T, PolicyError>;

/// A table whose keys are all known.
pub(super) struct Table<'a> {
    line: usize,
    name: &'a str,
    entries: &'a BTreeMap<String, Entry>,
}

/// A value, and the key that it belongs to.
#[derive(Clone, Copy)]
pub(super) struct Field<'a> {
    key: &'a str,
    entry: &'a Entry,
}

impl<'a> Table<'a> {
    pub(super) fn root(entries: &'a BTreeMap<String, Entry>, keys: &[&str]) -> Result<Self> {
        Self { line: 1, name: "a policy", entries }.checked(keys)
    }

    fn checked(self, keys: &[&str]) -> Result<Self> {
        let unknown = self.entries.iter().filter(|(key, _)| !keys.contains(&key.as_str()));
        let Some((key, entry)) = unknown.min_by_key(|(_, entry)| entry.line) else { return Ok(self) };
        let advice = match find(key, keys.iter().copied()) {
            Match::None => format!("; its keys are {}", keys.join(", ")),
            similar => did_you_mean(similar),
        };
        Err(PolicyError { line: entry.line, what: format!("{} has no key `{key}`{advice}", self.name) })
    }

    pub(super) const fn line(&self) -> usize {
        self.line
    }

    pub(super) fn optional<T>(
        &self,
        key: &str,
        read: impl FnOnce(Field<'a>) -> Result<T>,
    ) -> Result<Option<T>> {
        self.entries.get_key_value(key).map(|(key, entry)| read(Field { key, entry })).transpose()
    }

    pub(super) fn required<T>(
        &self,
        key: &str,
        example: &str,
        read: impl FnOnce(Field<'a>) -> Result<T>,
    ) -> Result<T> {
        self.optional(key, read)?.ok_or_else(|| self.missing(key, example))
    }

    /// Like [`optional`](Self::optional), and keeps the line.
    pub(super) fn setting<T>(
        &self,
        key: &str,
        read: impl FnOnce(Field<'a>) -> Result<T>,
    ) -> Result<Option<Setting<T>>> {
        self.optional(key, |field| Ok(Setting { line: field.entry.line, value: read(field)? }))
    }

    /// Reads each table of `[[key]]`.
    pub(super) fn each<T>(&self, key: &str, read: impl Fn(Field<'a>) -> Result<T>) -> Result<Vec<T>> {
        let read_all = |field: Field<'a>| match field.entry.value {
            Value::List(_) => field.list(read),
            _ => Err(field.error(format!("write [[{key}]], with double brackets, above each rule"))),
        };
        Ok(self.optional(key, read_all)?.unwrap_or_default())
    }

    pub(super) fn missing(&self, key: &str, example: &str) -> PolicyError {
        PolicyError { line: self.line, what: format!("{} needs `{key}`: add {key} = {example}", self.name) }
    }
}

impl<'a> Field<'a> {
    pub(super) const fn key(self) -> &'a str {
        self.key
    }

    pub(super) const fn error(self, what: String) -> PolicyError {
        PolicyError { line: self.entry.line, what }
    }

    pub(super) fn expected(self, what: &str) -> PolicyError {
        self.error(format!("`{}` needs {what}", self.key))
    }

    fn entries(self) -> Result<&'a BTreeMap<String, Entry>> {
        match &self.entry.value {
            Value::Table(entries) => Ok(entries),
            _ => Err(self.expected("a table: { KEY = VALUE }")),
        }
    }

    pub(super) fn table(self, keys: &[&str]) -> Result<Table<'a>> {
        Table { line: self.entry.line, name: self.key, entries: self.entries()? }.checked(keys)
    }

    /// Reads a table whose keys are names.
    pub(super) fn map<T>(self, read: impl Fn(Self) -> Result<T>) -> Result<BTreeMap<String, T>> {
        let mut map = BTreeMap::new();
        for (key, entry) in self.entries()? {
            map.insert(key.clone(), read(Self { key, entry })?);
        }
        Ok(map)
    }

    /// Reads a list that is not empty. A single value counts as a list.
    pub(super) fn list<T>(self, read: impl Fn(Self) -> Result<T>) -> Result<Vec<T>> {
        match &self.entry.value {
            Value::List(items) if items.is_empty() => Err(self.expected("at least one entry")),
            Value::List(items) => items.iter().map(|entry| read(Self { entry, ..self })).collect(),
            _ => Ok(vec![read(self)?]),
        }
    }

    pub(super) fn text(self) -> Result<String> {
        match &self.entry.value {
            Value::Text(text) => Ok(text.clone()),
            _ => Err(self.expected("a string in quotes")),
        }
    }

    pub(super) fn parsed<T: FromStr<Err: Display>>(self) -> Result<T> {
        self.text()?.parse().map_err(|error: T::Err| self.error(error.to_string()))
    }

    pub(super) fn one_of<T: Copy>(self, choices: &[(&str, T)]) -> Result<T> {
        let (text, names) = (self.text()?, || choices.iter().map(|(name, _)| *name));
        let chosen = choices.iter().find(|(name, _)| find(&text, names()) == Match::Same(name));
        let expected = || self.expected(&format!("\"{}\"", names().collect::<Vec<_>>().join("\" or \"")));
        chosen.map(|(_, value)| *value).ok_or_else(expected)
    }

    pub(super) fn flag(self) -> Result<bool> {
        match self.entry.value {
            Value::Bool(is_set) => Ok(is_set),
            _ => Err(self.expected("true or false, without quotes")),
        }
    }

    pub(super) fn number(self, range: RangeInclusive<u32>) -> Result<u32> {
        let number = match self.entry.value {
            Value::Integer(number) => u32::try_from(number).ok().filter(|number| range.contains(number)),
            _ => None,
        };
        number.ok_or_else(|| {
            self.expected(&format!("a whole number from {} to {}", range.start(), range.end()))
        })
    }

    /// Reads `5`, `0.5` or `"5%"`.
    pub(super) fn percent(self) -> Option<f64> {
        match &self.entry.value {
            Value::Integer(number) => Some(*number as f64),
            Value::Float(number) => Some(*number),
            Value::Text(text) => text.strip_suffix('%')?.trim().parse().ok(),
            _ => None,
        }
    }
}
