//! Errors in deserializing the program's own settings, with their locations.

use std::fmt;

use serde::de;

use crate::run::settings::setting::Origin;

/// An error deserializing a value.
#[derive(Debug)]
pub(super) struct DeserializeError {
    pub(super) what: ErrorKind,
    pub(super) at: Option<Location>,
}

#[derive(Debug)]
pub(super) enum ErrorKind {
    /// A field has no value.
    Missing(&'static str),
    /// A value or key is invalid, for the given reason.
    Wrong(String),
}

/// The location of a value.
#[derive(Clone, Debug)]
pub(super) struct Location {
    pub(super) key: String,
    pub(super) origin: Origin,
}

// === impl DeserializeError ===

impl DeserializeError {
    /// Adds the value's location, unless a nested value has already set one.
    pub(super) fn at(mut self, location: Location) -> Self {
        self.at.get_or_insert(location);
        self
    }
}

impl de::Error for DeserializeError {
    fn custom<T: fmt::Display>(why: T) -> Self {
        Self { what: ErrorKind::Wrong(why.to_string()), at: None }
    }

    fn missing_field(field: &'static str) -> Self {
        Self { what: ErrorKind::Missing(field), at: None }
    }
}

impl fmt::Display for DeserializeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.what {
            ErrorKind::Missing(field) => write!(f, "{field} is missing"),
            ErrorKind::Wrong(why) => f.write_str(why),
        }
    }
}

impl std::error::Error for DeserializeError {}
