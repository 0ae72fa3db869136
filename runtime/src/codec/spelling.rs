//! When a key of a JSON request counts as misspelled, and how the error reports it.

/// Maximum characters of a key that an error repeats.
const KEY_CHARS_MAX: usize = 60;

/// The letters of a name in lower case, without separators. A misspelled key has the letters of a field.
pub fn letters(name: &str) -> impl Iterator<Item = char> {
    name.chars().filter(|letter| !matches!(letter, '_' | '-')).flat_map(char::to_lowercase)
}

/// Writes a key as one step of an error's path.
pub(super) fn step(key: &str) -> String {
    let start: String = key.chars().take(KEY_CHARS_MAX).collect();
    format!(".{}", start.replace(char::is_control, " "))
}

/// The error message for a key that resembles `meant`.
pub(super) fn unknown_field(fields: &str, meant: &str) -> String {
    format!("unknown field; the fields are: {fields} (did you mean {meant}?)")
}
