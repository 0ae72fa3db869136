//! What runs and the entities of [limits](crate::Limit) store and send to each other. Pure.

use std::collections::BTreeMap;

use qmesh::prelude::*;

/// What a limit allows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Describe)]
pub(crate) struct Bounds {
    pub(crate) concurrency: Option<u32>,
    /// The time between two starts, in microseconds.
    pub(crate) interval_us: Option<u64>,
}

/// What a run tells a limiter with one commit.
#[derive(Clone, Debug, Default, Serialize, Deserialize, Describe)]
pub struct Exchange {
    /// As of the latest request.
    pub(crate) bounds: Option<Bounds>,
    pub(crate) requested: Vec<String>,
    pub(crate) returned: Vec<String>,
}

/// By the key of the limiter.
pub(crate) type Exchanges = BTreeMap<String, Exchange>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ticket {
    pub(crate) limiter: String,
    /// Starts with the number of its entry.
    pub(crate) id: String,
    /// When the operation has taken the grant.
    pub(crate) granted_ms: Option<u64>,
    /// For a repeated request, which may create the limiter.
    #[serde(default)]
    pub(crate) bounds: Bounds,
}

impl Ticket {
    pub(crate) fn request(&self, exchanges: &mut Exchanges) {
        let exchange = exchanges.entry(self.limiter.clone()).or_default();
        exchange.bounds = Some(self.bounds);
        exchange.requested.push(self.id.clone());
    }
}

/// Appends later exchanges to earlier ones.
pub(crate) fn merge(earlier: &mut Exchanges, later: Exchanges) {
    for (limiter, Exchange { bounds, requested, returned }) in later {
        let exchange = earlier.entry(limiter).or_default();
        exchange.bounds = bounds.or(exchange.bounds);
        exchange.requested.extend(requested);
        exchange.returned.extend(returned);
    }
}
