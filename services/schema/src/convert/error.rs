//! The errors of conversions, and the messages that all formats share.

use std::fmt;

use qmesh::__private::letters;

use crate::types::{Length, Text};

pub(super) type Done = Result<(), ValueError>;

/// Maximum number of valid names that an error lists.
const LISTED_NAMES_MAX: usize = 12;

/// A value that does not fit its type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueError {
    /// The path to the value, such as `items[2].sku`. Empty for the top-level value.
    pub path: String,
    /// A description of the problem.
    pub problem: String,
}

/// The error of a [`Converter`](crate::Converter).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConvertError {
    /// The value is malformed, or does not fit its type.
    #[error(transparent)]
    Invalid(#[from] ValueError),
    /// The result would exceed this number of bytes.
    #[error("the value has more than {0} bytes after its conversion")]
    TooLarge(usize),
}

// === impl ValueError ===

impl ValueError {
    /// Creates an error for the top-level value.
    pub fn new(problem: impl Into<String>) -> Self {
        Self { path: String::new(), problem: problem.into() }
    }

    /// Prepends an object field to the error's path.
    #[must_use]
    pub fn within(self, field: &str) -> Self {
        self.prepend(excerpt(field))
    }

    /// Prepends an array index to the error's path.
    #[must_use]
    pub fn at(self, index: usize) -> Self {
        self.prepend(format!("[{index}]"))
    }

    /// Creates the error for a key that is none of the `fields`.
    pub fn unknown_field<N: AsRef<str>>(key: &str, fields: impl IntoIterator<Item = N>) -> Self {
        let (listed, suggestion) = list_and_suggest(fields, key);
        let known = if listed.is_empty() { "there are none" } else { "the fields are: " };
        Self::new(format!("unknown field; {known}{listed}{suggestion}")).within(key)
    }

    /// Creates the error for a `name` that is none of an enum's `variants`.
    pub fn unknown_variant<N: AsRef<str>>(name: &str, variants: impl IntoIterator<Item = N>) -> Self {
        let (listed, suggestion) = list_and_suggest(variants, name);
        Self::new(format!("expected one of {listed}, found {:?}{suggestion}", excerpt(name)))
    }

    fn prepend(self, step: String) -> Self {
        let dot = if self.path.is_empty() || self.path.starts_with('[') { "" } else { "." };
        Self { path: step + dot + &self.path, problem: self.problem }
    }
}

impl fmt::Display for ValueError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.path.is_empty() {
            f.write_str(&self.problem)
        } else {
            write!(f, "{}: {}", self.path, self.problem)
        }
    }
}

impl std::error::Error for ValueError {}

impl From<ConvertError> for ValueError {
    fn from(error: ConvertError) -> Self {
        match error {
            ConvertError::Invalid(error) => error,
            ConvertError::TooLarge(_) => Self::new(error.to_string()),
        }
    }
}

/// Finds the name that equals `given` if case, `_` and `-` are ignored.
pub(super) fn misspelled<N: AsRef<str>>(given: &str, names: impl IntoIterator<Item = N>) -> Option<N> {
    let given: String = letters(given).collect();
    names.into_iter().find(|name| letters(name.as_ref()).eq(given.chars()))
}

fn list_and_suggest<N: AsRef<str>>(all: impl IntoIterator<Item = N>, given: &str) -> (String, String) {
    let all: Vec<_> = all.into_iter().collect();
    let suggest = |name: &N| format!(" (did you mean {}?)", excerpt(name.as_ref()));
    (names(&all), misspelled(given, &all).map(suggest).unwrap_or_default())
}

/// Lists the first few names.
pub(super) fn names<N: AsRef<str>>(all: impl IntoIterator<Item = N>) -> String {
    let mut all = all.into_iter();
    let shown: Vec<_> = all.by_ref().take(LISTED_NAMES_MAX).map(|name| excerpt(name.as_ref())).collect();
    shown.join(", ") + if all.next().is_some() { ", …" } else { "" }
}

/// Truncates a caller's string.
pub(super) fn excerpt(text: &str) -> String {
    let start = &text[..text.floor_char_boundary(60)];
    let dots = if start.len() < text.len() { "…" } else { "" };
    format!("{}{dots}", start.replace(char::is_control, " "))
}

pub(super) fn missing(field: &str) -> ValueError {
    ValueError::new("the field is missing").within(field)
}

pub(super) fn given_twice(field: &str) -> ValueError {
    ValueError::new("the field is given twice").within(field)
}

pub(super) fn check_items(length: Length, count: usize) -> Done {
    if length.allows(count) {
        Ok(())
    } else {
        Err(ValueError::new(format!("expected {length} items, found {count}")))
    }
}

pub(super) fn check_characters(text: &Text, value: &str) -> Done {
    if text.length == Length::default() || text.length.allows(value.chars().count()) {
        return Ok(());
    }
    Err(ValueError::new(format!("expected {} characters, found {}", text.length, value.chars().count())))
}

pub(super) fn check_finite(number: f64) -> Done {
    if number.is_finite() {
        Ok(())
    } else {
        Err(ValueError::new(format!("expected a finite number, found {number}")))
    }
}
