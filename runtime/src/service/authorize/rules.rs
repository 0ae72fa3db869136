//! [`Rules`]: a policy as two lists of patterns, which can be read from a configuration file.

pub(super) mod idle;

use std::str::FromStr;

use qmesh_transport::{NodeId, Role};
use serde::{Deserialize, Deserializer, de::Error as _};

use crate::{call::Caller, service::authorize::Decision};

/// Authorization rules that match callers and methods. **A call is denied if no rule allows it, or if any
/// rule denies it.** The order of the rules does not matter.
///
/// A rule has patterns for callers and for calls, in which `*` stands for any number of characters:
///
/// | pattern | means |
/// |---|---|
/// | `node/billing-*` | nodes whose certificate name starts with `billing-` |
/// | `client/ops` | the client whose certificate name is `ops` |
/// | `id/6mrhyw…` | the node or client with this full id, as `qmesh nodes` shows it |
/// | `*` | as a caller: every member of the mesh; as a call: every method |
/// | `shop.Cart/*`, `shop.*/list` | service methods, named as in the trait |
///
/// ```
/// use qmesh::Rules;
/// # fn main() -> Result<(), qmesh::server::RuleError> {
/// let rules = Rules::new()
///     .allow(["node/billing-*", "client/ops"], ["shop.Cart/*"])?
///     .deny(["node/billing-7"], ["shop.Cart/empty"])?;
/// # Ok(())
/// # }
/// ```
///
/// In a file, the rules are two lists, `allow` and `deny`. Each rule has the lists `callers` and
/// `calls`:
///
/// ```toml
/// [[allow]]
/// callers = ["node/billing-*", "client/ops"]
/// calls = ["shop.Cart/*"]
///
/// [[deny]]
/// callers = ["node/billing-7"]
/// calls = ["shop.Cart/empty"]
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rules {
    #[serde(default)]
    allow: Vec<Rule>,
    #[serde(default)]
    deny: Vec<Rule>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Rule {
    #[serde(deserialize_with = "patterns")]
    callers: Vec<CallerPattern>,
    #[serde(deserialize_with = "patterns")]
    calls: Vec<CallPattern>,
}

/// A pattern of callers.
#[derive(Clone, Debug, PartialEq, Eq)]
enum CallerPattern {
    All,
    Named(Role, Glob),
    Id(NodeId),
}

/// A pattern of calls.
#[derive(Clone, Debug, PartialEq, Eq)]
struct CallPattern {
    service: Glob,
    method: Glob,
}

/// A pattern in which `*` matches any number of characters.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Glob(String);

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

/// The rules that match a call, each given as a zero-based index into its list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verdict {
    /// The first rule that allows the call.
    pub allowed_by: Option<usize>,
    /// The first rule that denies the call.
    pub denied_by: Option<usize>,
}

impl Rules {
    /// An empty set of rules, which denies all calls.
    #[must_use]
    pub const fn new() -> Self {
        Self { allow: Vec::new(), deny: Vec::new() }
    }

    /// Adds a rule that allows these callers to make these calls, unless another rule denies them.
    ///
    /// # Errors
    /// [`RuleError`]: a pattern is invalid, or a list is empty.
    pub fn allow<'a, 'b>(
        mut self,
        callers: impl IntoIterator<Item = &'a str>,
        calls: impl IntoIterator<Item = &'b str>,
    ) -> Result<Self, RuleError> {
        self.allow.push(Rule::new(callers, calls)?);
        Ok(self)
    }

    /// Adds a rule that forbids these callers to make these calls, even if other rules allow them.
    ///
    /// # Errors
    /// [`RuleError`]: a pattern is invalid, or a list is empty.
    pub fn deny<'a, 'b>(
        mut self,
        callers: impl IntoIterator<Item = &'a str>,
        calls: impl IntoIterator<Item = &'b str>,
    ) -> Result<Self, RuleError> {
        self.deny.push(Rule::new(callers, calls)?);
        Ok(self)
    }

    /// Whether there is no `allow` rule, so that all calls are denied.
    #[must_use]
    pub fn allows_nothing(&self) -> bool {
        self.allow.is_empty()
    }

    /// Whether any rule matches callers by id. [`explain`](Self::explain) cannot evaluate such a rule.
    #[must_use]
    pub fn name_ids(&self) -> bool {
        let mut callers = self.allow.iter().chain(&self.deny).flat_map(|rule| &rule.callers);
        callers.any(|callers| matches!(callers, CallerPattern::Id(_)))
    }

    /// Decides whether a caller may call a method.
    #[must_use]
    pub fn decide(&self, caller: &Caller, service: &str, method: &str) -> Decision {
        self.find_matching_rules(|callers| callers.matches(caller), service, method).decision()
    }

    /// Returns the rules that would match a caller with this role and name, for testing rules. The caller's
    /// id is unknown, so rules for an id never match.
    #[must_use]
    pub fn explain_call(&self, role: Role, name: &str, service: &str, method: &str) -> Verdict {
        self.find_matching_rules(|callers| callers.matches_name(role, name), service, method)
    }

    /// As [`explain_call`](Self::explain_call).
    #[must_use]
    #[deprecated(note = "use `explain_call`, which takes the role and the name as separate arguments")]
    pub fn explain(&self, (role, name): (Role, &str), service: &str, method: &str) -> Verdict {
        self.explain_call(role, name, service, method)
    }

    /// Whether `text` matches `pattern`, in which `*` stands for any number of characters. Rules
    /// match the names of callers, services and methods this way.
    #[must_use]
    pub fn pattern_matches(pattern: &str, text: &str) -> bool {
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

    fn find_matching_rules(
        &self,
        matches_caller: impl Fn(&CallerPattern) -> bool,
        service: &str,
        method: &str,
    ) -> Verdict {
        let first =
            |rules: &[Rule]| rules.iter().position(|rule| rule.matches(&matches_caller, service, method));
        Verdict { allowed_by: first(&self.allow), denied_by: first(&self.deny) }
    }
}

// === impl Verdict ===

impl Verdict {
    /// The decision: the call is allowed if at least one rule allows it and none denies it.
    #[must_use]
    pub const fn decision(self) -> Decision {
        if self.allowed_by.is_some() && self.denied_by.is_none() { Decision::Allow } else { Decision::Deny }
    }
}

// === impl Rule ===

impl Rule {
    fn new<'a, 'b>(
        callers: impl IntoIterator<Item = &'a str>,
        calls: impl IntoIterator<Item = &'b str>,
    ) -> Result<Self, RuleError> {
        let callers = callers.into_iter().map(str::parse).collect::<Result<Vec<_>, _>>()?;
        let calls = calls.into_iter().map(str::parse).collect::<Result<Vec<_>, _>>()?;
        if callers.is_empty() || calls.is_empty() {
            Err(RuleError::Empty)
        } else {
            Ok(Self { callers, calls })
        }
    }

    fn matches(&self, matches_caller: impl Fn(&CallerPattern) -> bool, service: &str, method: &str) -> bool {
        self.callers.iter().any(matches_caller)
            && self.calls.iter().any(|calls| calls.service.matches(service) && calls.method.matches(method))
    }
}

/// Deserializes a non-empty list of patterns.
fn patterns<'de, D, T>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    let patterns = Vec::deserialize(deserializer)?;
    if patterns.is_empty() { Err(D::Error::custom(RuleError::Empty)) } else { Ok(patterns) }
}

// === impl CallerPattern, CallPattern ===

impl CallerPattern {
    fn matches(&self, caller: &Caller) -> bool {
        match self {
            Self::Id(id) => *id == caller.id(),
            Self::All | Self::Named(..) => self.matches_name(caller.role(), caller.name()),
        }
    }

    fn matches_name(&self, role: Role, name: &str) -> bool {
        match self {
            Self::All => true,
            Self::Named(known, pattern) => *known == role && pattern.matches(name),
            Self::Id(_) => false,
        }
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
            |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"_*".contains(&byte);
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
    fn matches(&self, text: &str) -> bool {
        Rules::pattern_matches(&self.0, text)
    }
}

#[cfg(test)]
mod tests;
