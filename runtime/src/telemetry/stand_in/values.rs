//! The attributes of spans, and baggage.

use std::{borrow::Cow, collections::BTreeMap, fmt, sync::Arc};

/// A string that is cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StringValue(Arc<str>);

/// The value of an attribute.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value {
    Bool(bool),
    I64(i64),
    F64(f64),
    String(StringValue),
    Array(Array),
}

/// A list as the value of an attribute.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Array {
    Bool(Vec<bool>),
    I64(Vec<i64>),
    F64(Vec<f64>),
    String(Vec<StringValue>),
}

/// An attribute.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct KeyValue {
    pub(crate) key: StringValue,
    pub(crate) value: Value,
}

/// Key-value pairs with properties, propagated with a trace to downstream services.
#[derive(Debug, Default)]
pub(crate) struct Baggage(BTreeMap<StringValue, (StringValue, StringValue)>);

impl StringValue {
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl Value {
    pub(crate) fn as_str(&self) -> Cow<'_, str> {
        match self {
            Self::String(text) => text.as_str().into(),
            Self::Bool(value) => value.to_string().into(),
            Self::I64(value) => value.to_string().into(),
            Self::F64(value) => value.to_string().into(),
            Self::Array(values) => format!("{values:?}").into(),
        }
    }
}

impl KeyValue {
    pub(crate) fn new(key: impl Into<StringValue>, value: impl Into<Value>) -> Self {
        Self { key: key.into(), value: value.into() }
    }
}

impl Baggage {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&StringValue, &(StringValue, StringValue))> {
        self.0.iter()
    }
}

// === impl StringValue, Value, Baggage ===

impl<T: Into<Arc<str>>> From<T> for StringValue {
    fn from(text: T) -> Self {
        Self(text.into())
    }
}

impl fmt::Display for StringValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Self {
        Self::Bool(value)
    }
}

impl From<i64> for Value {
    fn from(value: i64) -> Self {
        Self::I64(value)
    }
}

impl From<StringValue> for Value {
    fn from(text: StringValue) -> Self {
        Self::String(text)
    }
}

impl From<&'static str> for Value {
    fn from(text: &'static str) -> Self {
        Self::String(text.into())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::String(text.into())
    }
}

impl FromIterator<(StringValue, (StringValue, StringValue))> for Baggage {
    fn from_iter<I: IntoIterator<Item = (StringValue, (StringValue, StringValue))>>(entries: I) -> Self {
        Self(entries.into_iter().collect())
    }
}
