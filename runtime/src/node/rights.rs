//! Asks the policies again, which may have changed their minds while the node runs.

use crate::{
    call::Method,
    node::NodeInner,
    service::authorize::{NodeRules, Rules, RulesOf, ServedMethods},
};

impl NodeInner {
    /// Asks the policies again about all open channels, and about this node's own calls.
    pub(crate) fn reauthorize(&self) {
        for endpoint in self.endpoints_with_callbacks() {
            endpoint.reauthorize();
        }
    }

    /// The rules in front of all services.
    pub(crate) fn rules(&self) -> &NodeRules {
        &self.parts.rules
    }

    /// Replaces one set of the rules in front of all services, also for open channels.
    pub(crate) fn replace_rules(&self, of: RulesOf, rules: &[Rules]) {
        self.warn_of_idle_denials(rules);
        self.rules().replace(of, rules);
        self.reauthorize();
    }

    /// Warns of rules that seem to mean a service of this node, but match none of its methods.
    pub(crate) fn warn_of_idle_denials(&self, rules: &[Rules]) {
        let endpoints = self.endpoints();
        let names = |methods: &[Method]| methods.iter().map(|method| method.name).collect();
        let served: Vec<_> = endpoints
            .iter()
            .map(|endpoint| ServedMethods { service: endpoint.name(), methods: names(endpoint.methods()) })
            .collect();
        for denial in rules.iter().flat_map(|rules| rules.idle_denials(&served)) {
            tracing::warn!(target: "qmesh::runtime", "{denial}");
        }
    }
}
