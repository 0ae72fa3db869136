//! Patterns for names of callers and mailboxes.

use qmesh::Rules;

/// Whether one of the patterns matches a name. A pattern is a name, or a prefix followed by `*`.
pub(crate) fn any_matches(patterns: &[String], name: &str) -> bool {
    // `Rules` allows a `*` anywhere. Here, a pattern with a `*` before its end matches nothing.
    let is_supported = |pattern: &str| !pattern.strip_suffix('*').unwrap_or(pattern).contains('*');
    patterns.iter().any(|pattern| is_supported(pattern) && Rules::pattern_matches(pattern, name))
}

/// Checks a pattern for callers.
pub(crate) fn check_callers(pattern: &str) -> Result<(), String> {
    let name = pattern.strip_prefix("node/").or_else(|| pattern.strip_prefix("client/"));
    let is_name = |name: &str| {
        let example = name.strip_suffix('*').map_or_else(|| name.to_owned(), |prefix| format!("{prefix}a"));
        qmesh::Caller::outside(&example).is_some()
    };
    if pattern == "*" || name.is_some_and(is_name) {
        return Ok(());
    }
    Err(format!(
        "{pattern:?} names no callers: write node/NAME or client/NAME, with or without a `*` at the end"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_trailing_star_is_a_wildcard() {
        let matches = |pattern: &str| any_matches(&[pattern.to_owned()], "jobs/eu/new");
        for pattern in ["*", "jobs/*", "jobs/eu/new", "jobs/eu/new*"] {
            assert!(matches(pattern), "{pattern}");
        }
        for pattern in ["", "jobs", "mail/*", "*/new", "jobs/*/new", "jobs/*/*", "**"] {
            assert!(!matches(pattern), "{pattern}");
        }
    }
}
