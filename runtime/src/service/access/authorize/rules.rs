//! [`Rules`]: a policy as two lists of patterns, which can be read from a configuration file.

pub(super) mod idle;

use qmesh_transport::Role;
use serde::{Deserialize, Deserializer, de::Error as _};

use crate::{
    call::{
        Caller,
        pattern::{CallPattern, CallerPattern, RuleError, glob_matches},
        released::allowed_by,
    },
    service::access::authorize::Decision,
};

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
/// | `web/get`, `web/order`, `web/get:order` | the [submethod](crate::Server::submethods) `get:order` |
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

    /// Whether any rule matches callers by id. [`Self::explain_call`] cannot evaluate such a rule.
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

    /// Whether an `allow` rule for this caller names the service and the method without a wildcard.
    #[must_use]
    pub fn names_call(&self, caller: &Caller, service: &str, method: &str) -> bool {
        let rules = self.allow.iter().filter(|rule| rule.callers.iter().any(|it| it.matches(caller)));
        rules.flat_map(|rule| &rule.calls).any(|call| call.service.0 == service && call.method.0 == method)
    }

    /// Returns the rules that would match a caller with this role and name, for testing rules. The caller's
    /// id is unknown, so rules for an id never match.
    #[must_use]
    pub fn explain_call(&self, role: Role, name: &str, service: &str, method: &str) -> Verdict {
        self.find_matching_rules(|callers| callers.matches_name(role, name), service, method)
    }

    /// Whether `text` matches `pattern`, in which `*` stands for any number of characters. Rules
    /// match the names of callers, services and methods this way.
    #[must_use]
    pub fn pattern_matches(pattern: &str, text: &str) -> bool {
        glob_matches(pattern, text)
    }

    fn find_matching_rules(
        &self,
        matches_caller: impl Fn(&CallerPattern) -> bool,
        service: &str,
        method: &str,
    ) -> Verdict {
        let first = |rules: &[Rule], service: &str, method: &str| {
            rules.iter().position(|rule| rule.matches(&matches_caller, service, method))
        };
        Verdict {
            allowed_by: allowed_by(service, method, |service, method| first(&self.allow, service, method)),
            denied_by: first(&self.deny, service, method),
        }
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
            && self.calls.iter().any(|calls| calls.matches(service, method))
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

#[cfg(test)]
mod tests;
