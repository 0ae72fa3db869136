//! Parses TOML into values that know their lines, for the settings and the policy.

use std::{collections::BTreeMap, fmt, ops::Range};

use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

/// Typographic spaces and quotes from web pages and word processors, which are invalid in TOML.
const TYPOGRAPHIC: [char; 8] =
    ['\u{a0}', '\u{200b}', '\u{201c}', '\u{201d}', '\u{201e}', '\u{2018}', '\u{2019}', '\u{feff}'];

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

/// Why a text is not TOML.
pub(super) struct SyntaxError<'a> {
    pub(super) line: usize,
    pub(super) message: String,
    pub(super) source_line: &'a str,
    pub(super) hint: String,
}

/// Returns the entries of the root table.
pub(super) fn parse(text: &str) -> Result<BTreeMap<String, Entry>, SyntaxError<'_>> {
    // An error at the end of the file belongs to its last line.
    let breaks = &Vec::from_iter(text.trim_end_matches('\n').match_indices('\n').map(|(offset, _)| offset));
    let root = DeTable::parse(text).map_err(|error| {
        let line = line(breaks, &error.span().unwrap_or_default());
        let source_line = text.lines().nth(line - 1).unwrap_or_default().trim();
        let hint = match source_line.chars().find(|c| TYPOGRAPHIC.contains(c)) {
            Some(pasted) => {
                format!("U+{:04X} probably came from copy and paste: retype this line", u32::from(pasted))
            }
            None => "write KEY = VALUE, with strings in straight quotes: name = \"lobby\"".to_owned(),
        };
        SyntaxError { line, message: error.message().to_owned(), source_line, hint }
    })?;
    Ok(entries(breaks, root.into_inner()))
}

/// The entries of a table, each with the line of its key.
fn entries(breaks: &[usize], table: DeTable<'_>) -> BTreeMap<String, Entry> {
    let entry = |(key, value): (Spanned<_>, Spanned<_>)| {
        let line = line(breaks, &key.span());
        (String::from(key.into_inner()), Entry { line, value: convert(breaks, value.into_inner()) })
    };
    table.into_iter().map(entry).collect()
}

fn convert(breaks: &[usize], value: DeValue<'_>) -> Value {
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
                line: line(breaks, &item.span()),
                value: convert(breaks, item.into_inner()),
            };
            Value::List(items.into_iter().map(item).collect())
        }
        DeValue::Table(table) => Value::Table(entries(breaks, table)),
    }
}

/// The 1-based line number at which a range of the text starts. `breaks` has the offsets of its line feeds.
fn line(breaks: &[usize], part: &Range<usize>) -> usize {
    breaks.partition_point(|offset| *offset < part.start) + 1
}

// === impl Value ===

impl Value {
    /// Whether the value is a table, or several (`[[route]]`).
    pub(super) fn is_table(&self) -> bool {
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
