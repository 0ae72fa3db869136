//! Identifiers that every output can use, made from names that can be any text.

use std::collections::BTreeMap;

use heck::{ToSnakeCase, ToUpperCamelCase};

/// Longer identifiers are cut.
const IDENTIFIER_BYTES_MAX: usize = 100;

/// The identifiers of one scope. Two of them differ in more than case and underscores, as Protobuf
/// demands of fields and of the values of enums.
#[derive(Debug, Default)]
pub(crate) struct Scope {
    /// For each identifier, the last suffix that was tried for another one like it.
    taken: BTreeMap<String, u32>,
}

impl Scope {
    /// The wanted identifier, which is ASCII, with a number at its end if it is taken.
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

/// Letters and digits with a capital first. `fallback` stands before a name that begins otherwise.
pub(crate) fn pascal_case(name: &str, fallback: &str) -> String {
    let fits = name.starts_with(|first: char| first.is_ascii_uppercase())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let name = if fits { name.to_owned() } else { ascii_words(name).to_upper_camel_case() };
    if begins_with_letter(&name) { name } else { format!("{fallback}{name}") }
}

/// Small letters, digits and underscores. `fallback` stands before a name that begins with no letter.
pub(crate) fn snake_case(name: &str, fallback: &str) -> String {
    match ascii_words(name).to_snake_case() {
        name if begins_with_letter(&name) => name,
        name if name.is_empty() => fallback.to_owned(),
        name => format!("{fallback}_{name}"),
    }
}

/// An identifier in Pascal case with a small letter first.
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
