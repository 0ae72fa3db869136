//! Identifies the subscriber that blocks a topic's publishers.

use std::time::Duration;

use tokio::time::Instant;

use crate::topics::table::{Location, Offer, Table};

/// The minimum time between two warnings about one subscriber.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

impl Table {
    /// Returns a human-readable name of the subscriber that has no capacity for a message.
    pub(in crate::topics) fn blocked_by(&mut self, offer: Offer<'_>, own_node: &str) -> Option<String> {
        let key = self.blocker(offer)?;
        let node = match self.targets[key].location {
            Location::Local { .. } => own_node,
            Location::Remote(at) => &self.followers[at].node,
        };
        Some(format!("{} on {node}", self.targets[key].request.owner.as_deref().unwrap_or("a subscriber")))
    }

    /// Whether a publisher has timed out on the blocking subscriber, and that subscriber has read nothing
    /// since.
    pub(in crate::topics) fn is_stuck(&mut self, offer: Offer<'_>) -> bool {
        self.blocker(offer).is_some_and(|key| self.targets[key].is_stuck)
    }

    /// Records that a publisher timed out. Returns whether a warning is due.
    pub(in crate::topics) fn record_timeout(&mut self, offer: Offer<'_>, now: Instant) -> bool {
        let Some(key) = self.blocker(offer) else { return false };
        let target = &mut self.targets[key];
        target.is_stuck = true;
        let should_warn = target.warned_at.is_none_or(|at| now - at >= WARNING_INTERVAL);
        if should_warn {
            target.warned_at = Some(now);
        }
        should_warn
    }

    fn blocker(&mut self, offer: Offer<'_>) -> Option<usize> {
        if !self.routes.contains_key(offer.parts.topic) {
            self.add_route(offer.parts.topic).ok()?;
        }
        self.routes[offer.parts.topic].pick(offer, &self.targets, &self.followers, &mut self.picked).err()
    }
}
