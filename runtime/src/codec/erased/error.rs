//! The error of the type-erased deserializer. It keeps its kind, because formats word the kinds differently.

use std::fmt;

use serde::de::{self, Expected, Unexpected};

use super::Names;
use crate::codec::probe;

/// An error on its way to the format. A type that quotes it before then gets the wording of JSON.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}", self.clone().into_format::<serde_json::Error>())]
pub(in crate::codec) struct Error(Box<Kind>);

/// A method of `serde::de::Error`, with its arguments.
#[derive(Clone, Debug)]
enum Kind {
    Custom(String),
    InvalidType(Found, String),
    InvalidValue(Found, String),
    InvalidLength(usize, String),
    UnknownVariant(String, Names),
    UnknownField(String, Names),
    MissingField(&'static str),
    DuplicateField(&'static str),
}

/// An owned [`Unexpected`]. serde_json has its own words for units and floats.
#[derive(Clone, Debug)]
enum Found {
    Unit,
    Float(f64),
    Other(String),
}

// === impl Error ===

impl Error {
    #[cold]
    pub(super) fn into_format<E: de::Error>(self) -> E {
        match *self.0 {
            Kind::Custom(message) => E::custom(message),
            Kind::InvalidType(found, expected) => E::invalid_type(found.unexpected(), &expected.as_str()),
            Kind::InvalidValue(found, expected) => E::invalid_value(found.unexpected(), &expected.as_str()),
            Kind::InvalidLength(length, expected) => E::invalid_length(length, &expected.as_str()),
            Kind::UnknownVariant(variant, expected) => E::unknown_variant(&variant, expected),
            Kind::UnknownField(field, expected) => E::unknown_field(&field, expected),
            Kind::MissingField(field) => E::missing_field(field),
            Kind::DuplicateField(field) => E::duplicate_field(field),
        }
    }
}

impl de::Error for Error {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self(Box::new(Kind::Custom(message.to_string())))
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        probe::record_rejection(found);
        Self(Box::new(Kind::InvalidType(Found::of(found), expected.to_string())))
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self(Box::new(Kind::InvalidValue(Found::of(found), expected.to_string())))
    }

    fn invalid_length(length: usize, expected: &dyn Expected) -> Self {
        Self(Box::new(Kind::InvalidLength(length, expected.to_string())))
    }

    fn unknown_variant(variant: &str, expected: Names) -> Self {
        Self(Box::new(Kind::UnknownVariant(variant.to_owned(), expected)))
    }

    fn unknown_field(field: &str, expected: Names) -> Self {
        Self(Box::new(Kind::UnknownField(field.to_owned(), expected)))
    }

    fn missing_field(field: &'static str) -> Self {
        Self(Box::new(Kind::MissingField(field)))
    }

    fn duplicate_field(field: &'static str) -> Self {
        Self(Box::new(Kind::DuplicateField(field)))
    }
}

// === impl Found ===

impl Found {
    fn of(found: Unexpected<'_>) -> Self {
        match found {
            Unexpected::Unit => Self::Unit,
            Unexpected::Float(value) => Self::Float(value),
            other => Self::Other(other.to_string()),
        }
    }

    fn unexpected(&self) -> Unexpected<'_> {
        match self {
            Self::Unit => Unexpected::Unit,
            Self::Float(value) => Unexpected::Float(*value),
            Self::Other(text) => Unexpected::Other(text),
        }
    }
}
