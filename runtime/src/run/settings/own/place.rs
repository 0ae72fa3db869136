//! Looks up a key, first in the environment and then in the file.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    path::Path,
};

use super::unreadable::{DeserializeError, ErrorKind, Location};
use crate::run::{
    parse::names::{self, Match},
    settings::setting::{Origin, read_variable, variable},
    toml_file::{Entry, Value},
};

/// A settings key and its value.
#[derive(Clone, Debug)]
pub(super) struct KeyValue<'a> {
    /// The full key, such as `shop.http`.
    key: String,
    file: Option<&'a Path>,
    /// The line in the file; 0 if the key is not in a file.
    line: usize,
    pub(super) value: RawValue<'a>,
}

/// The value found for a key.
#[derive(Clone, Debug)]
pub(super) enum RawValue<'a> {
    /// The value of an environment variable.
    Variable(String),
    /// An item of a comma-separated list.
    ListItem(String),
    /// A value of the file.
    Entry(&'a Value),
    /// No value, although environment variables may set nested keys.
    Nothing,
}

// === impl KeyValue ===

impl<'a> KeyValue<'a> {
    /// The top-level table `name`. `entry` is the table's entry in the file, if it has one.
    pub(super) fn table(name: &str, file: Option<&'a Path>, entry: Option<&'a Entry>) -> Self {
        let value = entry.map_or(RawValue::Nothing, |entry| RawValue::Entry(&entry.value));
        Self { key: name.to_owned(), file, line: entry.map_or(0, |entry| entry.line), value }
    }

    /// Whether this key is the program's top-level table, and the file does not contain that table.
    pub(super) fn is_missing_table(&self) -> bool {
        matches!(self.value, RawValue::Nothing) && !self.key.contains('.')
    }

    /// The value's location, for error messages.
    pub(super) fn location(&self) -> Location {
        let origin = match (&self.value, self.file) {
            (RawValue::Variable(_) | RawValue::ListItem(_), _) if self.line == 0 => {
                Origin::Variable(variable(&self.key))
            }
            (_, Some(path)) if self.line > 0 => Origin::File { path: path.to_owned(), line: self.line },
            _ => Origin::Default,
        };
        Location { key: self.key.clone(), origin }
    }

    /// The value as a string, unless it is a list or a table.
    pub(super) fn text(&self) -> Option<String> {
        match &self.value {
            RawValue::Variable(text) | RawValue::ListItem(text) => Some(text.clone()),
            RawValue::Entry(Value::List(_) | Value::Table(_)) | RawValue::Nothing => None,
            RawValue::Entry(value) => Some(value.to_string()),
        }
    }

    /// The items of a list. A string is split at commas.
    pub(super) fn items(&self) -> Option<Vec<Self>> {
        if let RawValue::Entry(Value::List(items)) = self.value {
            let item = |item: &'a Entry| Self {
                line: item.line,
                value: RawValue::Entry(&item.value),
                ..self.clone()
            };
            return Some(items.iter().map(item).collect());
        }
        let text = self.text()?;
        let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
        Some(parts.map(|part| Self { value: RawValue::ListItem(part.to_owned()), ..self.clone() }).collect())
    }

    /// The value of a nested key, which a variable may override.
    pub(super) fn child(&self, name: &str, entry: Option<&'a Entry>) -> Self {
        let key = format!("{}.{name}", self.key);
        let from_env = read_variable(&variable(&key)).and_then(|value| value.into_string().ok());
        let (line, value) = match (from_env, entry) {
            (Some(text), _) => (0, RawValue::Variable(text)),
            (None, Some(entry)) => (entry.line, RawValue::Entry(&entry.value)),
            (None, None) => (0, RawValue::Nothing),
        };
        Self { key, file: self.file, line, value }
    }

    /// The entries of a table.
    pub(super) fn entries(&self) -> Option<&'a BTreeMap<String, Entry>> {
        if let RawValue::Entry(Value::Table(entries)) = self.value { Some(entries) } else { None }
    }

    /// The values of the fields of a struct.
    ///
    /// # Errors
    /// Fails if the table has an unknown key.
    pub(super) fn fields(
        &self,
        fields: &'static [&'static str],
    ) -> Result<Vec<(&'static str, Self)>, DeserializeError> {
        let mut in_file = BTreeMap::new();
        for (key, entry) in self.entries().into_iter().flatten() {
            match names::find(key, fields.iter().copied()) {
                Match::Same(field) => drop(in_file.insert(field, entry)),
                matched => {
                    let known = names::join(fields.iter().copied());
                    let suggestion = names::did_you_mean(matched);
                    let what = format!("there is no setting `{key}`{suggestion} (known: {known})");
                    let unknown = Self { line: entry.line, ..self.clone() };
                    return Err(DeserializeError {
                        what: ErrorKind::Wrong(what),
                        at: Some(unknown.location()),
                    });
                }
            }
        }
        let set = self.set_by_variables(fields);
        let is_present = |field: &&&str| in_file.contains_key(**field) || set.contains(**field);
        let present = fields.iter().filter(is_present);
        Ok(present.map(|field| (*field, self.child(field, in_file.get(field).copied()))).collect())
    }

    /// The fields that a variable sets, either directly or through a nested key.
    fn set_by_variables(&self, fields: &'static [&'static str]) -> BTreeSet<&'static str> {
        let variables: Vec<_> =
            fields.iter().map(|field| (variable(&format!("{}.{field}", self.key)), *field)).collect();
        // Map a variable to the field with the longest matching name: `QMESH_SHOP_HTTP_PORT` sets `http_port`
        // if that field exists, and `http.port` otherwise.
        let field_of_variable = |name: String| {
            let has_prefix = |prefix: &str| {
                name.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('_'))
            };
            let candidates = variables.iter().filter(|(prefix, _)| has_prefix(prefix));
            candidates.max_by_key(|(prefix, _)| prefix.len()).map(|(_, field)| *field)
        };
        let names = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        names.filter(|name| read_variable(name).is_some()).filter_map(field_of_variable).collect()
    }
}
