//! Patterns of callers and of calls, for authorization rules and the traffic policy.

use std::{fmt, str::FromStr};

use qmesh_transport::{NodeId, Role};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::call::{Caller, submethod};

/// A pattern of callers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CallerPattern {
    All,
    Named(Role, Glob),
    Id(NodeId),
}

/// A pattern of calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CallPattern {
    pub(crate) service: Glob,
    pub(crate) method: Glob,
}

/// A pattern in which `*` matches any number of characters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Glob(pub(crate) String);

/// The error for an invalid rule. The existing rules are unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RuleError {
    /// The string is not a valid caller pattern.
    #[error(
        "`{0}` names no callers: write node/NAME, client/NAME, id/ID or *, for example node/billing-* (names have no capitals)"
    )]
    Callers(String),
    /// The string is not a valid call pattern.
    #[error(
        "`{0}` names no calls: write SERVICE/METHOD or *, for example shop.Cart/* (spell the method as in its trait, without capitals: `list`, not `List`)"
    )]
    Calls(String),
    /// The rule has an empty list.
    #[error("a rule has an empty list: write at least one pattern, or * for all")]
    Empty,
}

/// Whether `text` matches `pattern`, in which `*` stands for any number of characters.
pub(crate) fn glob_matches(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == text };
    let Some(mut text) = text.strip_prefix(first) else { return false };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    // Take the earliest match of each part between two stars, which leaves the most text for the later
    // parts.
    for part in middle.split('*') {
        let Some(at) = text.find(part) else { return false };
        text = &text[at + part.len()..];
    }
    text.ends_with(last)
}

// === impl CallerPattern, CallPattern ===

impl CallerPattern {
    pub(crate) fn matches(&self, caller: &Caller) -> bool {
        match self {
            Self::Id(id) => *id == caller.id(),
            Self::All | Self::Named(..) => self.matches_name(caller.role(), caller.name()),
        }
    }

    pub(crate) fn matches_name(&self, role: Role, name: &str) -> bool {
        match self {
            Self::All => true,
            Self::Named(known, pattern) => *known == role && pattern.matches(name),
            Self::Id(_) => false,
        }
    }
}

impl CallPattern {
    pub(crate) fn matches(&self, service: &str, method: &str) -> bool {
        self.service.matches(service) && self.matches_method(method)
    }

    pub(crate) fn matches_method(&self, method: &str) -> bool {
        submethod::names(method).any(|name| self.method.matches(name))
    }
}

impl fmt::Display for CallerPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("*"),
            Self::Named(role, name) => write!(f, "{role}/{}", name.0),
            Self::Id(id) => write!(f, "id/{id}"),
        }
    }
}

impl fmt::Display for CallPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.service.0, self.method.0)
    }
}

impl Serialize for CallerPattern {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl Serialize for CallPattern {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl FromStr for CallerPattern {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        let invalid = || RuleError::Callers(text.to_owned());
        if text == "*" {
            return Ok(Self::All);
        }
        let (kind, name) = text.split_once('/').ok_or_else(invalid)?;
        let is_name =
            |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_.*".contains(&byte);
        if name.is_empty() || !name.bytes().all(is_name) {
            return Err(invalid());
        }
        match kind {
            "node" => Ok(Self::Named(Role::Node, Glob(name.to_owned()))),
            "client" => Ok(Self::Named(Role::Client, Glob(name.to_owned()))),
            "id" => name.parse().map(Self::Id).map_err(|_no_id| invalid()),
            _ => Err(invalid()),
        }
    }
}

impl FromStr for CallPattern {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        let invalid = || RuleError::Calls(text.to_owned());
        let (service, method) =
            if text == "*" { ("*", "*") } else { text.split_once('/').ok_or_else(invalid)? };
        let is_service = |byte: u8| byte.is_ascii_alphanumeric() || b"_.*".contains(&byte);
        // Reject capitals. Method names are lowercase, so such a pattern would never match, and would deny
        // nothing.
        let is_method =
            |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"_*:".contains(&byte);
        if service.is_empty()
            || method.is_empty()
            || !service.bytes().all(is_service)
            || !method.bytes().all(is_method)
        {
            return Err(invalid());
        }
        Ok(Self { service: Glob(service.to_owned()), method: Glob(method.to_owned()) })
    }
}

impl<'de> Deserialize<'de> for CallerPattern {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

impl<'de> Deserialize<'de> for CallPattern {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

// === impl Glob ===

impl Glob {
    pub(crate) fn matches(&self, text: &str) -> bool {
        glob_matches(&self.0, text)
    }
}
