//! Errors in deserializing the program's own settings, with their locations.

use std::fmt;

use serde::de;

use crate::run::settings::setting::Origin;

/// An error deserializing a value.
#[derive(Debug, thiserror::Error)]
#[error("{what}")]
pub(super) struct DeserializeError {
    pub(super) what: ErrorKind,
    pub(super) at: Option<Location>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ErrorKind {
    /// A field has no value.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// A value or key is invalid, for the given reason.
    #[error("{0}")]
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
