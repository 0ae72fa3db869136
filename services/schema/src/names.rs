//! Turns arbitrary strings into identifiers that are valid in every output format.

use std::collections::BTreeMap;

use heck::{ToSnakeCase, ToUpperCamelCase};

/// Maximum length of an identifier. Longer ones are truncated.
const IDENTIFIER_BYTES_MAX: usize = 100;

/// The identifiers of one scope. Any two differ in more than case and underscores, as Protobuf requires for
/// fields and enum values.
#[derive(Debug, Default)]
pub(crate) struct Scope {
    /// For each identifier, the last suffix tried to resolve a collision with it.
    taken: BTreeMap<String, u32>,
}

impl Scope {
    /// Reserves an ASCII identifier, appending a number if it is already taken.
    pub(crate) fn take(&mut self, wanted: &str) -> String {
        let wanted = &wanted[..wanted.len().min(IDENTIFIER_BYTES_MAX)];
        let key = wanted.replace('_', "").to_ascii_lowercase();
        let Some(mut suffix) = self.taken.get(&key).copied() else {
            self.taken.insert(key, 1);
            return wanted.to_owned();
        };
        loop {
            suffix += 1;
            if !self.taken.contains_key(&format!("{key}{suffix}")) {
                self.taken.insert(format!("{key}{suffix}"), 1);
                self.taken.insert(key, suffix);
                return format!("{wanted}{suffix}");
            }
        }
    }
}

/// Converts to `PascalCase`. Prepends `fallback` if the name does not start with a letter.
pub(crate) fn pascal_case(name: &str, fallback: &str) -> String {
    let fits = name.starts_with(|first: char| first.is_ascii_uppercase())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let name = if fits { name.to_owned() } else { ascii_words(name).to_upper_camel_case() };
    if begins_with_letter(&name) { name } else { format!("{fallback}{name}") }
}

/// Converts to `snake_case`. Prepends `fallback` if the name does not start with a letter.
pub(crate) fn snake_case(name: &str, fallback: &str) -> String {
    match ascii_words(name).to_snake_case() {
        name if begins_with_letter(&name) => name,
        name if name.is_empty() => fallback.to_owned(),
        name => format!("{fallback}_{name}"),
    }
}

/// Converts `PascalCase` to `camelCase`.
pub(crate) fn camel_case(pascal_name: &str) -> String {
    let mut name = pascal_name.to_owned();
    if let Some(first) = name.get_mut(..1) {
        first.make_ascii_lowercase();
    }
    name
}

fn ascii_words(name: &str) -> String {
    name.replace(|character: char| !character.is_ascii_alphanumeric(), "_")
}

fn begins_with_letter(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphabetic())
}
