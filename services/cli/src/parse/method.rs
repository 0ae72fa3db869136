//! Parses SERVICE/METHOD.

use std::{fmt, str::FromStr};

use heck::ToSnakeCase as _;

/// A method of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Method {
    pub(crate) service: String,
    pub(crate) name: String,
}

// === impl Method ===

impl fmt::Display for Method {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.service, self.name)
    }
}

impl FromStr for Method {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.trim().trim_end_matches('/').rsplit_once('/') {
            Some((service, method)) if is_name(service) && is_name(method) => {
                // Convert to snake case: Rust methods have no capitals, while other systems write `Say`.
                let method = method.replace('-', "_");
                let has_capitals = method.contains(|c: char| c.is_ascii_uppercase());
                let name = if has_capitals { method.to_snake_case() } else { method };
                Ok(Self { service: service.to_owned(), name })
            }
            _ => Err("write SERVICE/METHOD, for example echo.Echo/Say"),
        }
    }
}

/// Whether the text consists of segments of letters, digits, `_` and `-`, joined by dots.
fn is_name(text: &str) -> bool {
    let is_letter = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    let is_segment = |segment: &str| !segment.is_empty() && segment.chars().all(is_letter);
    text.split('.').all(is_segment)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_method_is_named_as_in_the_trait_or_in_camel_case() {
        for (text, name) in [
            ("echo.Echo/Say", "say"),
            ("echo.Echo/say", "say"),
            ("echo.Echo/WhoAmI", "who_am_i"),
            ("echo.Echo/whoAmI", "who_am_i"),
            ("echo.Echo/who_am_i", "who_am_i"),
            ("a.B/v2", "v2"),
            (" echo.Echo/SAY/ ", "say"),
            ("echo.Echo/who-am-i", "who_am_i"),
        ] {
            assert_eq!(text.parse::<Method>().unwrap().name, name);
        }
        for wrong in
            ["echo.Echo", "echo.Echo/", "/say", "", "echo.Echo/Say/x", "echo..Echo/say", "echo.Echo/s y"]
        {
            assert!(wrong.parse::<Method>().is_err(), "{wrong}");
        }
    }
}
