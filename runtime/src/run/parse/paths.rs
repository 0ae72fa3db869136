//! Parses paths and other arguments that may have been pasted with stray characters.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

use clap::builder::{PathBufValueParser, TypedValueParser};

/// A parser for paths. It trims white space, which appears when variables are read from a file with another
/// system's line endings.
pub fn parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(|path| trimmed(path.into_os_string()).into())
}

/// Trims white space and commas from an argument, unless a file has exactly this name.
pub fn trimmed(word: OsString) -> OsString {
    let is_space = |c: char| c.is_whitespace() || matches!(c, ',' | '\u{feff}' | '\u{200b}');
    match word.to_str().map(|text| (text, text.trim_matches(is_space))) {
        Some((text, inner)) if inner.len() < text.len() && !Path::new(text).exists() => inner.into(),
        _ => word,
    }
}
