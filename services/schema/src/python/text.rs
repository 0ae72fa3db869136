//! Python's identifiers and literals, for arbitrary text.

use std::{collections::BTreeSet, fmt::Write as _};

/// The names that nothing may have.
const KEYWORDS: &str = "False None True and as assert async await break class continue def del elif else \
    except finally for from global if import in is lambda nonlocal not or pass raise return self try while \
    with yield";

/// The identifiers of one scope.
#[derive(Default)]
pub(super) struct Names<'a> {
    taken: BTreeSet<String>,
    /// The scope whose names this one must not shadow.
    outer: Option<&'a Self>,
}

impl<'a> Names<'a> {
    pub(super) fn of(names: &str) -> Self {
        Self { taken: names.split(' ').map(str::to_owned).collect(), outer: None }
    }

    pub(super) fn within(outer: &'a Self) -> Self {
        Self { outer: Some(outer), ..Self::default() }
    }

    pub(super) fn is_free(&self, name: &str) -> bool {
        !self.taken.contains(name)
            && self.outer.map_or_else(|| KEYWORDS.split(' ').all(|it| it != name), |it| it.is_free(name))
    }

    /// Reserves a public identifier that resembles `wanted`.
    pub(super) fn take(&mut self, wanted: &str) -> String {
        let name = wanted.replace(|it: char| !it.is_ascii_alphanumeric(), "_");
        let mut name = name.trim_start_matches('_').to_owned();
        if !name.starts_with(|first: char| first.is_ascii_alphabetic()) {
            name.insert(0, 'n');
        }
        if !self.is_free(&name) {
            name.push('_');
        }
        while !self.is_free(&name) {
            name += &self.taken.len().to_string();
        }
        self.taken.insert(name.clone());
        name
    }
}

/// A string literal.
pub(super) fn quoted(text: &str) -> String {
    format!("\"{}\"", escaped(text).replace('"', "\\\""))
}

/// A docstring with its line break, or nothing.
pub(super) fn docstring(docs: &str) -> String {
    let lines: Vec<_> = docs.trim().lines().map(|line| escaped(line.trim_end())).collect();
    let text = lines.join("\n").replace("\"\"", "\\\"\\\"");
    match lines.len() {
        0 => String::new(),
        1 if !text.ends_with('"') => format!("\"\"\"{text}\"\"\"\n"),
        _ => format!("\"\"\"{text}\n\"\"\"\n"),
    }
}

pub(super) fn indent(lines: &str) -> String {
    lines
        .lines()
        .map(|line| if line.is_empty() { "\n".to_owned() } else { format!("    {line}\n") })
        .collect()
}

/// Escapes backslashes, line breaks, and the characters that change how an editor shows code.
fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        if letter == '\\' {
            escaped.push_str("\\\\");
        } else if letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            write!(escaped, "\\u{:04x}", u32::from(letter)).expect("writing to a String cannot fail");
        } else {
            escaped.push(letter);
        }
    }
    escaped
}
