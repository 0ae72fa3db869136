//! Authorization policies, which decide which callers may call which methods.
//!
//! The policies are evaluated for each method when a caller opens a channel, and again when the program
//! requests it (see [`rights`](super::rights)). Each call needs only a table lookup.

mod rules;

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use arc_swap::ArcSwap;

pub(crate) use rules::idle::ServedMethods;
pub use rules::{Rules, Verdict};

use crate::{
    call::Caller,
    supervisor::Tree,
    task::{Panic, UserValue, user_code},
};

/// The decision of an authorization policy for one caller and method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The caller may call the method, unless another policy denies it.
    Allow,
    /// The caller may not call the method.
    Deny,
}

/// A function that authorizes a call by its caller, service and method.
pub(crate) type Policy = Arc<dyn Fn(&Caller, &str, &str) -> Decision + Send + Sync>;

/// Wraps a function of the program. The node runtime calls it too, when the mesh's policy changes.
pub(crate) fn user_policy(
    policy: impl Fn(&Caller, &str, &str) -> Decision + Send + Sync + 'static,
) -> Policy {
    let policy = UserValue::new(policy);
    Arc::new(move |caller, service, method| user_code::call(|| policy(caller, service, method)))
}

/// Whether all policies allow the call. A policy that panics denies. Without policies, every member of the
/// mesh may call.
pub(crate) fn admits(tree: &Tree, policies: &[Policy], caller: &Caller, service: &str, method: &str) -> bool {
    policies.iter().all(|policy| {
        let decided = catch_unwind(AssertUnwindSafe(|| policy(caller, service, method)));
        if let Err(payload) = &decided {
            tree.panics.record("node/authorization", &Panic::of(&**payload).without_data());
        }
        decided.is_ok_and(|decision| decision == Decision::Allow)
    })
}

/// The source of a set of node-wide rules. Each source replaces only its own rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RuleSource {
    /// The program, through `NodeBuilder::authorize_by` and `Node::authorize_by`.
    Program,
    /// The settings, through the `--authorize` file.
    #[cfg(feature = "run")]
    Settings,
}

/// Rule sets by source.
pub(crate) type RuleSets = BTreeMap<RuleSource, Vec<Rules>>;

/// The rules for all services of a node. They can be replaced while the node runs.
#[derive(Debug)]
pub(crate) struct NodeRules(ArcSwap<RuleSets>);

impl NodeRules {
    pub(crate) fn new(rules: RuleSets) -> Self {
        Self(ArcSwap::from_pointee(rules))
    }

    /// Returns a policy that always evaluates the current rules, even after they are replaced.
    pub(crate) fn policy(self: &Arc<Self>) -> Policy {
        let rules = Arc::clone(self);
        Arc::new(move |caller: &Caller, service: &str, method: &str| rules.decide(caller, service, method))
    }

    /// Replaces the rules of one source.
    pub(crate) fn replace(&self, source: RuleSource, rules: &[Rules]) {
        self.0.rcu(|sets| {
            let mut sets = RuleSets::clone(sets);
            sets.insert(source, rules.to_vec());
            sets
        });
    }

    /// The current rules of one source.
    #[cfg(feature = "run")]
    pub(crate) fn list_of(&self, source: RuleSource) -> Vec<Rules> {
        self.0.load().get(&source).cloned().unwrap_or_default()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.load().values().all(Vec::is_empty)
    }

    /// All current rules.
    pub(crate) fn list(&self) -> Vec<Rules> {
        self.0.load().values().flatten().cloned().collect()
    }

    /// Whether all rules allow the call. Without rules, every member of the mesh may call.
    fn decide(&self, caller: &Caller, service: &str, method: &str) -> Decision {
        let sets = self.0.load();
        let allow = |rules: &Rules| rules.decide(caller, service, method) == Decision::Allow;
        if sets.values().flatten().all(allow) { Decision::Allow } else { Decision::Deny }
    }
}

/// The error message for a denied call. It names the caller and the method, but reveals nothing about the
/// policies. `guest` is the CLI client on whose behalf `caller` calls, if any.
pub(crate) fn refusal(caller: &Caller, guest: Option<&Caller>, service: &str, method: &str) -> String {
    match guest {
        Some(guest) => format!("{caller:?} may not call {service}/{method} on behalf of {guest:?}"),
        None => format!("{caller:?} may not call {service}/{method}"),
    }
}
