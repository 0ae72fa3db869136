//! Errors in deserializing the program's own settings, with their locations.

use std::fmt;

use serde::de;

use crate::run::settings::setting::Origin;

/// An error deserializing a value.
#[derive(Debug)]
pub(super) struct Unreadable {
    pub(super) what: What,
    pub(super) at: Option<Spot>,
}

#[derive(Debug)]
pub(super) enum What {
    /// A field has no value.
    Missing(&'static str),
    Wrong(String),
}

/// The location of a value.
#[derive(Clone, Debug)]
pub(super) struct Spot {
    pub(super) key: String,
    pub(super) origin: Origin,
}

// === impl Unreadable ===

impl Unreadable {
    /// Adds the value's location, unless a nested value has already set one.
    pub(super) fn at(mut self, spot: Spot) -> Self {
        self.at.get_or_insert(spot);
        self
    }
}

impl de::Error for Unreadable {
    fn custom<T: fmt::Display>(why: T) -> Self {
        Self { what: What::Wrong(why.to_string()), at: None }
    }

    fn missing_field(field: &'static str) -> Self {
        Self { what: What::Missing(field), at: None }
    }
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.what {
            What::Missing(field) => write!(f, "{field} is missing"),
            What::Wrong(why) => f.write_str(why),
        }
    }
}

impl std::error::Error for Unreadable {}
