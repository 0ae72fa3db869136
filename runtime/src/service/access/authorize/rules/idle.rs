//! Finds `deny` rules that match nothing because of a typo. Such a rule silently denies no calls.

use std::fmt;

use crate::{call::pattern::CallPattern, service::access::authorize::rules::Rules};

/// A `deny` pattern that matches no method on this node, although its service name is close to the name of a
/// local service.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct UnmatchedDenial<'a> {
    pattern: &'a CallPattern,
    /// The service that the pattern probably means.
    service: &'a str,
    methods: &'a [&'a str],
}

/// Maximum edit distance at which a node warns about a probably misspelt service name in a deny rule. A
/// transposition counts as one edit.
const EDIT_DISTANCE_MAX: usize = 1;

/// A service of this node, and the names of its methods.
pub(crate) struct ServedMethods<'a> {
    pub(crate) service: &'a str,
    pub(crate) methods: Vec<&'a str>,
}

impl Rules {
    /// Returns the `deny` patterns that probably misspell one of the `served` services or methods. Patterns
    /// for services on other nodes are not reported, because one file may hold the rules of a whole mesh.
    pub(crate) fn unmatched_denials<'a>(
        &'a self,
        served: &'a [ServedMethods<'a>],
    ) -> Vec<UnmatchedDenial<'a>> {
        let patterns = self.deny.iter().flat_map(|rule| &rule.calls);
        let is_unmatched = |pattern: &&CallPattern| {
            !served.iter().any(|ServedMethods { service, methods }| {
                pattern.service.matches(service)
                    && methods.iter().any(|method| pattern.matches_method(method))
            })
        };
        let find_service = |pattern: &'a CallPattern| {
            let distances = served
                .iter()
                .map(|ServedMethods { service, methods }| (pattern.distance(service), service, methods));
            let (edits, service, methods) = distances.min_by_key(|(edits, _, _)| *edits)?;
            (edits <= EDIT_DISTANCE_MAX).then_some(UnmatchedDenial { pattern, service, methods })
        };
        patterns.filter(is_unmatched).filter_map(find_service).collect()
    }
}

// === impl CallPattern ===

impl CallPattern {
    /// The edit distance between the pattern and a service name, ignoring case.
    fn distance(&self, service: &str) -> usize {
        if self.service.matches(service) {
            return 0;
        }
        strsim::osa_distance(&self.service.0.to_lowercase(), &service.to_lowercase())
    }
}

// === impl UnmatchedDenial ===

impl fmt::Display for UnmatchedDenial<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { pattern, service, methods } = self;
        write!(f, "the deny rule for {pattern} matches nothing here: {service} has {}", methods.join(", "))
    }
}
