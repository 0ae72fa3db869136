//! Channel priorities on a saturated link. All other channels have priority 0, and are served round-robin.

/// The control channel between two nodes.
pub(crate) const CONTROL: i32 = 2;
/// Gossip, whose rate is limited by its interval.
pub(crate) const GOSSIP: i32 = 1;
