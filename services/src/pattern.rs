//! Patterns for names of callers and mailboxes.

/// Whether one of the patterns matches a name. A pattern is a name, or the beginning of names and a `*`.
pub(crate) fn any_matches(patterns: &[String], name: &str) -> bool {
    patterns
        .iter()
        .any(|pattern| pattern.strip_suffix('*').map_or(pattern == name, |begin| name.starts_with(begin)))
}

/// Checks a pattern for callers.
pub(crate) fn check_callers(pattern: &str) -> Result<(), String> {
    let name = pattern.strip_prefix("node/").or_else(|| pattern.strip_prefix("client/"));
    let is_name = |name: &str| {
        let whole = name.strip_suffix('*').map_or_else(|| name.to_owned(), |begin| format!("{begin}a"));
        qmesh::Caller::outside(&whole).is_some()
    };
    if pattern == "*" || name.is_some_and(is_name) {
        return Ok(());
    }
    Err(format!(
        "{pattern:?} names no callers: write node/NAME or client/NAME, with or without a `*` at the end"
    ))
}
