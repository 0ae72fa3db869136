//! Fuzzy matching of a name that a user typed against the known names.

#![cfg_attr(
    not(feature = "run"),
    expect(unreachable_pub, reason = "`run` exports these for the command line")
)]

/// Maximum length of a name for which `similar_name` searches. A longer one gets no suggestion.
const TYPED_BYTES_MAX: usize = 256;

/// The result of matching a typed name against the known names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Match<'a> {
    /// The name matches, ignoring letter case, spaces, `-` and `_`.
    Same(&'a str),
    /// The name is unknown, but similar to this known name.
    Close(&'a str),
    /// No known name is similar.
    None,
}

/// Returns the known name that a client probably meant, for an error message. It is the only name with the
/// same last segment, or differs from `typed` in case, separators or a few letters.
pub fn similar_name<'a>(typed: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    match (typed.len() <= TYPED_BYTES_MAX).then(|| find(typed, known))? {
        Match::Same(name) | Match::Close(name) => Some(name),
        Match::None => None,
    }
}

/// Matches a typed name against the known names.
pub fn find<'a>(typed: &str, known: impl IntoIterator<Item = &'a str>) -> Match<'a> {
    find_in(typed, &Vec::from_iter(known))
}

fn find_in<'a>(typed: &str, known: &[&'a str]) -> Match<'a> {
    if let Some(same) = known.iter().find(|name| **name == typed) {
        return Match::Same(same);
    }
    let folded_input = fold(typed);
    let mut folded_matches = known.iter().filter(|name| fold(name) == folded_input);
    match (folded_matches.next(), folded_matches.next()) {
        (Some(one), None) => return Match::Same(one),
        (Some(one), Some(_)) => return Match::Close(one),
        (None, _) => {}
    }
    // Suggest a name that ends with the input, if it is the only one: `shop.Cart` for `Cart`.
    let has_suffix =
        |name: &&&str| fold(name).strip_suffix(&folded_input).is_some_and(|before| before.ends_with('.'));
    let mut suffix_matches = known.iter().filter(has_suffix);
    if let (Some(name), None) = (suffix_matches.next(), suffix_matches.next()) {
        return Match::Close(name);
    }
    let near = known.iter().map(|name| (strsim::osa_distance(&folded_input, &fold(name)), *name));
    let near = near.filter(|(distance, name)| {
        *distance <= folded_input.len() / 6 + 1 && !is_unlikely_typo(&folded_input, &fold(name))
    });
    near.min().map_or(Match::None, |(_, name)| Match::Close(name))
}

/// Normalizes a name by removing letter case, spaces, `-` and `_`. A separator between two numbers is kept:
/// `v1-1` is not `v11`.
fn fold(name: &str) -> String {
    let mut folded = String::with_capacity(name.len());
    for part in name.split(|c: char| c.is_whitespace() || matches!(c, '-' | '_')) {
        if folded.ends_with(char::is_numeric) && part.starts_with(char::is_numeric) {
            folded.push('-');
        }
        folded.extend(part.chars().flat_map(char::to_lowercase));
    }
    folded
}

/// Whether similar names probably mean different things: only their numbers differ, or they are
/// very short.
fn is_unlikely_typo(one: &str, other: &str) -> bool {
    let letters =
        |name: &str| -> String { name.chars().filter(|c| !c.is_ascii_digit() && *c != '-').collect() };
    letters(one) == letters(other) || one.len().min(other.len()) < 4
}

/// Returns `; did you mean NAME?` if there is a similar name.
pub fn did_you_mean(matched: Match<'_>) -> String {
    match matched {
        Match::Same(name) | Match::Close(name) => format!("; did you mean {name}?"),
        Match::None => String::new(),
    }
}
