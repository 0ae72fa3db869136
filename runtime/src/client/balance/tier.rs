//! The priority classes of instances.

/// An instance's priority class, best first. An instance gets a call only if no instance has a better tier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tier {
    /// The instance is a suspect or ejected, and should get the next call as a probe.
    ProbeDue,
    Healthy,
    Stalled,
    Suspect,
    Ejected,
    NoSession,
    /// The instance has weight 0.
    ZeroWeight,
    /// The call has already failed at this instance. `Tried` and `Lost` instances get no calls.
    Tried,
    /// The instance's node is unreachable.
    Lost,
}
