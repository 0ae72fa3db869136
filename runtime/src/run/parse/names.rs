//! Matches user input against known names, and normalizes new names.

pub use crate::report::names::{Match, did_you_mean, find};

/// A new name for a node, a client or a mesh, normalized from user input with as few changes as possible.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    name: String,
    /// The original input, if it differs from `name`.
    typed: Option<String>,
}

/// Maximum length of a node name derived from a setting. Longer names are shortened in the middle.
const NODE_CHARS_MAX: usize = 63;

/// Joins names with commas, or returns "none" for an empty list.
pub fn join<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names: Vec<_> = names.into_iter().collect();
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

/// Converts any string, such as a host name, to a node name: lower case, with `-` in place of invalid
/// characters. A long name is shortened in the middle, since host names usually differ at the start or the
/// end.
///
/// # Errors
/// Fails if the string has no valid character.
pub fn to_node_name(typed: &str) -> Result<String, String> {
    let legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let name: String =
        typed.trim().chars().map(|c| if legal(c) { c.to_ascii_lowercase() } else { '-' }).collect();
    let name = name.trim_start_matches(|c: char| !c.is_ascii_alphanumeric());
    if name.is_empty() {
        return Err(
            "a name has 1 to 63 characters of a-z, 0-9, `-`, `_` and `.`, for example lobby-1".to_owned()
        );
    }
    if name.len() <= NODE_CHARS_MAX {
        return Ok(name.to_owned());
    }
    let half = NODE_CHARS_MAX / 2;
    Ok(format!("{}-{}", &name[..half], &name[name.len() - half..]))
}

// === impl Name ===

impl Name {
    /// Parses a name.
    ///
    /// # Errors
    /// Fails if the string has no valid character, or contains a `/`, as in `client/ops`.
    pub fn parse(typed: &str) -> Result<Self, String> {
        if let Some((_, name)) = typed.rsplit_once('/') {
            return Err(format!(
                "a name cannot contain `/`: write the name alone, for example {}",
                example(name)
            ));
        }
        let name = to_node_name(typed)?;
        let typed = (name != typed).then(|| typed.to_owned());
        Ok(Self { name, typed })
    }

    /// The normalized name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.name
    }

    /// A notice for the user, if normalization changed the name.
    #[must_use]
    pub fn notice(&self) -> Option<String> {
        let typed = self.typed.as_ref()?;
        Some(format!("`{typed}` cannot be a name; using {}", self.name))
    }
}

/// A valid name to suggest in place of an invalid one.
fn example(typed: &str) -> String {
    to_node_name(typed).unwrap_or_else(|_none| "ops".to_owned())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SERVICES: [&str; 4] = ["clock.Clock", "echo.Echo", "shop.Stock1", "shop.Stock2"];

    #[test]
    fn the_intended_name_is_suggested() {
        for (typed, expected) in [
            ("echo.Echo", Match::Same("echo.Echo")),
            ("echo.echo", Match::Same("echo.Echo")),
            (" ECHO.ECHO", Match::Same("echo.Echo")),
            ("ecoh.Echo", Match::Close("echo.Echo")),
            ("clock.Clok", Match::Close("clock.Clock")),
            ("Echo", Match::Close("echo.Echo")),
            ("ECHO", Match::Close("echo.Echo")),
            ("Stock1", Match::Close("shop.Stock1")),
            ("shop.Echo", Match::None),
            ("ock", Match::None),
            ("shop.Stock3", Match::None),
            ("bank.Account", Match::None),
            ("", Match::None),
        ] {
            assert_eq!(find(typed, SERVICES), expected, "{typed}");
        }
        assert_eq!(find("deadline exceeded", ["ok", "deadline_exceeded"]), Match::Same("deadline_exceeded"));
        assert_eq!(
            find("Store", ["book.Store", "shoe.Store"]),
            Match::None,
            "an ambiguous suffix has no match"
        );
        assert_eq!(find("a.C", ["a.B"]), Match::None, "short names get no suggestion");
        assert_eq!(find("AB", ["a-b", "ab"]), Match::Close("a-b"), "an ambiguous match is only a suggestion");
    }

    #[test]
    fn separators_between_numbers_distinguish_names() {
        for (typed, known) in [("shop.V11", "shop.V1_1"), ("rack-11-2", "rack-1-12"), ("a 1 1", "a11")] {
            assert_eq!(find(typed, [known]), Match::None, "{typed}");
        }
        for (typed, known) in [("shop.v1-1", "shop.V1_1"), ("RACK 1_12", "rack-1-12"), ("rack1", "rack-1")] {
            assert_eq!(find(typed, [known]), Match::Same(known), "{typed}");
        }
    }

    #[test]
    fn a_host_name_is_converted_to_a_node_name() {
        for (typed, name) in [
            ("lobby", "lobby"),
            ("MacBook-Pro.local", "macbook-pro.local"),
            (" my node\n", "my-node"),
            ("_x", "x"),
        ] {
            assert_eq!(to_node_name(typed).as_deref(), Ok(name));
        }
        let pod = |end| format!("{}-{end}", "orders".repeat(12));
        assert_ne!(to_node_name(&pod("x2x4z")), to_node_name(&pod("k9q7w")));
        assert!(to_node_name("..").is_err() && to_node_name("").is_err());
    }

    #[test]
    fn any_string_yields_a_valid_name_or_none() {
        qmesh_test_support::seeded::run(&any::<String>(), |typed| {
            if let Ok(name) = to_node_name(&typed) {
                assert_eq!(to_node_name(&name), Ok(name.clone()), "{typed:?}");
                assert!((1..=NODE_CHARS_MAX).contains(&name.len()));
            }
            assert_eq!(find(&typed, [typed.as_str()]), Match::Same(&typed));
        });
    }
}
