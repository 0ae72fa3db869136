//! Validates service names. A service is named after its contract, unless the program overrides the name.

/// Maximum length of a service name, since each node's record lists its services. With a longer name, the
/// node does not start.
const NAME_CHARACTERS_MAX: usize = 100;

/// Returns an error message if the service name is invalid. `#[qmesh::service]` applies the same rules to
/// contract names, in `macros/src/options.rs`.
pub(crate) fn wrong_name(name: &str) -> Option<String> {
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || character == '_';
    let is_segment = |segment: &str| !segment.is_empty() && segment.chars().all(is_allowed);
    if !name.split('.').all(is_segment) {
        let grammar = "letters, digits and `_` in segments joined by `.`, as in `stock.eu`";
        return Some(format!(
            "`{}` is not a valid service name: a name is made of {grammar}",
            printable_prefix(name)
        ));
    }
    let length = name.len();
    (length > NAME_CHARACTERS_MAX).then(|| {
        format!(
            "`{}…` is not a valid service name: it has {length} characters, and the limit is \
             {NAME_CHARACTERS_MAX}",
            printable_prefix(name)
        )
    })
}

/// Returns the start of a name, without terminal control characters.
fn printable_prefix(name: &str) -> String {
    name.chars().take(NAME_CHARACTERS_MAX).flat_map(char::escape_debug).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_segments_of_letters_digits_and_underscores() {
        for right in ["stock.eu", "stock", "a.B_1.c", &"x".repeat(100)] {
            assert_eq!(wrong_name(right), None);
        }
        for wrong in
            ["", ".", "stock.", "stock eu", "stock/eu", "stock-eu", "lager.süd", "a\n", &"x".repeat(101)]
        {
            assert!(wrong_name(wrong).is_some_and(|why| why.len() < 400), "{wrong}");
        }
    }
}
