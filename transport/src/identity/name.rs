//! Names of nodes, clients and meshes, and their form in a certificate: a SPIFFE id.

use std::fmt;

/// Maximum length of a node, client or mesh name, in characters. Longer names are rejected.
pub const NAME_CHARS_MAX: usize = 63;
/// Maximum number of programs in a token. Each takes one of the join requests that a node accepts in a burst.
pub(super) const TOKEN_PROGRAMS_MAX: usize = 32;

/// The role of a certificate's owner in the mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Role {
    /// A member of the mesh, which peers can dial.
    Node,
    /// A control client, such as the CLI. It dials nodes, but cannot be dialled.
    Client,
}

/// `spiffe://<mesh>/node/<name>` or `spiffe://<mesh>/client/<name>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SpiffeId {
    pub(super) mesh: String,
    pub(super) role: Role,
    pub(super) name: String,
}

impl Role {
    /// The path segment for this role.
    const fn segment(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Client => "client",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.segment())
    }
}

// === impl SpiffeId ===

impl SpiffeId {
    pub(super) fn parse(uri: &str) -> Option<Self> {
        let mut parts = uri.strip_prefix("spiffe://")?.split('/');
        let (mesh, role, name) = (parts.next()?, parts.next()?, parts.next()?);
        let role = [Role::Node, Role::Client].into_iter().find(|known| known.segment() == role)?;
        let is_valid = parts.next().is_none() && is_name(mesh) && is_name(name);
        is_valid.then(|| Self { mesh: mesh.to_owned(), role, name: name.to_owned() })
    }
}

impl fmt::Display for SpiffeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "spiffe://{}/{}/{}", self.mesh, self.role, self.name)
    }
}

// === the grammar ===

/// Returns the SPIFFE id for a mesh's CA certificate.
pub(super) fn mesh_uri(mesh: &str) -> String {
    format!("spiffe://{mesh}")
}

/// Extracts the mesh name from a CA's SPIFFE id.
pub(super) fn mesh_of_uri(uri: &str) -> Option<&str> {
    uri.strip_prefix("spiffe://").filter(|mesh| is_name(mesh))
}

/// Whether `text` is a valid name. Names are also used as directory names and in URIs, so `..` and characters
/// that need escaping are not allowed.
#[must_use]
pub fn is_name(text: &str) -> bool {
    let legal =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'_' | b'.');
    (1..=NAME_CHARS_MAX).contains(&text.len())
        && text.bytes().all(legal)
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_round_trip_through_strings() {
        for text in ["spiffe://dev/node/lobby", "spiffe://a.example/client/cli-1", "spiffe://m/node/a_b.c"] {
            assert_eq!(SpiffeId::parse(text).unwrap().to_string(), text);
        }
    }

    #[test]
    fn other_uris_are_rejected() {
        for text in [
            "https://dev/node/lobby",
            "spiffe://dev",
            "spiffe://dev/node",
            "spiffe://dev/node/",
            "spiffe://dev/queen/lobby",
            "spiffe://dev/node/lobby/x",
            "spiffe://DEV/node/lobby",
            "spiffe:///node/lobby",
        ] {
            assert_eq!(SpiffeId::parse(text), None, "{text}");
        }
    }

    #[test]
    fn a_valid_name_is_safe_as_a_directory_name() {
        for name in ["a", "lobby", "eu-west_1.a", "9", &"x".repeat(63)] {
            assert!(is_name(name), "{name}");
        }
        for name in ["", ".", "..", ".hidden", "-x", "a/b", "Lobby", "é", "a b", &"x".repeat(64)] {
            assert!(!is_name(name), "{name}");
        }
    }

    proptest::proptest! {
        #[test]
        fn exactly_the_valid_names_form_an_id(
            mesh in "[a-z0-9][a-z0-9_.-]{0,62}",
            name in "[a-z0-9][a-z0-9_.-]{0,62}",
            position: proptest::sample::Index,
            other: char,
        ) {
            for role in [Role::Node, Role::Client] {
                let id = SpiffeId { mesh: mesh.clone(), role, name: name.clone() };
                let text = id.to_string();
                assert_eq!(SpiffeId::parse(&text), Some(id));
                let mut changed: Vec<char> = text.chars().collect();
                let position = position.index(changed.len());
                changed[position] = other;
                let changed: String = changed.into_iter().collect();
                // Every valid id has exactly one spelling.
                assert!(SpiffeId::parse(&changed).is_none_or(|id| id.to_string() == changed));
            }
        }
    }
}
